// Keeps a client that reconnects away from the next volume of the same name (docs/internals/clients.md). An
// address contains an ID where the protocol allows it. A name without one is held for its former owner
// after a forced release. The export, target and share services call these functions.
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import {
  type ClusterState,
  expiryTimeMs,
  type HeldName,
  type NameClaim,
  type VolumeRecord,
} from '../../data/state.ts'

/** What a name identifies: a volume, or `VOLUME@SNAPSHOT` with the ID of the snapshot. */
export type Named = Pick<VolumeRecord, 'name' | 'id'>

/** Returns `NAME~ID`, which selects an NBD export or an SMB share. */
export function canonicalName({ name, id }: Named): string {
  return `${name}~${id}`
}

/** Returns what a volume or a reader serves. A reader stands for its snapshot. */
export function servedBy({ name, id, reader, parent }: VolumeRecord): Named {
  return { name, id: reader !== null && parent ? parent.snapshot : id }
}

/** Returns the claim to the plain NBD name of a volume or a reader. */
export function nbdClaim(record: VolumeRecord): NameClaim {
  const { name, id } = servedBy(record)
  return { kind: 'nbd', name, owner: id }
}

/**
 * Reserves an export's name for its present volume, so that clients which keep
 * reconnecting cannot reach another volume. Call it before the clients lose their export, so that
 * no gap remains.
 */
export async function holdName(cluster: ClusterPort, claim: NameClaim): Promise<void> {
  await cluster.change(() => ({ type: 'hold_name', claim }))
}

/** Ends the holds of other owners on a name. Call it only once the new export exists. Idempotent. */
export async function reuseName(cluster: ClusterPort, claim: NameClaim): Promise<void> {
  if (!isReserved(await cluster.state(), claim)) return
  await cluster.change(state => (isReserved(state, claim) ? { type: 'reuse_name', claim } : []))
}

const indexes = new WeakMap<HeldName[], Map<string, HeldName[]>>()

/** Returns whether a hold is in force. Only one that has begun below level 5 ends by itself. */
export function isInForce(state: ClusterState, held: HeldName): boolean {
  return held.until_ms > expiryTimeMs(state, state.time_ms)
}

/** Returns whether a name is held for another owner. */
export function isReserved(state: ClusterState, wanted: NameClaim): boolean {
  const all = state.held_names
  if (!indexes.has(all))
    indexes.set(
      all,
      Map.groupBy(all, one => one.claim.name),
    )
  const isRival = ({ claim }: HeldName) =>
    claim.kind === wanted.kind && claim.owner !== wanted.owner
  const holds = indexes.get(all)!.get(wanted.name) ?? []
  return holds.some(one => isRival(one) && isInForce(state, one))
}

/**
 * Checks that a name or address is not still reserved for the old clients of another volume.
 * @throws ShoalError `conflict` if the name is held for another owner.
 */
export function refuseIfHeld(state: ClusterState, claim: NameClaim): void {
  if (!isReserved(state, claim)) return
  throw new ShoalError('conflict', `${claim.name} is reserved for another volume`, {
    why: 'its clients may not have disconnected, and would write to this volume when they reconnect',
    next: 'choose another one; or stop those clients, and add --reuse-name',
  })
}

/** Returns the commands that turn the holds of level 4, which end after a day, into lasting ones. */
export function renewHolds(state: ClusterState): Command[] {
  const ending = state.held_names.find(
    one => one.until_ms < Number.MAX_SAFE_INTEGER && isInForce(state, one),
  )
  return ending ? [{ type: 'hold_name', claim: ending.claim }] : []
}
