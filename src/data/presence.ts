// Which disks are there: the cluster state does not say it of all, so what is heard of peers counts, too.
import type { ClusterState, DiskRecord, PeerRecord, Standing } from './state.ts'

/** What is heard of others besides the cluster state. A guess: the leader refuses a wrong one. */
export interface Seen {
  /** Who is asked: it is there, also in the moment before the cluster decides that it is back. */
  self?: number | null
  isPeerAway: (peer: number) => boolean
  /** As the data process that holds the disk calls it; undefined where nobody told. */
  storeState: (disk: number) => string | undefined
}

export const nothingSeen: Seen = { isPeerAway: () => false, storeState: () => undefined }

/** For who wants to take away what nobody else has as new. */
export const lastCopyAdvice =
  'bring the other copies back first: shoal status says how; if this one is gone for good, ' +
  'shoal volume recover VOLUME says what older copies have'

const brokenStates: readonly (string | undefined)[] = ['failed', 'fenced']
/** One that waits for others is tried again and again. */
const closedStates: readonly (string | undefined)[] = [...brokenStates, 'opening']
/** Its peer holds it back: it is not to be filled, nor counted on. */
const heldStates: readonly (string | undefined)[] = [...brokenStates, 'stalled', 'slow']

function isBroken(seen: Seen, disk: number): boolean {
  return brokenStates.includes(seen.storeState(disk))
}

/** Disks that are down, or whose peer is; `self` never is. */
export function disksAway(state: ClusterState, self: number | null = null): Set<number> {
  const isDown = (peer: PeerRecord) => peer.state === 'down' && peer.id !== self
  const downPeers = new Set(state.peers.filter(isDown).map(one => one.id))
  const isAway = (disk: DiskRecord) => disk.state === 'down' || downPeers.has(disk.peer)
  return new Set(state.disks.filter(isAway).map(disk => disk.id))
}

/**
 * Disks that are really away. What drains, and what was put out, SERVES ON until its successors are in
 * sync, and may have the newest copy; as long as it is so, its state does not tell that it went away.
 */
export function goneDisks(state: ClusterState, seen: Seen): ReadonlySet<number> {
  const away = disksAway(state, seen.self)
  const told = new Set(state.disks_down.map(one => one.disk))
  const silent = new Set(
    state.peers
      .filter(({ id, state }) => isLeft(state) && seen.isPeerAway(id))
      .map(peer => peer.id),
  )
  const isGone = (disk: DiskRecord) =>
    away.has(disk.id) ||
    silent.has(disk.peer) ||
    (isLeft(disk.state) && heldStates.includes(seen.storeState(disk.id))) ||
    (state.given_up.includes(disk.id) && told.has(disk.id))
  return new Set(state.disks.filter(isGone).map(disk => disk.id))
}

/** Disks whose stores do not serve, as far as anybody told. */
export function closedDisks(state: ClusterState, seen: Seen): ReadonlySet<number> {
  const closed = state.disks.filter(disk => closedStates.includes(seen.storeState(disk.id)))
  return new Set(closed.map(disk => disk.id))
}

/**
 * Whose copies can be had without these disks. If they are gone, or closed themselves, a store that waits for
 * them goes on once they are given up.
 */
export function disksLeftBy(
  disks: Iterable<number>,
  state: ClusterState,
  seen: Seen,
): ReadonlySet<number> {
  const gone = goneDisks(state, seen)
  const isLost = [...disks].every(id => gone.has(id) || isBroken(seen, id))
  return disksThere(state, isLost ? { ...seen, storeState: () => undefined } : seen)
}

/**
 * Disks whose copies can be had now: whoever was heard to be away does not count, either, NOR A STORE THAT IS
 * CLOSED: it may be so because it lost writes, and waits for those who have them.
 */
export function disksThere(state: ClusterState, seen: Seen): ReadonlySet<number> {
  const [gone, closed] = [goneDisks(state, seen), closedDisks(state, seen)]
  const isThere = ({ id, peer }: DiskRecord) =>
    !gone.has(id) && !closed.has(id) && !seen.isPeerAway(peer)
  return new Set(state.disks.filter(isThere).map(disk => disk.id))
}

export function isLeft(state: Standing): boolean {
  return state === 'draining' || state === 'out'
}
