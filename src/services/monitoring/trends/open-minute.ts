// Adds up the samples of the minute that is being recorded. It performs no I/O; `TrendRecorder` owns it.
import type { EventRecord } from '../../../data/state.ts'
import { slowestOf } from '../../cluster/stats/activity.ts'
import {
  addFigures,
  type Details,
  type Figures,
  loadOf,
  minuteMs,
  type Period,
  type Space,
} from './period.ts'
import type { Sample } from './sample.ts'

/** The most entries of each list in the details of a minute, and the longest message in them. */
const kept = { busiest: 10, slowest: 20, tasks: 20, events: 30, characters: 300 }

/** The recording of one minute, while its samples arrive. */
export class OpenMinute {
  readonly timeMs: number
  space: Space | null = null
  #seconds = 0
  #coverage = 0
  readonly #figures = new Map<string, Figures>()
  readonly #names: Record<string, string> = {}
  readonly #pools = new Map<number, Set<number>>()
  readonly #unreported = new Set<string>()
  readonly #tasks = new Map<string, Details['tasks'][number]>()
  #slowest: Details['slowest'] = []
  #events: EventRecord[] = []

  /** Creates the empty minute that begins at the cluster time `timeMs`. */
  constructor(timeMs: number) {
    this.timeMs = timeMs
  }

  add(sample: Sample): void {
    this.#seconds += sample.seconds
    this.#coverage += sample.coverage
    for (const figures of sample.figures) addFigures(this.#figures, figures)
    Object.assign(this.#names, sample.names)
    for (const [policy, members] of sample.pools)
      this.#pools.set(policy, new Set([...(this.#pools.get(policy) ?? []), ...members]))
    for (const peer of sample.unreported) this.#unreported.add(peer)
    this.#slowest = slowestOf([...this.#slowest, ...sample.slowest], kept.slowest)
  }

  /** Notes tasks that are running. */
  addTasks(tasks: Details['tasks']): void {
    for (const { id, kind, message } of tasks) {
      if (this.#tasks.size === kept.tasks) return
      this.#tasks.set(id, { id, kind, message: message?.slice(0, kept.characters) ?? null })
    }
  }

  /**
   * Takes the events of this minute from the cluster's log. Of too many, it keeps the serious and
   * early ones.
   */
  takeEvents(log: readonly EventRecord[]): void {
    const isNew = (one: EventRecord) => !this.#events.some(known => known.id === one.id)
    const own = log.filter(
      one => one.time_ms >= this.timeMs && one.time_ms < this.timeMs + minuteMs,
    )
    this.#events = [...this.#events, ...own.filter(isNew)]
      .sort((a, b) => Number(a.severity === 'info') - Number(b.severity === 'info') || a.id - b.id)
      .slice(0, kept.events)
      .map(one => ({ ...one, message: one.message.slice(0, kept.characters) }))
  }

  /** Returns what has been recorded so far. */
  period(): Period {
    const figures = [...this.#figures.values()]
    const volumes = figures.filter(one => one.kind === 'volume' && loadOf(one) > 0)
    volumes.sort((a, b) => loadOf(b) - loadOf(a))
    const busiest = [...this.#pools].map(([policy, members]) => {
      const own = volumes.filter(one => members.has(one.policy))
      return [policy, own.slice(0, kept.busiest).map(one => one.id)]
    })
    return {
      tier: 'minute',
      time_ms: this.timeMs,
      seconds: this.#seconds,
      coverage: Math.round(this.#coverage),
      figures,
      space: this.space,
      is_truncated: false,
      names: this.#names,
      details: {
        unreported: [...this.#unreported],
        busiest: Object.fromEntries(busiest),
        slowest: this.#slowest,
        tasks: [...this.#tasks.values()],
        events: this.#events.toSorted((a, b) => a.id - b.id),
      },
    }
  }
}
