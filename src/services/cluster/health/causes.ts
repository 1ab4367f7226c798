// Decides which findings follow from which, so that one failure is one incident with one next step
// (docs/internals/health.md). A finding names the parts that it is about,
// and follows from the most fundamental finding about one of those. One that names none stands alone.

import type { Finding, Subject } from '../../../common/finding.ts'
import type { ClusterState, PeerRecord } from '../../../data/state.ts'
import { isAbsent, type Liveness } from '../liveness.ts'

/** The codes by which a peer reports that it is not part of the one cluster. */
const splitCodes = ['recovered_twice', 'continued_twice', 'voters_rolled_back', 'not_a_member']

/** The codes by which a peer reports that it has no leader. */
const leaderCodes = [
  'addresses_changed',
  'only_log_lost',
  'tie_break_lost',
  'tie_break_unconfirmed',
  'leader_unreachable',
  'no_leader',
]

/** The health codes that explain why no further voter may fail. */
const quorumCodes = [
  'voter_lost_log',
  'tie_breaker_failed',
  'tie_breaker_pending',
  'single_voter',
  'link_relayed',
]

/** The codes that can be a cause, the most fundamental first. Each follows only from earlier ones. */
const causeCodes = [
  ...splitCodes,
  'system_disk_failed',
  'processor_starved',
  ...leaderCodes,
  'zone_down',
  'peer_down',
  'peer_cut_off',
  'peer_excluded',
  'network_down',
  'path_down',
  'drive_removed',
  'drive_hung',
  'disk_backing_full',
  'disk_missing',
  'disk_down',
  'disk_not_open',
  'flapping',
  'peer_silent',
  ...quorumCodes,
  'writes_blocked',
  'degraded',
  'copies_together',
]

/** Sets `cause` in each warning and error that follows from another, to the index of the first cause. */
export function withCauses(state: ClusterState, findings: Finding[], view: Liveness): Finding[] {
  const owners = new Map<Subject, Subject>()
  for (const { id, peer } of state.disks) owners.set(`disk ${id}`, `peer ${peer}`)
  for (const { id } of state.peers) owners.set(`machine ${id}`, `peer ${id}`)
  const absent = state.peers.filter(peer => isAbsent(state, peer, view))
  const entries = findings.map((finding, index) => {
    const rank = causeCodes.indexOf(finding.code)
    const about = finding.health === 'ok' ? [] : (finding.about ?? implied(state, finding, absent))
    return { index, about, rank: rank < 0 ? causeCodes.length : rank }
  })
  /** The most fundamental finding so far about each subject, with the start of its chain of causes. */
  const explained = new Map<Subject, { rank: number; root: number }>()
  const linked = [...findings]
  for (const { index, about, rank } of entries.sort((a, b) => a.rank - b.rank)) {
    const [cause] = [...about, ...about.flatMap(one => owners.get(one) ?? [])]
      .flatMap(one => explained.get(one) ?? [])
      .filter(one => one.rank < rank)
      .sort((a, b) => a.rank - b.rank)
    if (cause) linked[index] = { ...findings[index]!, cause: cause.root }
    for (const one of about)
      if (!explained.has(one)) explained.set(one, { rank, root: cause?.root ?? index })
  }
  return linked
}

/**
 * Returns the peers that a finding concerns without naming them. A finding about consensus concerns
 * the voters that are absent.
 */
function implied(state: ClusterState, { code }: Finding, absent: readonly PeerRecord[]): Subject[] {
  const subjects = (peers: readonly PeerRecord[]) => peers.map(({ id }) => `peer ${id}` as const)
  if (splitCodes.includes(code) || leaderCodes.includes(code))
    return ['leader', ...subjects(absent)]
  if (code === 'single_voter')
    return [
      'quorum',
      ...state.peers.filter(peer => !peer.client).map(({ id }) => `machine ${id}` as const),
    ]
  if (code === 'tie_breaker_failed' && !state.reachable) return ['leader']
  return quorumCodes.includes(code) ? ['quorum'] : []
}
