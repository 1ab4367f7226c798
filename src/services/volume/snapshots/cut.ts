// Drives one group of snapshots until it is sealed. The heads cut by themselves; this module begins
// the group, begins it again if the cluster aborts it, and aborts it when the caller stops waiting.

import { Backoff } from '../../../common/backoff.ts'
import { type Clock, sleep } from '../../../common/clock.ts'
import { formatDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Random } from '../../../common/random.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { CommandOf } from '../../../data/command.ts'
import { type ClusterState, headPeer, peerName, snapshotsOf } from '../../../data/state.ts'
import type { Decide, Write, Writes } from '../../../data/transaction.ts'
import { volumeWithId } from '../../../state/lookups.ts'

/**
 * The delay between attempts to take a snapshot. Each attempt adds a layer that must be merged
 * later, so they become ever less frequent.
 */
const backoff = new Backoff(50, 2_000)

/**
 * The limits on the wait for a group of snapshots to be taken. `signal` aborts when the client has
 * disconnected.
 */
export interface CutLimits {
  clock: Clock
  timeoutMs: number
  signal: AbortSignal
}

type Begin = CommandOf<'begin_snapshots'>

/** Returns further writes for each commit that begins these snapshots. */
export type Alongside = (state: ClusterState, snapshots: Begin['snapshots']) => Write[]

/** Begins snapshots, without waiting for them. */
export function beginSnapshots(cluster: ClusterPort, command: Begin, alongside?: Alongside) {
  return cluster.change(state => [command, ...(alongside?.(state, command.snapshots) ?? [])])
}

/** Returns the transaction that aborts a group of snapshots, unless it has ended. */
export function abortIfPending(group: number): Decide<Writes> {
  return state => (isPending(state, group) ? { type: 'abort_snapshots', group } : [])
}

/** Returns the transaction that deletes a snapshot, unless it is gone. */
export function deleteIfPresent(volume: number, snapshot: number): Decide<Writes> {
  return state => {
    const record = volumeWithId(state, volume)
    const isPresent = record && snapshotsOf(record).some(one => one.id === snapshot)
    return isPresent ? { type: 'delete_snapshots', snapshots: [[volume, snapshot]] } : []
  }
}

/** Draws the identity of a new snapshot: 128 bits, which no other snapshot in any cluster has. */
export function newIdentity(random: Random): string {
  return random.hex(16)
}

/**
 * Takes the snapshots, all or none, and returns the ID of their group.
 * @throws ShoalError `unavailable` if none was taken in time; `timeout` if the outcome is unknown.
 */
export async function cutGroup(
  cluster: ClusterPort,
  command: Begin,
  { clock, timeoutMs, signal }: CutLimits,
  alongside?: Alongside,
): Promise<number> {
  const endMs = clock.monotonicMs() + timeoutMs
  const mayWait = () => !signal.aborted && clock.monotonicMs() < endMs
  let why = 'another snapshot of one of the volumes is being taken'
  for (let attempt = 1; mayWait(); attempt++) {
    const group = await begin(cluster, command, alongside)
    if (group !== null) {
      const hasEnded = async () =>
        !isPending(await cluster.state(), group) || !mayWait() || undefined
      await cluster.until(endMs - clock.monotonicMs(), hasEnded)
      const last = await cluster.state()
      why = describeDelay(last, group)
      if (isPending(last, group)) await cluster.change(abortIfPending(group))
      // The group may have been sealed just before the abort.
      if (isSealed(await cluster.state(), command, group)) return group
    }
    if (mayWait()) await sleep(backoff.delayMs(attempt))
  }
  throw new ShoalError('unavailable', `no snapshot was taken within ${formatDuration(timeoutMs)}`, {
    why,
    next: 'check that the volumes can serve I/O, then retry: shoal status',
  })
}

/** Returns the ID of the new group, or null if one of the volumes belongs to a pending group. */
async function begin(
  cluster: ClusterPort,
  command: Begin,
  alongside?: Alongside,
): Promise<number | null> {
  try {
    const applied = await beginSnapshots(cluster, command, alongside)
    if (applied?.type !== 'snapshots') throw new Error(`unexpected outcome ${applied?.type}`)
    return applied.group
  } catch (thrown) {
    if (thrown instanceof ShoalError && thrown.data?.code === 'in_use') return null
    throw thrown
  }
}

function isPending(state: ClusterState, group: number): boolean {
  return state.snapshot_groups.some(one => one.id === group)
}

function isSealed(state: ClusterState, { snapshots }: Begin, group: number): boolean {
  const volume = volumeWithId(state, snapshots[0]!.volume)
  return volume?.tree.snapshots.some(one => one.id === group && one.state === 'sealed') === true
}

/** Explains why a group of snapshots has not been completed (sealed) yet. */
export function describeDelay(state: ClusterState, group: number): string {
  const members = state.snapshot_groups.find(one => one.id === group)?.members ?? []
  const writing = members.filter(one => one.step === 'writing')
  const late = writing.find(one => one.is_detached) ?? writing[0]
  const volume = late && volumeWithId(state, late.volume)
  if (!volume) return 'a head restarted, or the volumes did not all pause their writes within 1 s'
  const peer = peerName(state, headPeer(volume))
  return `the head of ${volume.name} on ${peer} is not running, or cannot reach enough replicas`
}
