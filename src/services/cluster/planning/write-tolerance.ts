// Works out after how many failures a policy still takes writes. Those need `min_in_sync` members, and a
// quorum that evicts the failed ones.
import type { DomainLevel } from '../../../common/tolerance.ts'
import type { ClusterState, PeerRecord } from '../../../data/state.ts'
import type { Tolerance } from '../../../placement/index.ts'
import { storageOf } from '../../../state/documents/tie-break.ts'
import { canVote, votersWanted } from '../membership/voters.ts'

/** A peer without a rack or a zone is a domain of its own. */
const domainOf: Record<Exclude<DomainLevel, 'disk'>, (peer: PeerRecord) => string | number> = {
  peer: ({ id }) => id,
  rack: ({ id, domains }) => domains.rack || id,
  zone: ({ id, domains }) => domains.zone || domains.rack || id,
}

/** Lowers the failures that leave enough members to those that also leave a quorum. */
export function withinQuorum(state: ClusterState, members: Tolerance): Tolerance {
  const eligible = state.peers.filter(peer => canVote(state, peer))
  const isPair = eligible.length === 2 && storageOf(state) !== undefined
  // A peer that has just joined counts, because it is about to become a voter.
  const voters = eligible
    .toSorted((a, b) => Number(state.voters.includes(b.id)) - Number(state.voters.includes(a.id)))
    .slice(0, isPair ? 2 : votersWanted(eligible.length))
  const spare = isPair ? 1 : Math.floor((voters.length - 1) / 2)
  const lower = (level: keyof typeof domainOf) => {
    const sizes = [...Map.groupBy(voters, domainOf[level]).values()].map(one => one.length)
    let [left, survived] = [spare, 0]
    for (const size of sizes.sort((a, b) => b - a)) {
      left -= size
      if (left >= 0) survived++
    }
    return Math.min(members[level], survived)
  }
  return { disk: members.disk, peer: lower('peer'), rack: lower('rack'), zone: lower('zone') }
}
