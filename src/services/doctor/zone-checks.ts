// The checks of `shoal doctor` for a cluster with disks in several zones: whether it keeps its quorum, and
// each policy its writes, when one zone is lost (docs/operating/stretch.md).
import { countPositions } from '../../common/shards.ts'
import { type ClusterState, erasureCodeOf, type PolicyRecord, peerName } from '../../data/state.ts'
import { type Check, finding, ok } from './check.ts'

/** Returns no check for the voters, or for a policy, unless the disks concerned are in several zones. */
export function zoneChecks(state: ClusterState): Check[] {
  const zoneOfPeer = new Map(state.peers.map(peer => [peer.id, peer.domains.zone]))
  const zoneOf = new Map(state.disks.map(disk => [disk.id, zoneOfPeer.get(disk.peer) ?? '']))
  const zones = named(zoneOf.values())
  if (zones.length < 2) return []
  const voters = state.voters.map(peer => zoneOfPeer.get(peer) ?? '')
  // Two voters depend on their tie-breaker instead.
  const quorum = voters.length === 2 ? [] : [checkVoters(voters, zones)]
  return [...quorum, ...state.policies.flatMap(policy => checkPolicy(state, policy, zoneOf) ?? [])]
}

function named(zones: Iterable<string | undefined>): string[] {
  return [...new Set(zones)].filter((zone): zone is string => Boolean(zone)).sort()
}

/** `voters` has the zone of each voter. */
function checkVoters(voters: readonly string[], zones: readonly string[]): Check {
  const name = 'zones of voters'
  const countIn = (zone: string) => voters.filter(one => one === zone).length
  const critical = zones.find(zone => 2 * countIn(zone) >= voters.length)
  if (critical === undefined) return ok(name, 'a majority remains after the loss of any zone')
  return finding(
    'warn',
    name,
    `zone ${critical} has ${countIn(critical)} of ${voters.length} voters: its loss stops the whole cluster`,
    'add a peer in a third zone: shoal cluster join --witness',
  )
}

function checkPolicy(
  state: ClusterState,
  policy: PolicyRecord,
  zoneOf: ReadonlyMap<number, string>,
): Check | undefined {
  const name = `zones of ${policy.name}`
  const used = new Set(policy.pgs.flatMap(pg => pg.members))
  const zones = named([...used].map(disk => zoneOf.get(disk)))
  if (zones.length < 2) return undefined
  const stray = state.disks.find(disk => used.has(disk.id) && !zoneOf.get(disk.id))
  if (stray) {
    const peer = peerName(state, stray.peer)
    const message = `${peer} has no zone, so it counts as one of its own, although it may fail with another`
    return finding('warn', name, message, `shoal peer set ${peer} --domain zone=ZONE`)
  }
  const blocksWrites = (zone: string) =>
    policy.pgs.some(pg => {
      const others = pg.members.filter(disk => zoneOf.get(disk) !== zone)
      return countPositions(pg, others) < policy.min_in_sync
    })
  const critical = zones.filter(blocksWrites)
  if (critical.length === 0) return ok(name, 'writes continue after the loss of any zone')
  const message = `the loss of zone ${critical.join(' or ')} blocks writes`
  return finding('warn', name, message, remedy(policy, zones))
}

function remedy(policy: PolicyRecord, zones: readonly string[]): string {
  const set = `shoal policy set ${policy.name}`
  if (erasureCodeOf(policy) === null) {
    return zones.length === 2
      ? `with two peers in each zone: ${set} --replicas 4 --max-per zone=2 --min-in-sync 2`
      : `${set} --replicas 3 --domain zone --min-in-sync 2`
  }
  return zones.length === 2
    ? `move the volumes that must continue to another policy: shoal policy create NAME --stretch ${zones.join()}`
    : `with enough zones: ${set} --domain zone`
}
