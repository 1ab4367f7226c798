// Decides which peers are running, once for the whole status. The cluster state, gossip and the probes
// of the data processes can disagree, above all while there is no leader to update the state. The
// headline, the counts and the findings all derive from this one view, so they cannot.
import type { PathReport, VoterAnswer } from '../../data/protocol.ts'
import type { ClusterState, PeerRecord } from '../../data/state.ts'
import { isReplaced } from './membership/replaced-peers.ts'
import type { PresenceOf } from './views.ts'

/** What the local peer knows about the others, besides the cluster state. */
export interface Sightings {
  /** ID of the local peer. */
  self: number | null
  /** The presence of each peer according to gossip. */
  presenceOf: PresenceOf
  /** The paths of the local peer, and possibly those of others. */
  paths?: readonly PathReport[]
  /** The answers of the other voters, while the local peer reaches no leader. */
  voterAnswers?: readonly VoterAnswer[]
}

/**
 * Which peers are running and reachable, combined from the cluster state and this peer's own
 * observations.
 */
export interface Liveness {
  /** Whether the local peer can reach a peer. */
  presenceOf: PresenceOf
  /** Whether a peer is known to run, whatever the cluster state says. Starting it is then no remedy. */
  isRunning: (peer: number) => boolean
  /** A leader that the local peer cannot reach, and a voter that can. */
  elsewhere?: { leader: number; voter: number } | undefined
}

/**
 * The greatest age at which the answer to a probe counts. An older one may predate the failure of
 * its peer.
 */
const answerAgeMsMax = 3_000

/**
 * Combines the cluster state with this peer's own observations to tell which peers are running and
 * reachable.
 */
export function livenessOf(state: ClusterState, sightings: Sightings): Liveness {
  const { self, paths = [], voterAnswers = [] } = sightings
  const pathsTo = Map.groupBy(paths, path => path.to)
  const [elsewhere] = voterAnswers.flatMap(({ voter, leader }) =>
    leader === null || state.reachable ? [] : [{ voter, leader }],
  )
  const isIn = new Set(state.peers.filter(peer => peer.state === 'in').map(peer => peer.id))
  const presenceOf: PresenceOf = peer => {
    const gossip = sightings.presenceOf(peer)
    const own = pathsTo.get(peer)?.filter(path => path.from === self) ?? []
    const answering = own.filter(path => path.answered_ago_ms !== null)
    // Gossip is not relayed.
    if (answering.length > 0 && answering.every(path => path.relay !== null)) return 'up'
    if (own.length === 0) return gossip
    // Gossip needs a minute to be sure. The state records no failure of a draining peer, and the last
    // report of one that is down must not outlive it by that long.
    if (gossip === 'suspect' && answering.length === 0 && !isIn.has(peer)) return 'down'
    if (state.reachable) return gossip
    // Without a leader the probes decide, because I/O takes the same paths.
    return answering.length > 0 ? 'up' : 'down'
  }
  const isFresh = ({ answered_ago_ms: ms }: PathReport) => ms !== null && ms <= answerAgeMsMax
  const isRunning = (peer: number) =>
    peer === self ||
    peer === elsewhere?.leader ||
    voterAnswers.some(answer => answer.voter === peer) ||
    (pathsTo.get(peer)?.some(isFresh) ?? false)
  return { presenceOf, isRunning, elsewhere }
}

/**
 * Returns the state with the peers as they are now. Without a leader, the return of a peer cannot be
 * recorded, so a peer that is marked down may be running.
 */
export function withReturnedPeers(state: ClusterState, { isRunning }: Liveness): ClusterState {
  if (state.reachable) return state
  const peers = state.peers.map(peer =>
    peer.state === 'down' && isRunning(peer.id) ? { ...peer, state: 'in' as const } : peer,
  )
  return { ...state, peers }
}

/** Returns the state with the draining peers that have failed as down, which the cluster never records. */
export function withDeadDrainers(state: ClusterState, view: Liveness): ClusterState {
  const isDead = ({ id, state }: PeerRecord) =>
    state === 'draining' && view.presenceOf(id) === 'down' && !view.isRunning(id)
  if (!state.peers.some(isDead)) return state
  const peers = state.peers.map(peer => (isDead(peer) ? { ...peer, state: 'down' as const } : peer))
  return { ...state, peers }
}

/** Returns the step that makes the peers reachable: starting or replacing them, or repairing the network. */
export function reachAdvice(
  peers: readonly { id: number; name: string }[],
  isRunning: Liveness['isRunning'],
): string {
  const names = (list: typeof peers) =>
    list
      .map(peer => peer.name)
      .sort()
      .join(', ')
  const stopped = peers.filter(peer => !isRunning(peer.id))
  const startable = stopped.filter(peer => !isReplaced(peer.name))
  if (startable.length > 0) return `start shoal on ${names(startable)}`
  if (stopped.length > 0)
    return `add the disks of ${names(stopped)} with shoal disk add PATH --existing, and then remove it`
  return `repair the network to ${names(peers)}: shoal peer links`
}

/** Whether a peer is absent. Without a leader, no peer is marked down, so its presence decides. */
export function isAbsent(state: ClusterState, peer: PeerRecord, { presenceOf }: Liveness): boolean {
  return peer.state === 'down' || (!state.reachable && presenceOf(peer.id) === 'down')
}
