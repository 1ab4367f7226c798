// Predicts when the leader will rebuild the replicas of a peer or disk that is down. It follows the
// rules of `planAbsences`, and the findings `peer_down` and `disk_down` quote it.
import { formatAge } from '../../../common/duration.ts'
import { type ClusterState, type DiskRecord, usesPolicy } from '../../../data/state.ts'
import { worthGivingUp } from '../planning/worth-giving-up.ts'

/**
 * Returns a clause that continues a message about `disks`, which belong to one peer, or nothing if no
 * rebuild is pending.
 */
export function rebuildForecast(state: ClusterState, disks: readonly DiskRecord[]): string {
  const start = rebuildStart(state, disks)
  if (start === null) return ''
  if (start === 'impossible')
    return '; its replicas cannot be rebuilt, because no other disk may take them'
  return `; unless it returns, a rebuild starts by itself, at ${start.toISOString().replace(/\.\d+/, '')} at the earliest`
}

/**
 * Returns a clause for a message, which says how soon after the cluster time `nowMs` the rebuild of
 * `disks` starts. It is empty unless a rebuild is still to start.
 */
export function briefForecast(
  state: ClusterState,
  disks: readonly DiskRecord[],
  nowMs: number,
): string {
  const start = rebuildStart(state, disks)
  if (!(start instanceof Date) || start.getTime() <= nowMs) return ''
  return `; a rebuild starts in ${formatAge(start.getTime() - nowMs)}`
}

/** Returns a predicate such as "has been down for 4 minutes". Both times are cluster times. */
export function describeDowntime(sinceMs: number | undefined, nowMs: number): string {
  return sinceMs === undefined ? 'is down' : `has been down for ${formatAge(nowMs - sinceMs)}`
}

/**
 * Returns when the replicas of `disks`, which belong to one peer, are rebuilt, or null if no rebuild is
 * pending. The time is the earliest one, because a restarted daemon starts its wait again.
 */
export function rebuildStart(
  state: ClusterState,
  disks: readonly DiskRecord[],
): Date | 'impossible' | null {
  const waiting = disks.filter(
    disk => ['in', 'down'].includes(disk.state) && !state.missing.includes(disk.id),
  )
  const [first] = waiting
  if (!first || !state.reachable) return null
  const absence =
    state.peers_down.find(one => one.peer === first.peer) ??
    state.disks_down.find(one => one.disk === first.id)
  if (!absence) return null
  const ids = waiting.map(disk => disk.id)
  // The leader also moves the PGs of unused policies, but that restores no redundancy.
  const used = state.policies.filter(policy =>
    state.volumes.some(one => usesPolicy(one, policy.id)),
  )
  const policies = used.length > 0 ? used : state.policies
  if (worthGivingUp(state, ids, policies).length === 0) return 'impossible'
  const maintenanceMs = state.peers.find(peer => peer.id === first.peer)?.maintenance_until_ms ?? 0
  const start = new Date(
    Math.max(absence.since_ms + state.settings.rebuild_after_ms, maintenanceMs),
  )
  // A very long delay turns the automatic rebuild off.
  return Number.isNaN(start.getTime()) ? null : start
}
