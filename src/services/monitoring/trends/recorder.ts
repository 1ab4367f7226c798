// Records the I/O and the capacity of the whole cluster, for the console's charts
// (docs/internals/health.md). It owns the file `trends.json`. Only the three oldest peers record; the API
// of the others asks one of them.

import { readFile } from 'node:fs/promises'
import type { Clock } from '../../../common/clock.ts'
import { type Loops, stateAgeMsMax } from '../../../common/loop.ts'
import { replaceFile } from '../../../common/os/replace-file.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState, PeerRecord } from '../../../data/state.ts'
import { findProject, projectKey, projects } from '../../../state/documents/projects.ts'
import { findIntactVolume } from '../../../state/lookups.ts'
import { attachedVolumes } from '../../../state/volume-subsets.ts'
import type { CapacityReport } from '../../cluster/capacity/capacity.ts'
import type { StatsView } from '../../cluster/stats/stats-view.ts'
import {
  addSample,
  forecast,
  ioColumns,
  type Range,
  ranges,
  type Series,
  type Space,
  spaceColumns,
  writesSince,
} from './series.ts'

/** Dependencies of `TrendRecorder`. */
export interface RecorderInit {
  cluster: ClusterPort
  clock: Clock
  path: string
  selfId: () => number | null
  measure: (windowMs: number) => Promise<StatsView>
  capacity: () => Promise<Omit<CapacityReport, 'recycle_bin'>>
}

/** The contents of the trends file: the recorded I/O and capacity. */
interface Recorded {
  version: 1
  cluster_id: string
  series: Series
}

const recordersMax = 3
const spaceMs = 60_000
/** The interval at which the recording is saved. A crash loses at most this much of it. */
const saveMs = 300_000
/**
 * The delay before a failed save is repeated. The failure is a warning of the status, which must
 * end soon after the system disk works again.
 */
const saveRetryMs = 10_000

/** Returns the peers that record the trends of I/O and capacity, oldest first. */
export function recordersOf({ peers }: ClusterState): PeerRecord[] {
  return peers.filter(peer => !peer.client && peer.state !== 'out').slice(0, recordersMax)
}

/**
 * Records the cluster's I/O and capacity over time, and answers queries about them.
 */
export class TrendRecorder {
  readonly #init: RecorderInit
  #recorded: Recorded | null = null
  #loading: Promise<void> | undefined
  #saving: Promise<void> = Promise.resolve()
  #spaceDueMs = 0

  constructor(init: RecorderInit) {
    this.#init = init
  }

  /** Starts the recording, and returns the function that saves it a last time. */
  start(loops: Loops): () => Promise<void> {
    const pass = () => this.#save().then(() => saveMs)
    const saving = loops.create({ task: 'save the trends', pass, retryMs: saveRetryMs })
    saving.wake(saveMs)
    loops.repeat('record the I/O', ranges.hour.stepMs, () => this.#sample())
    return () => loops.attempt('save the trends', () => this.#save())
  }

  /** Returns the names of the peers to ask instead, or none if this peer records. */
  async otherRecorders(): Promise<string[]> {
    const recorders = recordersOf(await this.#init.cluster.state())
    if (recorders.some(peer => peer.id === this.#init.selfId())) return []
    return recorders.filter(peer => peer.state !== 'down').map(peer => peer.name)
  }

  /**
   * Returns the recorded I/O in a range of time, for one volume, one project or the cluster.
   * @throws ShoalError `not_found` for an unknown volume or project.
   */
  async io(range: Range, volume: string | null, project: string | null = null) {
    const state = await this.#init.cluster.state()
    const ofProject = project === null ? null : projectKey(findProject(state, project))
    const id = volume === null ? ofProject : findIntactVolume(state, volume).id
    return ioColumns((await this.#open(state)).series, range, id)
  }

  /** Returns the writes from the cluster time `sinceMs` on, or undefined if this peer does not record. */
  async writesSince(sinceMs: number) {
    const state = await this.#stateIfRecording()
    if (!state) return undefined
    const { series } = await this.#open(state)
    return { sinceMs, ...writesSince(series, sinceMs, await this.#init.cluster.nowMs()) }
  }

  /** Returns the history and the forecast of each policy. */
  async space(range: Range) {
    const state = await this.#init.cluster.state()
    const { series } = await this.#open(state)
    return state.policies.map(({ id, name }) => ({
      policy: name,
      ...spaceColumns(series, range, id),
      ...forecast(series, id),
    }))
  }

  async #sample(): Promise<void> {
    const { cluster, measure } = this.#init
    const state = await this.#stateIfRecording()
    if (!state) return
    const [stats, space] = await Promise.all([measure(ranges.hour.stepMs), this.#readSpace(state)])
    const attached = attachedVolumes(state)
    const volumeIds = new Map(attached.map(({ name, id }) => [name, id]))
    const projectKeys = new Map(
      [...projects.all(state)].map(([name, one]) => [name, projectKey(one)]),
    )
    const { series } = await this.#open(state)
    addSample(series, { timeMs: await cluster.nowMs(), stats, volumeIds, projectKeys, space })
  }

  async #readSpace(state: ClusterState): Promise<Space | null> {
    const { clock, capacity } = this.#init
    if (clock.monotonicMs() < this.#spaceDueMs) return null
    this.#spaceDueMs = clock.monotonicMs() + spaceMs
    const report = await capacity().catch(() => null)
    if (!report) return null
    const policies: Space['policies'] = {}
    for (const { name, used, available } of report.policies) {
      const id = state.policies.find(policy => policy.name === name)?.id
      if (id !== undefined && used !== null && available !== null)
        policies[id] = { used, available }
    }
    return { raw: report.raw.total, policies }
  }

  async #stateIfRecording(): Promise<ClusterState | null> {
    const { cluster, selfId } = this.#init
    if (selfId() === null) return null
    const state = await cluster.state(stateAgeMsMax)
    return recordersOf(state).some(peer => peer.id === selfId()) ? state : null
  }

  /**
   * Returns the recording, which is read from its file once. A file that is unreadable or belongs
   * to another cluster is replaced by an empty recording.
   */
  async #open({ cluster_id }: ClusterState): Promise<Recorded> {
    this.#loading ??= readFile(this.#init.path, 'utf8')
      .then(text => {
        this.#recorded = JSON.parse(text)
      })
      .catch(() => undefined)
    await this.#loading
    if (this.#recorded?.version !== 1 || this.#recorded.cluster_id !== cluster_id) {
      const series = { hour: [], day: [], month: [] }
      this.#recorded = { version: 1, cluster_id, series }
    }
    return this.#recorded
  }

  #save(): Promise<void> {
    const write = async () => {
      const isEmpty = !this.#recorded || this.#recorded.series.month.length === 0
      if (!isEmpty) await replaceFile(this.#init.path, JSON.stringify(this.#recorded), 0o600)
    }
    this.#saving = this.#saving.then(write, write)
    return this.#saving
  }
}
