// Determines which disks are available. The cluster state does not record the liveness of disks and
// peers that are draining or out, so these functions combine it with what gossip and the data
// processes report.
import type { ClusterState, DiskRecord, MemberState, PeerRecord } from './state.ts'

/**
 * Liveness information from outside the cluster state. It is only a hint: the leader rejects a
 * command that rests on a wrong one.
 */
export interface Observations {
  /** The local peer. It counts as up even before the cluster has recorded its return. */
  self?: number | null
  /** Whether the peer appears to be unreachable. */
  isPeerUnreachable: (peer: number) => boolean
  /** Whether the peer reports that it cannot write to its system disk. */
  hasFailedSystemDisk?: (peer: number) => boolean
  /** The store's state as its data process reports it, or undefined if there is no report. */
  storeState: (disk: number) => string | undefined
  /** Whether the store reports that it has not verified its replicas since its start. */
  isUnverified?: (disk: number) => boolean
}

/** Observations that add nothing to the cluster state. */
export const noObservations: Observations = {
  isPeerUnreachable: () => false,
  storeState: () => undefined,
}

/** The next step for an operator who tries to remove the last in-sync replica of a PG. */
export const lastReplicaAdvice =
  'bring the other replicas back first (see shoal status); if the drive is intact, add it on any ' +
  'peer: shoal disk add PATH --existing; if this one is permanently lost, ' +
  'shoal policy recover POLICY shows what can be saved, and gives up the rest'

const brokenStates: readonly (string | undefined)[] = ['failed', 'fenced']
/**
 * States of a store that serves no I/O, or only reads. A store that waits for other disks stays
 * `opening`.
 */
const closedStates: readonly (string | undefined)[] = [...brokenStates, 'opening', 'no_space']
/**
 * States in which the owning peer keeps a store out of service: it is neither filled nor relied on.
 */
const outOfServiceStates: readonly (string | undefined)[] = [...brokenStates, 'stalled', 'slow']

/** Returns whether the owning peer keeps a store in this state out of service. */
export function isOutOfService(storeState: string | undefined): boolean {
  return outOfServiceStates.includes(storeState) || storeState === 'unfit'
}

function isBroken(observed: Observations, disk: number): boolean {
  return brokenStates.includes(observed.storeState(disk))
}

/**
 * Returns the disks that are recorded as down or whose peer is. The peer `self` never counts as
 * down.
 */
export function downDisks(state: ClusterState, self: number | null = null): Set<number> {
  const isDown = (peer: PeerRecord) => peer.state === 'down' && peer.id !== self
  const downPeers = new Set(state.peers.filter(isDown).map(one => one.id))
  const isDiskDown = (disk: DiskRecord) => disk.state === 'down' || downPeers.has(disk.peer)
  return new Set(state.disks.filter(isDiskDown).map(disk => disk.id))
}

/** Returns whether the leader has excluded `peer` because of its links. It still holds a lease. */
export function isExcluded(state: ClusterState, peer: number): boolean {
  return state.faults.exclusions.some(one => one.peer === peer)
}

/**
 * Returns the disks of the peers that the leader has excluded because of their links. They may join only
 * PGs that cannot be written without them.
 */
export function excludedDisks(state: ClusterState): Set<number> {
  const peers = new Set(state.faults.exclusions.map(one => one.peer))
  return new Set(state.disks.filter(disk => peers.has(disk.peer)).map(disk => disk.id))
}

/**
 * Returns the disks that are actually absent. A disk that is draining or out keeps serving until
 * its replacements are in sync and may hold the newest replica. Its recorded state does not change
 * when it fails, so the observations decide for such disks.
 */
export function absentDisks(state: ClusterState, observed: Observations): ReadonlySet<number> {
  const down = downDisks(state, observed.self)
  const reportedDown = new Set(state.disks_down.map(one => one.disk))
  const unreachablePeers = new Set(
    state.peers
      .filter(({ id, state }) => isDrainingOrOut(state) && observed.isPeerUnreachable(id))
      .map(peer => peer.id),
  )
  const isAbsent = (disk: DiskRecord) =>
    down.has(disk.id) ||
    unreachablePeers.has(disk.peer) ||
    (isDrainingOrOut(disk.state) && outOfServiceStates.includes(observed.storeState(disk.id))) ||
    (state.given_up.includes(disk.id) && reportedDown.has(disk.id))
  return new Set(state.disks.filter(isAbsent).map(disk => disk.id))
}

/** Returns the disks of the unreachable peers, while there is no leader to record those peers as down. */
export function unrecordedAbsences(state: ClusterState, observed: Observations): number[] {
  if (state.reachable) return []
  const isAway = ({ peer }: DiskRecord) =>
    peer !== observed.self && observed.isPeerUnreachable(peer)
  return state.disks.filter(isAway).map(disk => disk.id)
}

/** Returns the disks whose stores are reported not to serve I/O. */
export function closedDisks(state: ClusterState, observed: Observations): ReadonlySet<number> {
  const closed = state.disks.filter(disk => closedStates.includes(observed.storeState(disk.id)))
  return new Set(closed.map(disk => disk.id))
}

/**
 * Returns the disks that count as available when the removal of `disks` is evaluated. If all of
 * `disks` are absent or broken, closed stores count too: a store that waits for those disks opens
 * once they are removed.
 */
export function availableDisksWithout(
  disks: Iterable<number>,
  state: ClusterState,
  observed: Observations,
): ReadonlySet<number> {
  const absent = absentDisks(state, observed)
  const isLost = [...disks].every(id => absent.has(id) || isBroken(observed, id))
  return availableDisks(state, isLost ? { ...observed, storeState: () => undefined } : observed)
}

/**
 * Returns the disks whose replicas can be read now. Disks on unreachable peers are excluded. So are
 * closed stores, because a store may be closed after losing writes, waiting for the replicas that
 * have them.
 */
export function availableDisks(state: ClusterState, observed: Observations): ReadonlySet<number> {
  const absent = absentDisks(state, observed)
  const closed = closedDisks(state, observed)
  const isAvailable = ({ id, peer }: DiskRecord) =>
    !absent.has(id) && !closed.has(id) && !observed.isPeerUnreachable(peer)
  return new Set(state.disks.filter(isAvailable).map(disk => disk.id))
}

/** Whether data is being moved off a disk or peer in this state, or already has been. */
export function isDrainingOrOut(state: MemberState): boolean {
  return state === 'draining' || state === 'out'
}
