// Gives up the disks that have been down for longer than `rebuild_after_ms`, so that their replicas
// are rebuilt elsewhere. A disk that returns is taken back, whether or not it has been replaced in
// the meantime. `ReconcileLoop` owns the tracker, and `decide` calls the planning function.

import type { Command } from '../../data/command.ts'
import type { ClusterState } from '../../data/state.ts'
import { worthGivingUp } from '../../services/cluster/planning/worth-giving-up.ts'

/**
 * How long each peer and disk has been down in ms, by ID. `nowMs` is cluster time, for
 * comparison with maintenance windows.
 */
export interface AbsenceTimes {
  ofPeer: (peer: number) => number
  ofDisk: (disk: number) => number
  nowMs: number
}

/**
 * Returns a command that puts disks which have returned back into service or, if there are none,
 * marks those out that have been down for too long.
 */
export function planAbsences(state: ClusterState, times: AbsenceTimes): Command[] {
  const back = returnedDisks(state)
  if (back.length > 0) return [{ type: 'take_back_disks', disks: back }]
  const gone = overdueDisks(state, times).filter(disk => !state.given_up.includes(disk))
  const worthwhile = worthGivingUp(state, gone)
  return worthwhile.length === 0 ? [] : [{ type: 'give_up_disks', disks: worthwhile }]
}

/**
 * Counts the disks that have been down for too long. The loop compares this between passes, because
 * the passage of time produces no event.
 */
export function countOverdueDisks(state: ClusterState, times: AbsenceTimes): number {
  return overdueDisks(state, times).length
}

function overdueDisks(state: ClusterState, times: AbsenceTimes): number[] {
  const limitMs = state.settings.rebuild_after_ms
  const peers = new Set(
    state.peers_down.filter(one => times.ofPeer(one.peer) >= limitMs).map(one => one.peer),
  )
  const disks = new Set(
    state.disks_down.filter(one => times.ofDisk(one.disk) >= limitMs).map(one => one.disk),
  )
  return (
    state.disks
      // This is almost always empty, which keeps the following filters cheap.
      .filter(disk => peers.has(disk.peer) || disks.has(disk.id))
      .filter(disk => disk.state === 'in' || disk.state === 'down')
      // A disk that is missing after a restore may hold the only current replica, so the operator
      // must decide.
      .filter(disk => !state.missing.includes(disk.id))
      // A host under maintenance may come up before its disks do.
      .filter(disk => !isInMaintenance(state, disk.peer, times.nowMs))
      .filter(disk => peers.has(disk.peer) || (disks.has(disk.id) && isIn(state, disk.peer)))
      .map(disk => disk.id)
  )
}

function returnedDisks(state: ClusterState): number[] {
  const stillDown = new Set(state.disks_down.map(one => one.disk))
  return state.disks
    .filter(disk => state.given_up.includes(disk.id) && !stillDown.has(disk.id))
    .filter(disk => isIn(state, disk.peer))
    .map(disk => disk.id)
}

function isInMaintenance(state: ClusterState, peerId: number, nowMs: number): boolean {
  const peer = state.peers.find(one => one.id === peerId)
  return peer !== undefined && peer.maintenance_until_ms > nowMs
}

function isIn(state: ClusterState, peerId: number): boolean {
  return state.peers.find(one => one.id === peerId)?.state === 'in'
}

interface ObservedAbsence {
  /** The start time in the cluster state. It only identifies the absence. */
  sinceMs: number
  /** For how long this process has observed the absence. */
  lastedMs: number
}

/**
 * Measures how long peers and disks have been down, on the local monotonic clock.
 *
 * Timestamps in the cluster state are unsuitable: the cluster time may be stepped, and it includes
 * outages of the whole cluster. Every peer counts, so that a new leader continues the wait. Only a
 * restarted control process counts from zero, so it may give up a disk late, but never early.
 */
export class AbsenceTracker {
  #peers: ReadonlyMap<number, ObservedAbsence> = new Map()
  #disks: ReadonlyMap<number, ObservedAbsence> = new Map()
  /** The time of the last update, unless it found no leader. */
  #updatedMs: number | undefined

  /**
   * Returns since when each peer and disk that is down has been absent. Call this with every state.
   * Time without a leader does not count, because no return could be recorded. `nowMs` is cluster time.
   */
  update(state: ClusterState, monotonicMs: number, nowMs: number): AbsenceTimes {
    const passedMs = state.reachable ? monotonicMs - (this.#updatedMs ?? monotonicMs) : 0
    this.#updatedMs = state.reachable ? monotonicMs : undefined
    const peers = state.peers_down.map(({ peer, since_ms }): [number, number] => [peer, since_ms])
    const disks = state.disks_down.map(({ disk, since_ms }): [number, number] => [disk, since_ms])
    this.#peers = carryOver(this.#peers, peers, passedMs)
    this.#disks = carryOver(this.#disks, disks, passedMs)
    return {
      ofPeer: peer => this.#peers.get(peer)?.lastedMs ?? 0,
      ofDisk: disk => this.#disks.get(disk)?.lastedMs ?? 0,
      nowMs,
    }
  }
}

function carryOver(
  before: ReadonlyMap<number, ObservedAbsence>,
  away: readonly [number, number][],
  passedMs: number,
): ReadonlyMap<number, ObservedAbsence> {
  return new Map(
    away.map(([id, sinceMs]) => {
      const known = before.get(id)
      return [id, { sinceMs, lastedMs: known?.sinceMs === sinceMs ? known.lastedMs + passedMs : 0 }]
    }),
  )
}
