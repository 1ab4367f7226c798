// Predicts when the leader will rebuild the replicas of a peer or disk that is down. It follows the
// rules of `planAbsences`, and the findings `peer_down` and `disk_down` quote it.
import type { ClusterState, DiskRecord } from '../../data/state.ts'
import { worthGivingUp } from '../planning/worth-giving-up.ts'

/**
 * Returns a clause that continues a message about `disks`, which belong to one peer, or nothing if no
 * rebuild is pending. The time is the earliest one, because a new leader starts its wait again.
 */
export function rebuildForecast(state: ClusterState, disks: readonly DiskRecord[]): string {
  const waiting = disks.filter(
    disk => ['in', 'down'].includes(disk.state) && !state.missing.includes(disk.id),
  )
  const [first] = waiting
  if (!first || !state.reachable) return ''
  const absence =
    state.peers_down.find(one => one.peer === first.peer) ??
    state.disks_down.find(one => one.disk === first.id)
  if (!absence) return ''
  if (
    worthGivingUp(
      state,
      waiting.map(disk => disk.id),
    ).length === 0
  )
    return '; its replicas cannot be rebuilt, because no other disk may take them'
  const maintenanceMs = state.peers.find(peer => peer.id === first.peer)?.maintenance_until_ms ?? 0
  const start = new Date(
    Math.max(absence.since_ms + state.settings.rebuild_after_ms, maintenanceMs),
  )
  // A very long delay turns the automatic rebuild off.
  if (Number.isNaN(start.getTime())) return ''
  return `; unless it returns, a rebuild starts by itself, at ${start.toISOString().replace(/\.\d+/, '')} at the earliest`
}
