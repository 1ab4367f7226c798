// Health findings about consensus: a lost quorum, voters that lost their log,
// conflicting recoveries, and this peer's own removal. The advice matters here, because an
// unnecessary `cluster recover` splits the cluster.

import type { Finding } from '../../../common/finding.ts'
import { isOnlyOpened, levelAdvice } from '../../../data/level.ts'
import type { Address } from '../../../data/state.ts'
import { type ClusterState, hasMissingDisks, peerName } from '../../../data/state.ts'
import { networksOf } from '../../../state/documents/networks.ts'
import { type Liveness, reachAdvice } from '../liveness.ts'
import { canVote, describeFaultTolerance, votersView, votersWanted } from '../membership/voters.ts'
import { pairAdvice, tieBreakFindings } from './tie-break-findings.ts'

/** What the local peer knows about the voters, besides the cluster state. */
interface VoterView extends Liveness {
  /** Whether a peer reports that it has lost its consensus log. */
  hasLostLog?: (peer: number) => boolean
}

/**
 * Returns the consensus findings as seen from the local peer `self`. `addresses` are its current
 * addresses, if they are known.
 */
export function voterFindings(
  state: ClusterState,
  self: number | null,
  liveness: VoterView,
  addresses?: readonly Address[],
): Finding[] {
  const membership = membershipFinding(state, self, addresses ?? [])
  if (membership) return [membership]
  if (state.rolled_back_leader !== undefined)
    return [rolledBackFinding(peerName(state, state.rolled_back_leader))]
  // This side stopped deliberately. The only open question is which side to recover.
  if (state.rival?.gives_way) return splitFindings(state)
  const moved = addresses ? movedFindings(state, self, addresses) : []
  return [
    ...splitFindings(state),
    // After an address change the other peers are still running. Suggesting a recovery would create
    // a second cluster.
    ...(moved.length > 0 ? moved : leaderFindings(state, self, liveness)),
    ...tieBreakFindings(state),
    ...lostLogFindings(state),
    ...singleVoterFindings(state),
  ]
}

/** Returns the finding of a peer that the cluster refuses, as a clone or because it was removed. */
export function membershipFinding(
  state: ClusterState,
  self: number | null,
  addresses: readonly Address[],
): Finding | undefined {
  if (state.duplicate) return cloneFinding(state, self, addresses)
  return isRemoved(state, self) ? removedFinding(state) : undefined
}

/**
 * Returns the finding that this machine is a clone of a running peer. The advice must not be to
 * remove the peer, because that would remove the original.
 */
function cloneFinding(state: ClusterState, self: number | null, own: readonly Address[]): Finding {
  const { running, refused } = state.duplicate!
  const name = self === null ? 'a peer' : peerName(state, self)
  const here = dataAddresses(own).join(', ') || refused
  return {
    health: 'error',
    code: 'peer_cloned',
    message:
      `this peer at ${here} is a clone of ${name}, which is running at ${running}; it was ` +
      'refused and serves nothing, and the state that it shows is stale',
    next:
      'to make this machine a new peer, stop shoal here, delete its peer directory, and join ' +
      `with a new token; to move ${name} here, stop shoal at ${running} and restart it here`,
  }
}

/**
 * Returns whether this peer was removed from the cluster. Other peers refuse connections from a
 * removed peer, so it may never learn of its removal.
 */
function isRemoved(state: ClusterState, self: number | null): boolean {
  if (state.removed) return true
  if (self === null || state.reachable) return false
  const own = state.peers.find(peer => peer.id === self)
  return own === undefined || own.state === 'out'
}

/**
 * Returns the finding that this peer was removed from the cluster. This finding must not suggest a
 * recovery: the cluster is healthy and would be split.
 */
function removedFinding({ removed }: ClusterState): Finding {
  const confirm = removed ? '' : 'let it reach another peer, which will confirm the removal; '
  return {
    health: 'error',
    code: 'not_a_member',
    message: 'this peer was removed from the cluster; the state that it shows is stale',
    next:
      `${confirm}to reuse this machine: shoal cluster leave here, then shoal cluster join with a ` +
      'new token; otherwise stop shoal here',
  }
}

/** Detects that other peers dial an outdated address. If all peers moved, none can connect. */
function movedFindings(
  state: ClusterState,
  self: number | null,
  addresses: readonly Address[],
): Finding[] {
  const registered = dataAddresses(state.peers.find(peer => peer.id === self)?.addresses ?? [])
  const now = dataAddresses(addresses)
  // One valid address is enough. An only voter needs none to lead.
  const isDialable = registered.length === 0 || registered.some(one => now.includes(one))
  const needsNone = now.length === 0 && state.voters.every(id => id === self)
  if (state.reachable || isDialable || needsNone) return []
  if (now.length === 0) {
    const message = `no voter is reachable, because this server has no network address; other peers expect it at ${registered.join(', ')}`
    const next = 'check its cables, and bring its network up: ip address'
    return [{ health: 'error', code: 'addresses_changed', message, next }]
  }
  return [
    {
      health: 'error',
      code: 'addresses_changed',
      message: `no voter is reachable; this peer's address changed, and other peers still use ${registered.join(', ')}`,
      next:
        'if all peers changed address, set net.seek in shoal.toml on each peer to the new addresses of ' +
        'the others and restart shoal there; the cluster then updates its addresses automatically; ' +
        'if only this peer changed address, start shoal on the others',
    },
  ]
}

function dataAddresses(addresses: readonly Address[]): string[] {
  return addresses.filter(one => one.role === 'data').map(one => one.address)
}

/**
 * The finding that the only voter has lost its consensus log. The other peers cannot help, because
 * they do not vote.
 */
const onlyLogLost: Finding = {
  health: 'error',
  code: 'only_log_lost',
  message:
    'this peer is the only voter, and its consensus log is missing or older than the state on its ' +
    'disks or on other peers; its directory may have been restored from a backup',
  next: 'start all other peers, then run here: shoal cluster recover',
}

/**
 * Returns the findings about a missing or unreachable leader. A voter that is down while there is a
 * leader gets none here: it is reported as a peer that is down.
 */
function leaderFindings(state: ClusterState, self: number | null, liveness: VoterView): Finding[] {
  const { presenceOf, isRunning, elsewhere } = liveness
  if (elsewhere) return [unreachableLeaderFinding(state, elsewhere.leader, elsewhere.voter)]
  if (state.reachable) return []
  if (state.lost_log && state.voters.length === 1) return [onlyLogLost]
  const names = votersView(state, presenceOf).down
  const down = state.peers.filter(peer => names.includes(peer.name))
  const start = down.length > 0 ? reachAdvice(down, isRunning) : 'start the voters'
  const otherwise =
    pairAdvice(state, self) ?? 'if they are permanently lost: shoal cluster recover --help'
  const logless = state.voters.filter(id => isRunning(id) && liveness.hasLostLog?.(id))
  const ofRunning =
    logless.length > state.voters.length / 2
      ? 'too few voters have a log to elect a leader: shoal cluster recover --help'
      : 'all voters are running; if they elect no leader within seconds, check their network: shoal peer links'
  const next = state.voters.every(isRunning)
    ? ofRunning
    : `${start}${chosenNetworkAdvice(state)}; ${otherwise}`
  const lost = logless.map(id => `the consensus log of ${peerName(state, id)} is lost`)
  const silent = names.length > 0 ? [`it does not reach ${names.join(', ')}`] : []
  const causes = [...silent, ...lost].join(', and ')
  const brief = { message: `this peer has no quorum${causes && `, because ${causes}`}`, next }
  const message = [describeFaultTolerance(state, presenceOf), ...lost].join('; ')
  return [{ health: 'error', code: 'no_leader', message, next, brief }]
}

/** Without a fallback, a dead switch silences voters that run, and that the operator can still reach. */
function chosenNetworkAdvice(state: ClusterState): string {
  const { replication, fallback } = networksOf(state)
  if (replication.length === 0 || fallback.length > 0) return ''
  return `; if they are running, repair the network ${replication.join(' or ')}, because peers may use no other`
}

/**
 * Returns the finding that this peer cannot reach the leader, although another voter can. This
 * finding must not suggest a recovery: the cluster is running and would be split.
 */
function unreachableLeaderFinding(state: ClusterState, leader: number, voter: number): Finding {
  const name = peerName(state, leader)
  const witness = voter === leader ? '' : `, although ${peerName(state, voter)} does`
  return {
    health: 'error',
    code: 'leader_unreachable',
    message: `this peer holds no lease from the leader ${name}${witness}; the cluster runs without it`,
    next: `if this persists, repair the network between this peer and ${name}: shoal peer links`,
  }
}

/**
 * Reports a cluster that has split: each of two sides has continued on the assumption that the
 * other was lost.
 */
function splitFindings(state: ClusterState): Finding[] {
  if (!state.rival) return []
  const other = peerName(state, state.rival.peer)
  const hasContinued = state.other_only_voter === state.rival.peer
  const cause = hasContinued ? 'a voter has continued alone' : 'the cluster was recovered'
  const stopped = state.rival.gives_way
    ? 'this side is the earlier one and has stopped'
    : `${other} has stopped`
  return [
    {
      health: 'error',
      ...(hasContinued ? { code: 'continued_twice' } : { code: 'recovered_twice' }),
      message: `${cause} twice, independently here and on ${other}; ${stopped}`,
      next:
        'choose the side whose data you want to keep, and run shoal cluster recover there; the ' +
        'other side then follows it, and its disks stay closed until you wipe them',
    },
  ]
}

/** Returns the finding that this peer has left a cluster in which most voters were restored. */
function rolledBackFinding(leader: string): Finding {
  return {
    health: 'error',
    code: 'voters_rolled_back',
    message: `the leader ${leader} lacks changes that this peer has, because most voters were restored from snapshots; this peer has stopped`,
    next:
      "to keep this peer's data, stop shoal on the other side, and run shoal cluster recover here; " +
      'otherwise stop shoal here; then replace the stopped peers, and wipe their disks',
  }
}

function lostLogFindings(state: ClusterState): Finding[] {
  return state.never_vote
    .filter(id => !hasMissingDisks(state, id))
    .map(id => ({
      health: 'warn' as const,
      code: 'voter_lost_log',
      message: `${peerName(state, id)} lost its consensus log: it still serves I/O, but cannot vote until it has rebuilt the log`,
      next: isOnlyOpened(state)
        ? levelAdvice
        : `it does that by itself; if this persists, check that ${peerName(state, id)} runs, and its system disk`,
    }))
}

/** Points out a single voter. With two peers and no tie-breaker this is expected, so the health stays `ok`. */
function singleVoterFindings(state: ClusterState): Finding[] {
  const eligible = state.peers.filter(peer => canVote(state, peer))
  const hasOthers = state.peers.filter(peer => peer.state !== 'out').length > 1
  if (!state.reachable || state.voters.length > 1 || !hasOthers) return []
  const up = eligible.filter(peer => peer.state !== 'down')
  // This lasts a second or two after peers join. Stopping the voter then would block the cluster.
  if (votersWanted(up.length) > 1) {
    return [
      {
        health: 'warn',
        code: 'single_voter',
        message: describeFaultTolerance(state),
        next: 'wait for the new voters before stopping a peer; this usually takes seconds',
      },
    ]
  }
  if (eligible.length > 2) return []
  if (state.tie_break && eligible.length === 2) {
    const other = eligible.find(peer => !state.voters.includes(peer.id))?.name ?? 'the other peer'
    const next = `${other} becomes a voter once it is up and its replicas are in sync; do not stop this voter before`
    return [{ health: 'warn', code: 'single_voter', message: describeFaultTolerance(state), next }]
  }
  return [
    {
      health: 'ok',
      code: 'single_voter',
      message: describeFaultTolerance(state),
      next: 'add another peer, with disks or as a witness (shoal cluster join --witness), or a tie-breaker: shoal cluster tie-breaker --help',
    },
  ]
}
