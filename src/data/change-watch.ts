// Finds out whether a request has changed anything, for the field `changed` of its reply. Each of the
// request's transactions compares the state that it has read with the result of its own commit. Of several
// equal requests, all but the first conflict, read again and then find no difference.
import { AsyncLocalStorage } from 'node:async_hooks'
import { isDeepStrictEqual } from 'node:util'
import type { Command } from './command.ts'
import type { MethodName } from './protocol.ts'
import { lookUp } from './read-tracking.ts'
import type { ClusterState, VolumeRecord } from './state.ts'

const watches = new AsyncLocalStorage<{ isPending: boolean }>()

/** The parts of the state that differ after a commit even if it has changed no object. */
const bookkeeping = new Set<string>([
  ...['index', 'time_ms', 'tag', 'map_epoch', 'topology_epoch', 'events'],
  ...['leader', 'is_leader', 'reachable'],
])
const bookkeepingDocuments = /^(applied-requests|revision)\//

/** The methods with which the data process changes something outside a transaction. */
const changingMethods = new Set<MethodName>([
  ...(['cluster.init', 'cluster.token', 'cluster.join', 'cluster.leave'] as const),
  ...(['cluster.recover', 'cluster.recover_from_disks', 'cluster.continue_alone'] as const),
  ...(['cluster.announce_authority', 'key.set', 'key.import', 'iscsi.clear'] as const),
  ...(['disk.add', 'disk.check', 'disk.wipe', 'disk.resize', 'disk.remove'] as const),
  ...(['cache.add', 'cache.remove', 'export.delete', 'peer.vouch'] as const),
  ...(['volume.attach', 'volume.detach', 'volume.scrub'] as const),
])

/** Runs a request, and returns its result and whether it has changed anything. */
export async function watchChanges<T>(work: () => Promise<T>): Promise<[T, boolean]> {
  const watch = { isPending: true }
  try {
    return [await watches.run(watch, work), !watch.isPending]
  } finally {
    // Timers that the request has set inherit its context.
    watch.isPending = false
  }
}

/** Whether a request is running that has changed nothing so far. */
export function awaitsChange(): boolean {
  return watches.getStore()?.isPending === true
}

/** Records that the running request, if there is one, has changed something. */
export function noteChange(): void {
  const watch = watches.getStore()
  if (watch) watch.isPending = false
}

/** Records a call of the data process. */
export function noteCall(method: MethodName): void {
  if (changingMethods.has(method)) noteChange()
}

/**
 * Reads what `commands` overwrite. A transaction depends only on what it has read, and could otherwise
 * take an equal change of another request for its own.
 */
export function readOverwritten(state: ClusterState, commands: Command[]): void {
  for (const command of commands) {
    if (command.type === 'set_portal') void state.iscsi.portals
    if (command.type === 'set_movement') void state.movement
    if (command.type === 'pause_task') void state.tasks
    if (!/^(set|flatten)_/.test(command.type) || !('volume' in command)) continue
    const find = (rows: VolumeRecord[]) => rows.find(one => one.id === command.volume)
    Object.values(lookUp(state.volumes, `volumes/${command.volume}`, find) ?? {})
  }
}

/** Whether an object of the cluster differs between two states. */
export function differs(before: ClusterState, after: ClusterState): boolean {
  const parts = new Set([...Object.keys(before), ...Object.keys(after)] as (keyof ClusterState)[])
  return [...parts].some(part => {
    if (bookkeeping.has(part) || before[part] === after[part]) return false
    if (part === 'documents') return !isDeepStrictEqual(bodiesOf(before), bodiesOf(after))
    if (part === 'volumes') return volumesDiffer(before.volumes, after.volumes)
    return !isDeepStrictEqual(before[part], after[part])
  })
}

/** The plan of a reservation only prepares a change, and each of several equal requests makes one. */
function volumesDiffer(before: VolumeRecord[], after: VolumeRecord[]): boolean {
  const isSame = (old: VolumeRecord, at: number): boolean =>
    old === after[at] || isDeepStrictEqual({ ...old, plan: null }, { ...after[at], plan: null })
  return before.length !== after.length || !before.every(isSame)
}

function bodiesOf({ documents }: ClusterState): string[] {
  return documents.flatMap(({ key, body }) => (bookkeepingDocuments.test(key) ? [] : [key, body]))
}
