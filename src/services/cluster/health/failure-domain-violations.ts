// Finds PGs that have more replicas in one peer, rack or zone than their policy allows, or
// behind one log device. `clusterStatus` shows the result as the `copies_together` warning.

import { isLogLabel } from '../../../common/log-labels.ts'
import { countPositions } from '../../../common/shards.ts'
import {
  type ClusterState,
  type DiskRecord,
  type FailureDomain,
  memberNoun,
  type PgRecord,
  type PolicyRecord,
  peerName,
  width,
} from '../../../data/state.ts'
import type { Finding } from './status.ts'

/** Returns one warning for each policy and domain level whose replica limit is exceeded. */
export function failureDomainFindings(state: ClusterState): Finding[] {
  return state.policies.flatMap(policy => [
    ...limitsOf(policy).flatMap(([domain, limit]) => findViolations(state, policy, domain, limit)),
    ...findSharedLogs(state, policy),
  ])
}

/** Disks that share a log device are on one peer, so only the domain `disk` can combine them. */
function findSharedLogs(state: ClusterState, policy: PolicyRecord): Finding[] {
  if (policy.failure_domain !== 'disk') return []
  const logsOf = ({ labels, peer }: DiskRecord) =>
    labels.filter(isLogLabel).map(label => `${label} on ${peerName(state, peer)}`)
  const logs = new Map(state.disks.map(disk => [disk.id, logsOf(disk)]))
  const namesOf = (pg: PgRecord) => pg.members.flatMap(disk => logs.get(disk) ?? [])
  const pgs = policy.pgs.filter(pg => !isMoving(pg, policy))
  const shared = pgs.map(pg => firstOverLimit(namesOf(pg), 1)).filter(isNamed)
  if (shared.length === 0) return []
  const where = [...new Set(shared)].sort().slice(0, namesShown).join(', ')
  return [
    {
      health: 'warn',
      code: 'copies_together',
      message:
        `policy ${policy.name}: ${shared.length} of ${policy.pgs.length} placement groups have ` +
        `several ${memberNoun(policy)}s behind one log device (${where}): its failure would affect several`,
      next: `put the logs on separate SSDs, or: shoal policy set ${policy.name} --domain peer`,
    },
  ]
}

type DomainLevel = Exclude<FailureDomain, 'disk'>

/** Replica limit per domain level: `max_per` if it is set, otherwise 1 for the failure domain. */
function limitsOf({ failure_domain, max_per }: PolicyRecord): [DomainLevel, number][] {
  const levels: DomainLevel[] = ['peer', 'rack', 'zone']
  return levels.flatMap((level): [DomainLevel, number][] => {
    const limit = max_per[level] ?? (level === failure_domain ? 1 : null)
    return limit === null ? [] : [[level, limit]]
  })
}

function findViolations(
  state: ClusterState,
  policy: PolicyRecord,
  domain: DomainLevel,
  limit: number,
): Finding[] {
  const domainOf = domainNames(state, domain)
  const pgs = policy.pgs.filter(pg => !isMoving(pg, policy))
  const namesOf = (members: readonly number[]) => members.map(disk => domainOf.get(disk))
  const shared = pgs.map(pg => firstOverLimit(namesOf(pg.members), limit)).filter(isNamed)
  if (shared.length === 0) return []
  const where = [...new Set(shared)].sort().slice(0, namesShown).join(', ')
  const replicas = limit === 1 ? `one ${memberNoun(policy)}` : `${limit} ${memberNoun(policy)}s`
  return [
    {
      health: 'warn' as const,
      code: 'copies_together',
      message:
        `policy ${policy.name}: ${shared.length} of ${policy.pgs.length} placement groups have ` +
        `more than ${replicas} in one ${domain} (${where}): a single failure would affect several`,
      next: `add disks in other ${domain}s; replicas move automatically once there is space`,
      about: [`policy ${policy.id}`],
    },
  ]
}

const namesShown = 5

const isNamed = (name: string | undefined): name is string => name !== undefined

/** During a move, the old member and its replacement may share a domain. */
function isMoving(pg: PgRecord, policy: PolicyRecord): boolean {
  return pg.members.length > Math.min(width(policy), countPositions(pg, pg.members))
}

/** Returns the first name that occurs more than `limit` times. */
function firstOverLimit(names: readonly (string | undefined)[], limit: number): string | undefined {
  return names.find(
    (name, at) =>
      name !== undefined && names.slice(0, at).filter(one => one === name).length >= limit,
  )
}

/** Maps disk IDs to domain names. As in placement, a peer without a rack or zone is its own. */
function domainNames(state: ClusterState, domain: DomainLevel): Map<number, string> {
  const peers = new Map(state.peers.map(peer => [peer.id, peer]))
  return new Map(
    state.disks.map(disk => {
      const own = peerName(state, disk.peer)
      const { rack, zone } = peers.get(disk.peer)?.domains ?? { rack: '', zone: '' }
      if (domain === 'peer') return [disk.id, own]
      if (domain === 'rack') return [disk.id, rack || own]
      return [disk.id, zone || rack || own]
    }),
  )
}
