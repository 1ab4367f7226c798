// Presents running scrubs as tasks. Their progress comes from the local data process and from the
// gossip digests of other peers.
import { downDisks } from '../../data/presence.ts'
import type { LocalDisk } from '../../data/protocol.ts'
import { type ClusterState, peerName } from '../../data/state.ts'
import type { TaskView } from './task-view.ts'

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
 * Returns one task per scrub, ordered by disk. Reports from disks that are down or removed are
 * stale and are skipped.
 */
export function scrubTasks(state: ClusterState, running: Iterable<RunningScrub>): TaskView[] {
  const away = downDisks(state)
  const available = new Set(state.disks.map(disk => disk.id).filter(disk => !away.has(disk)))
  const byDisk = [...running].filter(one => available.has(one.disk)).sort((a, b) => a.disk - b.disk)
  return byDisk.map(scrub => ({
    id: `scrub-disk-${scrub.disk}`,
    kind: 'scrub',
    state: 'running',
    done: scrub.done,
    total: scrub.total,
    unit: 'bytes',
    message: `disk ${scrub.disk} on ${holderName(state, scrub.disk)}, ${describeScrub(state, scrub.order)}`,
    rate: null,
    eta_seconds: scrub.eta_s,
    members_left: null,
  }))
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
