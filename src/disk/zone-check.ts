// Keeps a disk out of a stretch cluster until its peer has a zone (docs/operating/two-servers.md). Placement
// counts a peer without one as a third zone, and would put more than half of the replicas into its site.
import { ShoalError } from '../common/errors.ts'
import { type ClusterState, type PolicyRecord, width } from '../data/state.ts'

/**
 * Checks that a peer in a cluster of two sites has a zone before it adds a disk.
 * @throws ShoalError `refused` if the peer `self` has no zone, and a stretched policy could use its disk.
 */
export function requireZone(state: ClusterState, self: number | null): void {
  const peer = state.peers.find(one => one.id === self)
  if (peer?.domains.zone !== '') return
  for (const policy of state.policies) {
    const zones = stretchedZones(state, policy)
    if (zones === null) continue
    throw new ShoalError('refused', `${peer.name} has no zone`, {
      why: `policy ${policy.name} is stretched over ${zones.join(' and ')}, and could put more than half of its replicas into the site of this peer`,
      next: `shoal peer set ${peer.name} --domain zone=ZONE`,
    })
  }
}

/** Returns the two zones that each have half of the replicas. A new disk has no labels. */
function stretchedZones(state: ClusterState, policy: PolicyRecord): string[] | null {
  if (policy.max_per.zone !== width(policy) / 2 || policy.labels.length > 0) return null
  const used = new Set(policy.pgs.flatMap(pg => pg.members))
  const owners = new Set(state.disks.filter(disk => used.has(disk.id)).map(disk => disk.peer))
  const zones = new Set(state.peers.filter(one => owners.has(one.id)).map(one => one.domains.zone))
  return zones.size === 2 && !zones.has('') ? [...zones].sort() : null
}
