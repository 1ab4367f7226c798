// What `status` says of those who decide.
import type { Address } from '../../data/protocol.ts'
import { type ClusterState, hasMissingDisks, peerName } from '../../data/state.ts'
import { canVote, safety, votersView, votersWanted } from '../membership/voters.ts'
import type { PresenceOf } from '../views.ts'
import type { Finding } from './status.ts'

export function voterFindings(
  state: ClusterState,
  self: number | null,
  presenceOf: PresenceOf,
  addresses: readonly Address[] = [],
): Finding[] {
  if (isCutOff(state, self)) return [cutOff(state)]
  // It follows nobody, and on purpose: whom to recover is the one question.
  if (state.rival?.gives_way) return rivalFindings(state)
  const moved = movedFindings(state, self, addresses)
  return [
    ...rivalFindings(state),
    // THE OTHERS ARE NOT GONE: to recover because of it would make a second cluster.
    ...(moved.length > 0 ? moved : leaderFindings(state, presenceOf)),
    ...logFindings(state),
    ...forgottenFindings(state),
    ...aloneFindings(state),
  ]
}

/** The others do not talk to a peer that was removed: it may have learnt so, or never will. */
function isCutOff(state: ClusterState, self: number | null): boolean {
  if (state.removed) return true
  if (self === null || state.reachable) return false
  const own = state.peers.find(peer => peer.id === self)
  return own === undefined || own.state === 'out'
}

/** NO WORD OF RECOVERING HERE: the cluster is well, and would be split. */
function cutOff({ removed }: ClusterState): Finding {
  const unheard = removed ? '' : 'let it reach another peer, which tells it that it is out; '
  return {
    health: 'error',
    code: 'not_a_member',
    message: 'this peer is no member of the cluster: it was removed; what it shows is old',
    next:
      `${unheard}to use the machine again: shoal cluster leave here, then shoal cluster join with a ` +
      'new token; else stop it',
  }
}

/** Others look for this peer in vain where it was, and it for them, if all have moved. */
function movedFindings(
  state: ClusterState,
  self: number | null,
  addresses: readonly Address[],
): Finding[] {
  const told = dataOf(state.peers.find(peer => peer.id === self)?.addresses ?? [])
  const now = dataOf(addresses)
  // One address that is still right is enough; and a host without a network is nowhere.
  const isFound = told.length === 0 || now.length === 0 || told.some(one => now.includes(one))
  if (state.reachable || isFound) return []
  return [
    {
      health: 'error',
      code: 'addresses_changed',
      message: `nobody who decides can be reached, and this peer is no more at ${told.join(', ')}, where others look for it`,
      next:
        'if all have moved, set net.seek in shoal.toml of each peer to the new addresses of the ' +
        'others, and restart shoal there: the cluster learns the new ones by itself then; if only ' +
        'this one has, start shoal on the others',
    },
  ]
}

function dataOf(addresses: readonly Address[]): string[] {
  return addresses.filter(one => one.role === 'data').map(one => one.address)
}

/** Others cannot help: they have no vote. */
const aloneWithoutLog: Finding = {
  health: 'error',
  code: 'only_log_lost',
  message:
    'this peer alone decides, and its consensus log is lost, or an older copy than what its disks or ' +
    'other peers know: was its directory put back from a backup?',
  next:
    'shoal cluster recover, on the peer that knows most: compare the map epochs that shoal cluster ' +
    'show gives',
}

function leaderFindings(state: ClusterState, presenceOf: PresenceOf): Finding[] {
  const { down } = votersView(state, presenceOf)
  if (!state.reachable && state.lost_log && state.voters.length === 1) return [aloneWithoutLog]
  if (!state.reachable) {
    return [
      {
        health: 'error',
        code: 'no_leader',
        message: safety(state, presenceOf),
        next:
          `start ${down.length > 0 ? `shoal on ${down.join(', ')}` : 'the peers that vote'}; ` +
          'if they are gone for good: shoal cluster recover --help',
      },
    ]
  }
  if (down.length === 0) return []
  return [
    {
      health: 'warn',
      code: 'voter_down',
      message: safety(state),
      next: `start shoal on ${down.join(', ')}; a voter that stays away is replaced if there is a peer to do it`,
    },
  ]
}

/** Recovered here and there, each time by somebody who took the other side for lost. */
function rivalFindings(state: ClusterState): Finding[] {
  if (!state.rival) return []
  const other = peerName(state, state.rival.peer)
  const stopped = state.rival.gives_way
    ? 'this side, the earlier one, has stopped'
    : `${other} has stopped`
  return [
    {
      health: 'error',
      code: 'recovered_twice',
      message: `the cluster was recovered twice, here and by ${other}, apart from each other; ${stopped}`,
      next:
        'choose the side whose data shall count, and run shoal cluster recover there once more: the ' +
        'other one follows it, and loses what was written there since',
    },
  ]
}

/** Only the peer itself says so as long as it lasts; the others have the event. */
function logFindings(state: ClusterState): Finding[] {
  if (!state.log_fault) return []
  return [
    {
      health: 'error',
      code: 'consensus_log',
      message: `this peer does not vote: ${state.log_fault}`,
      next:
        "make room on the disk with this peer's directory, or repair it: the peer votes again by " +
        'itself within seconds',
    },
  ]
}

function forgottenFindings(state: ClusterState): Finding[] {
  return state.never_vote
    .filter(id => !hasMissingDisks(state, id))
    .map(id => ({
      health: 'warn' as const,
      code: 'voter_lost_log',
      message: `${peerName(state, id)} lost its consensus log: it serves, but never votes again`,
      next:
        `to have it vote: shoal peer remove ${peerName(state, id)}, then, there: ` +
        'shoal cluster leave, and shoal cluster join',
    }))
}

/** Two peers cannot both be needed and dispensable: that is no fault, but should be known. */
function aloneFindings(state: ClusterState): Finding[] {
  const able = state.peers.filter(peer => canVote(state, peer))
  const hasOthers = state.peers.filter(peer => peer.state !== 'out').length > 1
  if (!state.reachable || state.voters.length > 1 || !hasOthers) return []
  const here = able.filter(peer => peer.state !== 'down')
  // It lasts for a second or two after they joined. Who takes a peer away then stops everything.
  if (votersWanted(here.length) > 1) {
    return [
      {
        health: 'warn',
        code: 'single_voter',
        message: safety(state),
        next: 'wait for that before a peer is stopped: seconds, as a rule',
      },
    ]
  }
  if (able.length > 2) return []
  return [
    {
      health: 'ok',
      code: 'single_voter',
      message: safety(state),
      next: 'let a third peer join, with disks or as a witness: shoal cluster join --witness',
    },
  ]
}
