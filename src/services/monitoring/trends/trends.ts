// The service behind the console's charts and `shoal top --at` (docs/internals/health.md). It owns the
// recorder, the database and their loops, and answers queries about the past.

import type { Clock } from '../../../common/clock.ts'
import { formatDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Loops } from '../../../common/loop.ts'
import type { ClusterState } from '../../../data/state.ts'
import { copyPeriods, offerPeriods, type PeriodQuery, type PeriodReply } from './catch-up.ts'
import type { TrendFiles } from './database.ts'
import { MinutePresenter, type MinuteView } from './minute-view.ts'
import { foreignTo, withoutForeign } from './ownership.ts'
import {
  type Details,
  keyOf,
  minuteMs,
  type Period,
  type Subject,
  startOf,
  summaryMs,
  type Tier,
} from './period.ts'
import { type RecorderInit, recordersOf, sampleMs, TrendRecorder } from './recorder.ts'
import { forecast, ioColumns, type Range, ranges, spaceColumns, writesIn } from './series.ts'
import { type CallDatabase, TrendStore } from './store.ts'
import { comparedMinutes, comparedSubjects } from './verdict.ts'

/** Dependencies of `Trends`. */
export interface TrendsInit extends RecorderInit {
  clock: Clock
  files: TrendFiles
  /** Sends a request to the recorder `peer`, which answers with `offer`. */
  askRecorder: (peer: string, query: PeriodQuery) => Promise<PeriodReply>
  /** Lists the tasks that callers with `prefix` have requested, and that ran between two times. */
  requestedTasks: (prefix: string | null, fromMs: number, toMs: number) => Promise<Details['tasks']>
}

/**
 * The delay before a failed save is repeated. The failure is a warning of the status, which must
 * end soon after the system disk works again.
 */
const saveRetryMs = 10_000
/** The delays before the recorders are compared: at first, after a failure, and otherwise. */
const catchUpMs = { first: 30_000, retry: 60_000, usual: 600_000 }
/** Every so many comparisons cover the whole past, and not only the last hours. */
const fullComparisonEvery = 144

/** The recorded past of the cluster. Until `start`, it is empty and has no file. */
export class Trends {
  readonly #init: TrendsInit
  readonly #store: TrendStore
  readonly #recorder: TrendRecorder
  #isStarted = false
  /** The number of complete comparisons in a row with each other recorder. */
  readonly #comparisons = new Map<string, number>()

  constructor(init: TrendsInit) {
    this.#init = init
    this.#store = new TrendStore(init.files, init.clock)
    this.#recorder = new TrendRecorder(init, this.#store)
  }

  /** Starts the recording, and returns the function that saves it a last time. */
  start(loops: Loops): () => Promise<void> {
    this.#isStarted = true
    const save = async () => {
      await this.#recorder.save()
      await this.#recorder.tidy()
      return Infinity
    }
    const saving = loops.create({ task: 'save the trends', pass: save, retryMs: saveRetryMs })
    const sample = async () => {
      const { delayMs, ended } = await this.#recorder.begin()
      if (ended) void loops.attempt('add up the I/O', async () => (await ended) && saving.wake())
      return delayMs
    }
    loops.create({ task: 'record the I/O', pass: sample, retryMs: sampleMs }).wake(sampleMs / 2)
    const task = 'copy the trends of other peers'
    loops.create({ task, pass: () => this.#catchUp(), retryMs: saveRetryMs }).wake(catchUpMs.first)
    return () => {
      // Closing waits for this save, but not for long.
      void loops.attempt('save the trends', () => this.#recorder.save())
      return this.#store.close()
    }
  }

  /** Returns the names of the peers to ask instead, or none if this peer records. */
  async recordersToAsk(): Promise<string[]> {
    const state = await this.#init.cluster.state()
    const isRecorder = recordersOf(state).some(peer => peer.id === this.#init.selfId())
    return isRecorder ? [] : this.#otherRecorders(state)
  }

  /** Returns the recorded I/O of `subject` in a range of time. A `prefix` hides that in other projects. */
  async io(range: Range, subject: Subject, prefix: string | null = null) {
    const isForeign = foreignTo(await this.#init.cluster.state(), prefix)
    const periods = await this.#periods(range, [subject])
    return ioColumns(
      periods.map(one => withoutForeign(one, isForeign)),
      range,
      subject,
    )
  }

  /**
   * Returns the writes from the cluster time `sinceMs` on, or undefined if this peer has no
   * recording.
   */
  async writesSince(sinceMs: number) {
    if (!(await this.#recorder.stateIfRecording())) return undefined
    const isRecent = (await this.#init.cluster.nowMs()) - sinceMs <= ranges.day.spanMs
    const range = isRecent ? 'day' : 'month'
    const fromMs = startOf(sinceMs, isRecent ? minuteMs : summaryMs)
    // The status must answer without a system disk too.
    const late = new Promise<null>(resolve => this.#init.clock.after(2_000, () => resolve(null)))
    const reading = this.#periods(range, [{ kind: 'cluster', id: 0 }], fromMs).catch(() => null)
    const periods = await Promise.race([reading, late])
    return periods ? { sinceMs, ...writesIn(periods) } : undefined
  }

  /** Returns the history and the forecast of each policy. */
  async space(range: Range) {
    const { policies } = await this.#init.cluster.state()
    const [hour, month] = await Promise.all([this.#periods('hour', []), this.#periods('month', [])])
    const shown = range === 'day' ? await this.#periods('day', []) : { hour, month }[range]
    // The first summary has only the last of its readings, which would delay the first forecast.
    const spaces = [...month, ...hour].flatMap(one => one.space ?? [])
    return policies.map(({ id, name }) => ({
      policy: name,
      ...spaceColumns(shown, range, id),
      ...forecast(spaces, id),
    }))
  }

  /**
   * Returns the minute that contains the cluster time `atMs`, or with null the newest one. `focus` is the
   * cluster, a volume, a peer or a disk. A `prefix` hides all other volumes.
   * @throws ShoalError `not_found` if that minute was not recorded.
   */
  async minute(atMs: number | null, focus: Subject, prefix: string | null): Promise<MinuteView> {
    const { cluster, requestedTasks } = this.#init
    const [state, nowMs] = await Promise.all([cluster.state(), cluster.nowMs()])
    const call = await this.#database(state)
    const minute = call && (await this.#findMinute(state, call, atMs ?? nowMs, nowMs))
    if (!call || !minute)
      throw notRecorded(atMs ?? nowMs, nowMs, (await call?.('oldestMinute')) ?? null)
    const presenter = new MinutePresenter(state, minute, focus, prefix)
    const subjects = presenter.judged().flatMap(id => comparedSubjects(minute, id))
    const distinct = [...new Map(subjects.map(one => [keyOf(one), one])).values()]
    const [compared, tasks] = await Promise.all([
      call('at', 'minute', comparedMinutes(minute.time_ms), distinct),
      requestedTasks(prefix, minute.time_ms, minute.time_ms + minuteMs),
    ])
    return presenter.view(compared, tasks)
  }

  /** Answers the request of another recorder. */
  async offer(query: PeriodQuery): Promise<PeriodReply> {
    const state = await this.#recorder.stateIfRecording()
    const call = state && (await this.#database(state))
    return call ? offerPeriods(call, query) : { stamps: [], periods: [] }
  }

  async #findMinute(state: ClusterState, call: CallDatabase, atMs: number, nowMs: number) {
    const timeMs = startOf(atMs, minuteMs)
    const own = await call('whole', 'minute', timeMs)
    // The present minute has no sample in its first seconds.
    if (Math.abs(timeMs - nowMs) < minuteMs && timeMs + minuteMs > nowMs)
      return own ?? this.#newestMinute(call, nowMs)
    if (own && own.seconds > 55 && own.details?.unreported.length === 0) return own
    // This peer was down or cut off, and may not have caught up yet.
    const span = { from_ms: timeMs - 15 * minuteMs, to_ms: timeMs + 15 * minuteMs }
    const copy = (peer: string) =>
      copyPeriods(call, query => this.#init.askRecorder(peer, query), span)
    await Promise.allSettled(this.#otherRecorders(state).map(copy))
    return call('whole', 'minute', timeMs)
  }

  async #newestMinute(call: CallDatabase, nowMs: number): Promise<Period | null> {
    const newest = (await call('between', 'minute', nowMs - 2 * minuteMs, nowMs, [])).at(-1)
    return newest ? call('whole', 'minute', newest.time_ms) : null
  }

  /** Returns the periods from which the steps of `range` are added up, in order. */
  async #periods(range: Range, subjects: Subject[], fromMs?: number): Promise<Period[]> {
    const { cluster } = this.#init
    const [call, nowMs] = await Promise.all([
      this.#database(await cluster.state()),
      cluster.nowMs(),
    ])
    if (!call) return []
    const { spanMs, stepMs } = ranges[range]
    const startMs = fromMs ?? startOf(nowMs - spanMs, stepMs) + stepMs
    const read = (tier: Tier, sinceMs: number) => call('between', tier, sinceMs, nowMs, subjects)
    const summaries = range === 'month' ? await read('summary', startMs) : []
    const summedUntilMs = summaries.length > 0 ? summaries.at(-1)!.time_ms + summaryMs : startMs
    const others = await Promise.all([read(`old_${range}`, startMs), read('minute', summedUntilMs)])
    return [...summaries, ...others.flat()].sort((a, b) => a.time_ms - b.time_ms)
  }

  /** Returns the database with all that has been recorded so far, or null before `start`. */
  async #database(state: ClusterState): Promise<CallDatabase | null> {
    if (!this.#isStarted) return null
    // The loop reports a save that fails. What is stored can still be read.
    await this.#recorder.save().catch(() => undefined)
    return this.#store.of(state.cluster_id)
  }

  #otherRecorders(state: ClusterState): string[] {
    const others = recordersOf(state).filter(one => one.id !== this.#init.selfId())
    return others.filter(one => one.state !== 'down').map(one => one.name)
  }

  /** Compares the recording with that of each other recorder, and returns the delay of the next pass. */
  async #catchUp(): Promise<number> {
    const state = await this.#recorder.stateIfRecording()
    if (!state) return catchUpMs.retry
    const nowMs = await this.#init.cluster.nowMs()
    const call = this.#store.of(state.cluster_id)
    const peers = this.#otherRecorders(state)
    for (const peer of this.#comparisons.keys())
      if (!peers.includes(peer)) this.#comparisons.delete(peer)
    let delayMs = peers.length < recordersOf(state).length - 1 ? catchUpMs.retry : catchUpMs.usual
    for (const peer of peers) {
      const count = this.#comparisons.get(peer) ?? 0
      const from_ms = count % fullComparisonEvery === 0 ? 0 : nowMs - summaryMs
      const span = { from_ms, to_ms: startOf(nowMs, minuteMs) - 1 }
      // The status has its own findings for a peer that cannot be reached, and for a failed system disk.
      const ask = (query: PeriodQuery) => this.#init.askRecorder(peer, query)
      const outcome = await copyPeriods(call, ask, span).catch(() => null)
      this.#comparisons.set(peer, outcome?.isComplete ? count + 1 : 0)
      if (!outcome?.isComplete) delayMs = Math.min(delayMs, outcome ? sampleMs : catchUpMs.retry)
      if (outcome?.copied) await call('tidy', nowMs)
    }
    return delayMs
  }
}

/** The error names no time of day, because the caller's time zone is unknown here. */
function notRecorded(atMs: number, nowMs: number, oldestMs: number | null): ShoalError {
  const until = (ms: number) => formatDuration(ms - startOf(atMs, minuteMs))
  const error = (why: string, next: string) =>
    new ShoalError('not_found', 'there is no recording of that minute', { why, next })
  if (atMs > nowMs)
    return error(
      `it is ${formatDuration(atMs - nowMs)} ahead of the cluster's time`,
      'choose a time in the past',
    )
  if (oldestMs === null) return error('nothing has been recorded yet', 'try again in a minute')
  if (atMs < oldestMs)
    return error(`the recording begins ${until(oldestMs)} later`, 'choose a later time')
  return error('no peer that records was running', 'see what happened then: shoal event list')
}
