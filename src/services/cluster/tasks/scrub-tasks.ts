// Presents running scrubs as tasks. Their progress comes from the local data process and from the
// gossip digests of other peers.
import { downDisks } from '../../../data/presence.ts'
import type { LocalDisk } from '../../../data/protocol.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import type { TaskView } from '../../tasks/task-view.ts'

/** Progress of the scrub that runs on one disk. `done` and `total` are bytes. */
export interface RunningScrub {
  disk: number
  /**
   * Scrub request ID: 0 for a background scrub, the ID of the requesting event for a volume scrub,
   * and `firstCheck` or above for a disk check.
   */
  order: number
  done: number
  total: number
  /** Estimated remaining time in seconds. */
  eta_s: number | null
}

/** The lowest ID that the data process assigns to a check of a local disk. */
const firstCheck = 2 ** 48

/** Returns the scrub that runs on a local disk, as a list of zero or one elements. */
export function runningScrubOf({ disk_id, scrub }: LocalDisk): RunningScrub[] {
  if (!scrub) return []
  const { order, done, total, eta_s } = scrub
  return [{ disk: disk_id, order, done, total, eta_s }]
}

/**
 * Returns one task per scrub, ordered by disk, and then one for each idle disk whose scrubs are paused.
 * Reports from disks that are down or removed are stale and are skipped.
 */
export function scrubTasks(state: ClusterState, running: Iterable<RunningScrub>): TaskView[] {
  const away = downDisks(state)
  const available = new Set(state.disks.map(disk => disk.id).filter(disk => !away.has(disk)))
  const byDisk = [...running].filter(one => available.has(one.disk)).sort((a, b) => a.disk - b.disk)
  const busy = new Set(byDisk.map(scrub => scrub.disk))
  const idle = state.tasks.scrubs.filter(one => one.is_paused && !busy.has(one.disk))
  return [
    ...byDisk.map(scrub => taskOf(state, scrub.disk, scrub)),
    ...idle.map(one => idleScrubTask(state, one.disk)),
  ]
}

/** Returns the task of a disk on which no scrub is running. */
export function idleScrubTask(state: ClusterState, disk: number): TaskView {
  return taskOf(state, disk, null)
}

/** Returns the disk that the ID of a scrub task names, or null for any other ID. */
export function scrubbedDisk(id: string): number | null {
  const match = /^scrub-disk-([1-9]\d*)$/.exec(id)
  return match && Number(match[1])
}

/** Whether the operator has paused the scrubs of a disk. */
export function isScrubPaused(state: ClusterState, disk: number): boolean {
  return state.tasks.scrubs.some(one => one.disk === disk && one.is_paused)
}

function taskOf(state: ClusterState, disk: number, scrub: RunningScrub | null): TaskView {
  const id = `scrub-disk-${disk}`
  const isPaused = isScrubPaused(state, disk)
  const what = scrub ? describeScrub(state, scrub.order) : 'no scrub is running'
  const note = isPaused ? `; paused until: shoal task resume ${id}` : ''
  return {
    id,
    kind: 'scrub',
    state: isPaused ? 'paused' : scrub ? 'running' : 'done',
    done: scrub?.done ?? 0,
    total: scrub?.total ?? 0,
    unit: 'bytes',
    message: `disk ${disk} on ${holderName(state, disk)}, ${what}${note}`,
    rate: null,
    eta_seconds: isPaused ? null : (scrub?.eta_s ?? null),
    members_left: null,
  }
}

function holderName(state: ClusterState, disk: number): string {
  return peerName(state, state.disks.find(one => one.id === disk)?.peer ?? null)
}

function describeScrub(state: ClusterState, order: number): string {
  if (order === 0) return 'background scrub'
  if (order >= firstCheck) return 'disk check'
  const scrub = state.scrubs.find(one => one.id === order)
  const volume = state.volumes.find(one => one.id === scrub?.volume)
  return volume ? `replicas of volume ${volume.name}` : `scrub ${order}`
}
