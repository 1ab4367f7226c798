// Reports the peers that are in maintenance, and marks the warnings that their absence explains.
// Those still count for the cluster's health, but no alert is sent for them.

import type { Finding } from '../../../common/finding.ts'
import { countPositions } from '../../../common/shards.ts'
import { downDisks } from '../../../data/presence.ts'
import { type ClusterState, isInMaintenance, type PeerRecord, width } from '../../../data/state.ts'
import { allServices, reportOf } from '../../../state/exports/services.ts'
import type { PresenceOf } from '../views.ts'

/**
 * The codes of the warnings that a stopped peer is expected to cause. An error is never explained
 * by maintenance.
 */
const consequences: ReadonlySet<string> = new Set([
  'degraded',
  'margin_lost',
  'peer_down',
  'peer_silent',
  'service_degraded',
  'service_starting',
  'zone_down',
])

/**
 * Adds a notice for each peer that is in maintenance at the cluster time `nowMs`. If nothing else is
 * absent, the warnings that follow from those peers become `planned`.
 */
export function withMaintenance(
  state: ClusterState,
  findings: Finding[],
  { nowMs, presenceOf }: { nowMs: number; presenceOf: PresenceOf },
): Finding[] {
  const peers = state.peers.filter(peer => isInMaintenance(peer, nowMs))
  if (peers.length === 0) return findings
  const planned = new Set(peers.map(peer => peer.id))
  const isOnlyCause = lacksOnly(state, planned, presenceOf)
  const isExplained = ({ health, code }: Finding) =>
    isOnlyCause &&
    health === 'warn' &&
    (consequences.has(code) || (code === 'single_voter' && Boolean(state.tie_break))) &&
    (code !== 'service_degraded' || !hasServerError(state, planned))
  const next = `none: it follows from the maintenance of ${peers.map(one => one.name).join(', ')}`
  const ending = maintenanceNotice(peers[0]!).next
  return [
    ...findings.map(one =>
      isExplained(one)
        ? {
            ...one,
            next,
            planned: true,
            ...(one.brief && { brief: { ...one.brief, next: ending } }),
          }
        : one,
    ),
    ...peers.map(maintenanceNotice),
  ]
}

function maintenanceNotice({ name, maintenance_until_ms }: PeerRecord): Finding {
  return {
    health: 'ok',
    code: 'peer_maintenance',
    message: `peer ${name} is in maintenance until ${new Date(maintenance_until_ms).toISOString()}`,
    next: `when the work is done: shoal peer maintenance ${name} off --wait`,
  }
}

/**
 * Returns whether the peers in maintenance (`planned`) are all that is missing, so that every peer
 * and every PG would be complete with them.
 */
function lacksOnly(state: ClusterState, planned: ReadonlySet<number>, presenceOf: PresenceOf) {
  const isAbsent = (peer: PeerRecord) =>
    peer.state === 'down' || (peer.state === 'in' && presenceOf(peer.id) === 'down')
  if (state.peers.some(peer => isAbsent(peer) && !planned.has(peer.id))) return false
  const away = downDisks(state)
  const returning = new Set(
    state.disks.filter(disk => planned.has(disk.peer) && disk.state !== 'out').map(one => one.id),
  )
  return state.policies.every(policy =>
    policy.pgs.every(pg => {
      const counts = (disk: number) =>
        returning.has(disk) || (pg.in_sync.includes(disk) && !away.has(disk))
      return countPositions(pg, pg.members.filter(counts)) >= width(policy)
    }),
  )
}

/**
 * Returns whether a peer of any service reports an error. A daemon that is stopped reports that as
 * an error, so a `planned` peer counts only while it serves.
 */
function hasServerError(state: ClusterState, planned: ReadonlySet<number>): boolean {
  return allServices(state).some(service =>
    service.settings.candidates.some(({ peer }) => {
      const report = reportOf(service, peer)
      return report?.error && (report.phase === 'serving' || !planned.has(peer))
    }),
  )
}
