// Measures the I/O of the whole cluster on request. Every peer reads its counters at the start and at
// the end of the same interval, and keeps nothing between two requests.
import type { Clock } from '../../common/clock.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { IoCounters } from '../../data/protocol.ts'
import { type Activity, activityBetween } from './activity.ts'
import { type StatsView, statsView } from './stats-view.ts'

/** The range of a measuring interval, in milliseconds. */
export const windowMsLimits = { minimum: 100, maximum: 10_000 } as const

/** The age up to which a measurement counts as current, and the length of a substitute. */
const [recentMs, substituteMs] = [5_000, 200]

/** Dependencies of `Stats`. */
export interface StatsInit {
  clock: Clock
  selfId: () => number | null
  /** Has another peer run `measureLocal`. Rejects if the peer does not reply in time. */
  measureRemote: (peer: number, windowMs: number) => Promise<unknown>
}

/** The service behind `shoal top` and the console's charts. It keeps only its latest result. */
export class Stats {
  readonly #cluster: ClusterPort
  readonly #init: StatsInit
  #latest: { view: StatsView; atMs: number } | undefined

  constructor(cluster: ClusterPort, init: StatsInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /**
   * Measures all peers for `windowMs`. A peer that fails to reply is listed as unreported.
   * @throws ShoalError if the cluster state cannot be read.
   */
  async measure(windowMs: number): Promise<StatsView> {
    const { selfId, measureRemote } = this.#init
    const { peers } = await this.#cluster.state()
    const reports = peers
      .filter(peer => peer.state !== 'out')
      .map(async ({ id, name }) => {
        const reply = id === selfId() ? this.measureLocal(windowMs) : measureRemote(id, windowMs)
        return { peer: name, activity: (await reply.catch(() => null)) as Activity | null }
      })
    const view = statsView(await Promise.all(reports))
    this.#latest = { view, atMs: this.#init.clock.monotonicMs() }
    return view
  }

  /** Returns a measurement of the last seconds, or else takes a short one. */
  async recent(): Promise<StatsView> {
    const latest = this.#latest
    const isCurrent = latest && this.#init.clock.monotonicMs() - latest.atMs < recentMs
    return isCurrent ? latest.view : this.measure(substituteMs)
  }

  /**
   * Measures this peer for `windowMs`, limited to `windowMsLimits`.
   * @throws ShoalError if the data process does not reply.
   */
  async measureLocal(windowMs: number): Promise<Activity> {
    const waitMs = Math.min(Math.max(windowMs, windowMsLimits.minimum), windowMsLimits.maximum)
    const first = await this.#read()
    await new Promise<void>(resolve => this.#init.clock.after(waitMs, resolve))
    const second = await this.#read()
    return activityBetween(first.counters, second.counters, (second.atMs - first.atMs) / 1000)
  }

  /** Takes the time first, because the volumes are read before the stores, which can be slow. */
  async #read(): Promise<{ counters: IoCounters; atMs: number }> {
    const atMs = this.#init.clock.monotonicMs()
    const counters = await this.#cluster.data.request('counters.get', {})
    return { counters, atMs }
  }
}
