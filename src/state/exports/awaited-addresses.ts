// Keeps the hosts that have lost an export away from the next export of the same volume
// (docs/internals/clients.md, rule C3). A remote client cannot be told from its successor, so the next
// export must not have its address. The services for NBD with TLS, iSCSI, NVMe and shares
// call these functions.
import { ShoalError } from '../../common/errors.ts'
import { shellQuote } from '../../common/text/shell-quote.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import { volumeWithId } from '../lookups.ts'
import { tlsExports } from './tls-exports.ts'

/**
 * The listening addresses, IQNs and NQNs at which old hosts may still be waiting for a volume. The
 * key is the volume's ID.
 */
const awaited = new Collection<string[]>('awaited-addresses')

/**
 * The generation that a volume had when its export at each address was deleted in an orderly way. A host
 * that was unreachable then may still return. The key is the volume's ID.
 */
const retired = new Collection<Record<string, number>>('retired-addresses')

/**
 * The generation that a volume had when its export or share was disabled. The key is
 * the volume's ID. Every attachment and every rollback raises the generation. The value is
 * `unknownGeneration` until the volume has been detached.
 */
const suspended = new Collection<number>('suspended-exports')
const unknownGeneration = -1

/**
 * The incarnation of the cluster in which the operator last disabled a volume's iSCSI target. The key
 * is the volume's ID. A missing value stands for `firstIncarnation`.
 */
const disabledIn = new Collection<number>('disabled-targets')
const firstIncarnation = 1

/** The flags of `shoal export create` that repeat a request. Those that are false, null or empty are omitted. */
type Flags = Record<string, string | string[] | number | boolean | null>

/** Records that hosts may wait at `address`. Idempotent. It does nothing for a snapshot. */
export function markAwaited(cluster: ClusterPort, volume: number, address: string): Promise<void> {
  return setAwaited(cluster, volume, address, true)
}

/** Returns whether hosts may wait for a volume at `address`. */
export function isAwaited(state: ClusterState, volume: number, address: string): boolean {
  if (awaited.get(state, `${volume}`)?.includes(address)) return true
  const generation = retired.get(state, `${volume}`)?.[address]
  return generation !== undefined && generation !== volumeWithId(state, volume)?.generation
}

/**
 * Records the orderly deletion of an export whose protocol does not show whether its hosts have logged out.
 * Their old writes are harmless until the volume changes, so its awaited `address` is free until then.
 */
export async function retireAddress(
  volume: number,
  address: string,
  cluster: ClusterPort,
): Promise<void> {
  await cluster.catchUp()
  const record = volumeWithId(await cluster.state(), volume)
  if (!record || record.attachments.length > 0) return
  const { generation } = record
  await cluster.change(
    retired.edit(`${volume}`, old => ({ ...old, [address]: generation }), volume),
  )
  await clearAwaited(cluster, volume, address)
}

/** Records that no host waits at `address` any more. Idempotent. */
export function clearAwaited(cluster: ClusterPort, volume: number, address: string): Promise<void> {
  return setAwaited(cluster, volume, address, false)
}

/**
 * Refuses to create an export at an `address` at which the hosts of an earlier export may still be
 * waiting. For an export with TLS, `peer` is the one that creates it, and may repeat its own. That
 * of another peer is an earlier export, because IP addresses can move.
 * @throws ShoalError `conflict` if the hosts of an earlier export may be waiting there.
 */
export async function refuseIfAwaited(
  cluster: ClusterPort,
  volume: { id: number; name: string },
  { address, peer, flags }: { address: string; peer?: number; flags: Flags },
): Promise<void> {
  await cluster.tryCatchUp()
  const state = await cluster.state()
  const isServed = tlsExports(state).some(
    one => one.peer === peer && one.volume === volume.id && one.endpoint.address === address,
  )
  if (isServed || !isAwaited(state, volume.id, address)) return
  const message = `the hosts of an earlier export of ${volume.name} may be waiting at ${address}`
  throw new ShoalError('conflict', message, {
    why: 'they may not have disconnected, and would overwrite newer data when they reconnect',
    next: `stop or disconnect those clients, and then: ${reuseCommand(volume.name, flags)}`,
  })
}

/** The part of `shoal export set` that disables or enables an export. */
export interface ExportSwitch {
  enabled: boolean | null
  force: boolean
  /** Enable it although its hosts may be waiting, and the volume has changed. */
  reuse_name?: boolean | undefined
}

/**
 * Runs `apply`, which changes an export or a share, and returns once a disabled one is detached. The hosts
 * of a disabled export resume their writes when it is enabled, unless they have logged out (rule C3).
 * @throws ShoalError `conflict` if the volume may have changed meanwhile.
 */
export async function switchExport<T>(
  cluster: ClusterPort,
  { volume: id, is_enabled, command }: { volume: number; is_enabled: boolean; command?: string },
  { enabled, reuse_name }: Omit<ExportSwitch, 'force'>,
  apply: () => Promise<T>,
  haveLoggedOut = false,
): Promise<T> {
  const state = await cluster.state()
  const { name, generation } = volumeWithId(state, id)!
  const noted = suspended.get(state, `${id}`)
  const note = (value?: number) => cluster.change(suspended.edit(`${id}`, () => value, id))
  if (enabled && !is_enabled && !reuse_name && (noted ?? generation) !== generation) {
    throw new ShoalError('conflict', `${name} may have changed since its export was disabled`, {
      why: 'its hosts may not have disconnected, and would overwrite newer data when they reconnect',
      next: `stop or disconnect those hosts, and then: ${command ?? `shoal export set ${name}`} --enable --reuse-name`,
    })
  }
  const isSuspension = enabled === false && is_enabled && !haveLoggedOut
  if (isSuspension) await note(unknownGeneration)
  else if (is_enabled && noted !== undefined) await note()
  const result = await apply()
  if (isSuspension) await note(volumeWithId(await cluster.state(), id)?.generation)
  else if (enabled && !is_enabled && noted !== undefined) await note()
  return result
}

/** Records that the operator, and not a cluster recovery, is about to disable an iSCSI target. */
export async function noteDisabledTarget(cluster: ClusterPort, volume: number): Promise<void> {
  const { incarnation } = await cluster.state()
  if (incarnation !== firstIncarnation)
    await cluster.change(disabledIn.edit(`${volume}`, () => incarnation, volume))
}

/**
 * Returns whether a disabled iSCSI target has been so since a cluster recovery. A recovery disables
 * all targets while their hosts are connected, so those may still hold old writes (rule C3).
 */
export function isDisabledSinceRecovery(state: ClusterState, volume: number): boolean {
  return (disabledIn.get(state, `${volume}`) ?? firstIncarnation) !== state.incarnation
}

/**
 * Returns the command line that repeats an export with `--reuse-name`. The refused request may have
 * come from `shoal apply`, which has no such flag.
 */
function reuseCommand(volume: string, flags: Flags): string {
  const words = Object.entries(flags).flatMap(([flag, value]) => {
    if (value === true) return [`--${flag}`]
    const text = value ? `${value}` : ''
    return text === '' ? [] : [`--${flag}`, shellQuote(text)]
  })
  return `shoal export create ${volume} ${words.join(' ')} --reuse-name`
}

/**
 * Marks the addresses of a peer's exports with TLS. A takeover ends those without the help of any
 * control process, so they count as awaited until an orderly deletion.
 */
export async function markTlsExports(cluster: ClusterPort, peer: number): Promise<void> {
  const state = await cluster.state()
  for (const { volume, endpoint } of tlsExports(state).filter(one => one.peer === peer)) {
    const isMarked = awaited.get(state, `${volume}`)?.includes(endpoint.address)
    if (!isMarked) await markAwaited(cluster, volume, endpoint.address)
  }
}

async function setAwaited(
  cluster: ClusterPort,
  volume: number,
  address: string,
  isAwaited: boolean,
): Promise<void> {
  const state = await cluster.state()
  if (!volumeWithId(state, volume)) return
  const change = (old: string[] = []) => {
    const others = old.filter(one => one !== address)
    const all = isAwaited ? [...others, address].sort() : others
    return all.length > 0 ? all : undefined
  }
  await cluster.change(awaited.edit(`${volume}`, change, volume))
}
