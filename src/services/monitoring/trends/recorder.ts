// Records the I/O and the capacity of the whole cluster, minute by minute (docs/internals/health.md). It
// owns the minutes that are not stored yet. Only the three oldest peers record.

import { stateAgeMsMax } from '../../../common/loop.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState, PeerRecord } from '../../../data/state.ts'
import type { CapacityReport } from '../../cluster/capacity/capacity.ts'
import type { PeerReport } from '../../cluster/stats/stats-view.ts'
import { OpenMinute } from './open-minute.ts'
import { type Details, minuteMs, type Space, startOf, summaryMs } from './period.ts'
import { sampleOf, waitingVolumes } from './sample.ts'
import type { TrendStore } from './store.ts'

/** Dependencies of `TrendRecorder`. */
export interface RecorderInit {
  cluster: ClusterPort
  selfId: () => number | null
  /** Measures all peers for `windowMs`. */
  survey: (state: ClusterState, windowMs: number) => Promise<PeerReport[]>
  capacity: () => Promise<Omit<CapacityReport, 'recycle_bin'>>
  /** Lists the tasks that are running. */
  tasks: () => Promise<Details['tasks']>
}

const recordersMax = 3
/**
 * The length of a sample. All recorders begin theirs at the same cluster times, so that a peer reads
 * its counters once for all of them.
 */
export const sampleMs = 10_000
const sampleMsMin = 1_000
/** The most minutes that wait in memory while the database cannot be written. */
const unsavedMax = 30

/** Returns the peers that record the trends of I/O and capacity, oldest first. */
export function recordersOf({ peers }: ClusterState): PeerRecord[] {
  return peers.filter(peer => !peer.client && peer.state !== 'out').slice(0, recordersMax)
}

/** Takes the samples, and saves their minutes. `Trends` runs its loops. */
export class TrendRecorder {
  readonly #init: RecorderInit
  readonly #store: TrendStore
  #clusterId = ''
  #minute: OpenMinute | undefined
  /** The minutes that have changed since they were last saved, oldest first. */
  #unsaved = new Set<OpenMinute>()
  #waiting: ReadonlySet<string> = new Set()
  /** The minute and the kind of activity for which the tasks were last listed. */
  #listedFor = ''
  #tidiedMs = -1

  constructor(init: RecorderInit, store: TrendStore) {
    this.#init = init
    this.#store = store
  }

  /** Returns the cluster state, or null if this peer does not record. */
  async stateIfRecording(): Promise<ClusterState | null> {
    const { cluster, selfId } = this.#init
    if (selfId() === null) return null
    const state = await cluster.state(stateAgeMsMax)
    return recordersOf(state).some(peer => peer.id === selfId()) ? state : null
  }

  /**
   * Begins to measure the cluster until the next multiple of `sampleMs`. The next sample must begin then,
   * and not wait for a peer that replies late: the seconds between them would be those of a failure.
   * @returns The delay of the next sample, and a promise that says whether this one has ended a minute.
   */
  async begin(): Promise<{ delayMs: number; ended?: Promise<boolean> }> {
    const state = await this.stateIfRecording()
    if (!state) return { delayMs: sampleMs }
    const nowMs = await this.#init.cluster.nowMs()
    const delayMs = sampleMs - (nowMs % sampleMs)
    if (delayMs < sampleMsMin) return { delayMs }
    return { delayMs, ended: this.#sample(state, nowMs, delayMs) }
  }

  async #sample(before: ClusterState, nowMs: number, windowMs: number): Promise<boolean> {
    const { cluster, survey } = this.#init
    const minute = this.#minuteAt(before, nowMs)
    // The capacity and the tasks are added whenever they arrive, so that they cannot delay a sample.
    if (!minute.space) void this.#addSpace(minute, before, nowMs)
    const reports = await survey(before, windowMs)
    const state = await cluster.state(stateAgeMsMax).catch(() => before)
    if (before.cluster_id !== this.#clusterId) return false
    const seconds = windowMs / 1000
    const sample = sampleOf({ before, state, reports, seconds, waiting: this.#waiting })
    this.#waiting = waitingVolumes(reports)
    if (sample.pools.size > 0) void this.#addTasks(minute, sample.isCopying)
    minute.add(sample)
    minute.takeEvents(state.events)
    this.#unsaved = new Set([...this.#unsaved.add(minute)].slice(-unsavedMax))
    return this.#unsaved.size > 1 || (nowMs + windowMs) % minuteMs === 0
  }

  /**
   * Stores all that has been recorded, including the minute that has not ended.
   * @throws ShoalError `io` or `timeout`.
   */
  async save(): Promise<void> {
    const minutes = [...this.#unsaved]
    if (minutes.length === 0) return
    this.#unsaved = new Set()
    const call = this.#store.of(this.#clusterId)
    try {
      await call(
        'put',
        minutes.map(one => one.period()),
      )
    } catch (thrown) {
      this.#unsaved = new Set([...minutes, ...this.#unsaved])
      throw thrown
    }
  }

  /** Sums up and expires the stored minutes, once in every two hours. Throws like `save`. */
  async tidy(): Promise<void> {
    const untilMs = this.#minute && startOf(this.#minute.timeMs, summaryMs)
    if (untilMs === undefined || untilMs === this.#tidiedMs) return
    await this.#store.of(this.#clusterId)('tidy', untilMs)
    this.#tidiedMs = untilMs
  }

  #minuteAt({ cluster_id }: ClusterState, nowMs: number): OpenMinute {
    if (cluster_id !== this.#clusterId) {
      this.#clusterId = cluster_id
      this.#minute = undefined
      this.#unsaved = new Set()
    }
    const timeMs = startOf(nowMs, minuteMs)
    if (this.#minute?.timeMs !== timeMs) this.#minute = new OpenMinute(timeMs)
    return this.#minute
  }

  /** Lists the tasks once in each minute with I/O, and again when copies begin or end. */
  async #addTasks(minute: OpenMinute, isCopying: boolean): Promise<void> {
    const occasion = `${minute.timeMs} ${isCopying}`
    if (occasion === this.#listedFor) return
    this.#listedFor = occasion
    minute.addTasks(await this.#init.tasks().catch(() => []))
    this.#unsaved.add(minute)
  }

  async #addSpace(minute: OpenMinute, state: ClusterState, at_ms: number): Promise<void> {
    const report = await this.#init.capacity().catch(() => null)
    if (!report) return
    const policies: Space['policies'] = {}
    for (const { name, used, available } of report.policies) {
      const id = state.policies.find(policy => policy.name === name)?.id
      if (id !== undefined && used !== null && available !== null)
        policies[id] = { used, available }
    }
    minute.space = { at_ms, raw: report.raw.total, policies }
  }
}
