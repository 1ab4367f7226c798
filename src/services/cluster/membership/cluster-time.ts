// Implements `shoal cluster time`. The data process keeps the cluster time (docs/internals/time.md);
// this service shows it, and lets the operator step it to the time of the peers' clocks.

import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { TimeReport } from '../../../data/protocol.ts'
import {
  type ClusterState,
  isActive,
  isRecycled,
  peerName,
  snapshotsOf,
} from '../../../data/state.ts'
import { timeSteps } from '../../../state/documents/time-steps.ts'
import type { StepSchema, TimeSchema } from './schemas.ts'

/** The cluster time. Times are in RFC 3339 format. */
export type TimeView = Static<typeof TimeSchema>

/**
 * How a step of the cluster time is interpreted. `accept` counts the step as time that has passed;
 * `correct` does not.
 */
export type StepMode = 'accept' | 'correct'

/** A step of the cluster time, with its irreversible effects. */
export type StepView = Static<typeof StepSchema>

/**
 * The most by which a step of the cluster time that the operator has confirmed may differ from the
 * present offset of the clocks.
 */
const toleranceMs = 30_000

/** The service for the cluster time. */
export class ClusterTime {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  async show(): Promise<TimeView> {
    const [state, report] = await Promise.all([this.#cluster.state(), this.#cluster.time()])
    const { suspended_ms } = state.clock
    return {
      cluster: state.name,
      time: new Date(report.time_ms).toISOString(),
      confirmed: report.is_confirmed,
      offset_ms: report.offset_ms,
      suspended_since: suspended_ms === null ? null : new Date(suspended_ms).toISOString(),
      skewed: report.skewed.map(one => ({ ...one, peer: peerName(state, one.peer) })),
    }
  }

  /**
   * Steps the cluster time to that of a majority of the clocks. `expectedMs` is the `by_ms` of an
   * earlier call; without it, nothing is changed. `by_ms` is 0 if no step is needed.
   * @throws ShoalError `conflict` if no majority agrees, or if the step is no longer the expected
   *   one; `busy` until expiry is suspended; `bad_request` for an attempt to accept a step backwards.
   */
  async step(mode: StepMode, expectedMs: number | null): Promise<StepView> {
    const [state, report] = await Promise.all([this.#cluster.state(), this.#cluster.time()])
    const by_ms = report.is_confirmed ? 0 : checkStep(mode, state, report)
    const toMs = report.time_ms + by_ms
    const ended = countEnded(state, mode === 'accept' && by_ms > 0 ? toMs : 0)
    const view = { cluster: state.name, by_ms, time: new Date(toMs).toISOString(), ...ended }
    if (expectedMs === null || by_ms === 0) return view
    if (Math.abs(by_ms - expectedMs) > toleranceMs) {
      throw new ShoalError('conflict', 'the clocks have changed since the step was planned', {
        next: 'check them, then repeat the command: shoal cluster time',
      })
    }
    const step = { steps: report.steps + 1, time_ms: toMs }
    await this.#cluster.change(timeSteps.edit('last', () => step))
    await this.#cluster.compareAndSet({
      type: 'step_time',
      kind: mode,
      by_ms,
      expected: report.steps,
    })
    return view
  }
}

function checkStep(mode: StepMode, state: ClusterState, { offset_ms }: TimeReport): number {
  if (offset_ms === null) {
    throw new ShoalError('conflict', 'no majority of the clocks agrees on the time', {
      next: 'set the clocks of the peers, and start those that are down: shoal cluster time',
    })
  }
  // Only the suspension records which deadlines were set while the cluster time was behind.
  if (mode === 'accept' && state.clock.suspended_ms === null) {
    throw new ShoalError('busy', 'the clocks have only just begun to disagree', {
      next: 'retry in a few seconds',
    })
  }
  if (mode === 'correct' || offset_ms > 0) return offset_ms
  throw new ShoalError('bad_request', 'the clocks are behind the cluster time', {
    why: 'only time that has passed can be accepted',
    next: 'if the clocks are right: shoal cluster time --correct',
  })
}

/**
 * Counts the deadlines, such as snapshot locks, that would end if the cluster time stepped to
 * `toMs`. Deadlines that were set while expiry was suspended move with the step, and so do not end.
 */
function countEnded(state: ClusterState, toMs: number) {
  const confirmedMs = state.clock.suspended_ms ?? state.time_ms
  const all = state.volumes.filter(isActive).flatMap(snapshotsOf)
  const earlier = all.filter(one => one.created_ms <= confirmedMs)
  const ends = (ms: number | null) => ms !== null && ms > confirmedMs && ms <= toMs
  const bin = state.volumes.filter(isRecycled).map(one => one.recycled)
  return {
    volumes_expired: bin.filter(one => one.deleted_ms <= confirmedMs && ends(one.expires_ms))
      .length,
    locks_ended: earlier.filter(one => ends(one.locked_until_ms)).length,
    snapshots_expired: earlier.filter(one => ends(one.expires_ms)).length,
  }
}
