// Who has been away for too long: their disks are given up, and their data is made anew elsewhere.
// Disks that come back are taken back, whether or not something took their place meanwhile.
import { maxReplicasWithout } from '../../cluster/planning/placement-input.ts'
import type { Command } from '../../data/command.ts'
import { downDisks } from '../../data/presence.ts'
import { type ClusterState, width } from '../../data/state.ts'

/** How long each has been away, as counted here; and the wall clock, for what people announced. */
export interface AbsenceTimes {
  ofPeer: (peer: number) => number
  ofDisk: (disk: number) => number
  nowMs: number
}

export function planAbsences(state: ClusterState, times: AbsenceTimes): Command[] {
  const back = disksBack(state)
  if (back.length > 0) return [{ type: 'take_back_disks', disks: back }]
  const gone = disksGone(state, times).filter(disk => !state.given_up.includes(disk))
  const helpful = ofHelp(state, gone)
  return helpful.length === 0 ? [] : [{ type: 'give_up_disks', disks: helpful }]
}

/**
 * Where nothing else could hold the data, giving up a copy would help nobody. ONE PLACE IS ENOUGH: of
 * two that are gone, one may be made anew, and writes go on.
 */
function ofHelp(state: ClusterState, gone: number[]): number[] {
  if (gone.length === 0) return gone
  const all = new Set(gone)
  // Who went only now takes nobody's place, and may come back.
  const away = new Set([...gone, ...downDisks(state)])
  const placesOf = maxReplicasWithout(state, away)
  const staying = new Set(
    state.disks.filter(({ id, state }) => state !== 'out' && !away.has(id)).map(({ id }) => id),
  )
  const movable = new Set<number>()
  const stuck = new Set<number>()
  for (const policy of state.policies) {
    const touched = policy.pgs.filter(pg => pg.members.some(disk => all.has(disk)))
    if (touched.length === 0) continue
    const places = placesOf(policy)
    for (const { members } of touched) {
      const resting = members.filter(disk => all.has(disk))
      const left = members.filter(disk => staying.has(disk)).length
      // It was about to come back to a group that has its copies elsewhere.
      if (left >= width(policy)) continue
      const found = left < places ? movable : stuck
      for (const disk of resting) found.add(disk)
    }
  }
  return gone.filter(disk => movable.has(disk) || !stuck.has(disk))
}

/** Grows when an absence gets too long: time alone is no event. */
export function countOverdueDisks(state: ClusterState, times: AbsenceTimes): number {
  return disksGone(state, times).length
}

function disksGone(state: ClusterState, times: AbsenceTimes): number[] {
  const limitMs = state.settings.rebuild_after_ms
  const peers = new Set(
    state.peers_down.filter(one => times.ofPeer(one.peer) >= limitMs).map(one => one.peer),
  )
  const alone = new Set(
    state.disks_down.filter(one => times.ofDisk(one.disk) >= limitMs).map(one => one.disk),
  )
  return (
    state.disks
      // Nearly always nobody: the rest is asked of few.
      .filter(disk => peers.has(disk.peer) || alone.has(disk.id))
      .filter(disk => disk.state === 'in' || disk.state === 'down')
      // It may have the only newest copy: people decide.
      .filter(disk => !state.missing?.includes(disk.id))
      // A host that is worked on may come up before its disks do.
      .filter(disk => !isPlanned(state, disk.peer, times.nowMs))
      .filter(disk => peers.has(disk.peer) || (alone.has(disk.id) && isIn(state, disk.peer)))
      .map(disk => disk.id)
  )
}

function disksBack(state: ClusterState): number[] {
  const stillDown = new Set(state.disks_down.map(one => one.disk))
  return state.disks
    .filter(disk => state.given_up.includes(disk.id) && !stillDown.has(disk.id))
    .filter(disk => isIn(state, disk.peer))
    .map(disk => disk.id)
}

function isPlanned(state: ClusterState, peerId: number, nowMs: number): boolean {
  const peer = state.peers.find(one => one.id === peerId)
  return peer !== undefined && peer.maintenance_until_ms > nowMs
}

function isIn(state: ClusterState, peerId: number): boolean {
  return state.peers.find(one => one.id === peerId)?.state === 'in'
}

interface Seen {
  /** As the state tells it: another number is another absence. */
  sinceMs: number
  /** On the monotonic clock. */
  firstMs: number
}

export class AbsenceTracker {
  #peers: ReadonlyMap<number, Seen> = new Map()
  #disks: ReadonlyMap<number, Seen> = new Map()

  /** Call with every state while leading. `nowMs`: wall clock. */
  update(state: ClusterState, monotonicMs: number, nowMs: number): AbsenceTimes {
    const peers = state.peers_down.map(({ peer, since_ms }): [number, number] => [peer, since_ms])
    const disks = state.disks_down.map(({ disk, since_ms }): [number, number] => [disk, since_ms])
    this.#peers = seenAgain(this.#peers, peers, monotonicMs)
    this.#disks = seenAgain(this.#disks, disks, monotonicMs)
    return {
      ofPeer: peer => awayMs(this.#peers.get(peer), monotonicMs),
      ofDisk: disk => awayMs(this.#disks.get(disk), monotonicMs),
      nowMs,
    }
  }

  /** This peer does not lead: what happens meanwhile is not seen. */
  forget(): void {
    this.#peers = new Map()
    this.#disks = new Map()
  }
}

function seenAgain(
  before: ReadonlyMap<number, Seen>,
  away: readonly [number, number][],
  monotonicMs: number,
): ReadonlyMap<number, Seen> {
  return new Map(
    away.map(([id, sinceMs]) => {
      const known = before.get(id)
      return [id, known?.sinceMs === sinceMs ? known : { sinceMs, firstMs: monotonicMs }]
    }),
  )
}

function awayMs(seen: Seen | undefined, monotonicMs: number): number {
  return seen === undefined ? 0 : monotonicMs - seen.firstMs
}
