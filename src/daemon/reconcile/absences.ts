// Gives up the disks that have been down for longer than `rebuild_after_ms`, so that their replicas
// are rebuilt elsewhere. A disk that returns is taken back, whether or not it has been replaced in
// the meantime. `ReconcileLoop` owns the tracker, and `decide` calls the planning function.

import type { Command } from '../../data/command.ts'
import { Collection, writeCommands, writesPerCommandMax } from '../../data/documents.ts'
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
  /** For how long the absence has been observed. */
  lastedMs: number
}

/** The durations that a leader has last recorded, by `peer-ID` or `disk-ID`. */
const recordedAbsences = new Collection<ObservedAbsence>('absence')
/** The share of `rebuild_after_ms` after which a duration is recorded again. */
const recordedShare = 0.1
/** A short absence, such as that of a reboot, is not worth a record. */
const recordGapMsMin = 60_000

/**
 * Measures how long peers and disks have been down, on the local monotonic clock.
 *
 * Timestamps in the cluster state are unsuitable: the cluster time may be stepped, and it includes
 * outages of the whole cluster. Every peer counts, so that a new leader continues the wait. A restarted
 * control process continues from the leader's last record, so it may give up a disk late, but never early.
 */
export class AbsenceTracker {
  #absences: ReadonlyMap<string, ObservedAbsence> = new Map()
  /** The time of the last update, unless it found no leader. */
  #updatedMs: number | undefined

  /**
   * Returns since when each peer and disk that is down has been absent. Call this with every state.
   * Time without a leader does not count, because no return could be recorded. `nowMs` is cluster time.
   */
  update(state: ClusterState, monotonicMs: number, nowMs: number): AbsenceTimes {
    const passedMs = state.reachable ? monotonicMs - (this.#updatedMs ?? monotonicMs) : 0
    this.#updatedMs = state.reachable ? monotonicMs : undefined
    const away = [
      ...state.peers_down.map(one => ({ key: `peer-${one.peer}`, sinceMs: one.since_ms })),
      ...state.disks_down.map(one => ({ key: `disk-${one.disk}`, sinceMs: one.since_ms })),
    ]
    const absences = new Map(
      away.map(({ key, sinceMs }) => {
        const own = this.#absences.get(key)
        const ownMs = own?.sinceMs === sinceMs ? own.lastedMs + passedMs : 0
        return [key, { sinceMs, lastedMs: Math.max(ownMs, recordedMs(state, key, sinceMs)) }]
      }),
    )
    this.#absences = absences
    return {
      ofPeer: peer => absences.get(`peer-${peer}`)?.lastedMs ?? 0,
      ofDisk: disk => absences.get(`disk-${disk}`)?.lastedMs ?? 0,
      nowMs,
    }
  }

  /** Returns the command that records the durations which have grown, and drops those that have ended. */
  record(state: ClusterState): Command[] {
    const limitMs = state.settings.rebuild_after_ms
    const gapMs = Math.max(recordGapMsMin, recordedShare * limitMs)
    const grown = [...this.#absences].filter(([key, { sinceMs, lastedMs }]) => {
      const knownMs = recordedMs(state, key, sinceMs)
      return knownMs < limitMs && lastedMs - knownMs >= gapMs
    })
    const ended = [...recordedAbsences.all(state).keys()].filter(key => !this.#absences.has(key))
    const writes = [
      ...grown.map(([key, absence]) => recordedAbsences.write(state, key, absence)),
      ...ended.map(key => recordedAbsences.write(state, key, undefined)),
    ]
    return writeCommands(writes.slice(0, writesPerCommandMax))
  }
}

function recordedMs(state: ClusterState, key: string, sinceMs: number): number {
  const recorded = recordedAbsences.get(state, key)
  return recorded?.sinceMs === sinceMs ? recorded.lastedMs : 0
}
