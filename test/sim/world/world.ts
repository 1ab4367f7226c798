// Everything that one seed simulates: the scheduler, the clusters, the bucket and the network between
// them. It also owns the trace and the first violation. The actors change it, and the checkers read it.
import type { Command } from '../../../src/data/command.ts'
import { Dice } from '../../helpers/dice.ts'
import type { SimBucket } from './bucket.ts'
import type { Cluster } from './cluster.ts'
import { Process, Scheduler } from './scheduler.ts'

/** A broken rule. `check` names the rule, and is the same for all seeds that break it. */
export interface Violation {
  check: string
  message: string
}

/** What a checker may do besides reading. */
export interface Referee {
  /** The true time, in ms since the Unix epoch. */
  readonly nowMs: number
  fail(check: string, message: string): void
}

/** The control loops react to a change within this time. */
const quietMs = 2_500
const settleMsMax = 300_000
/** A loop that does not wait would otherwise keep a seed running. */
const eventsPerSettleMax = 200_000

/** Describes any thrown value, for the message of a violation. */
export function stackOf(thrown: unknown): string {
  return (thrown instanceof Error && thrown.stack) || String(thrown)
}

/** The simulated world of one seed. */
export class World implements Referee {
  readonly scheduler: Scheduler
  /** The process of everything that never crashes: the network, the bucket and the actors. */
  readonly outside: Process
  /** Draws latencies and the fate of single requests. The actors have their own dice. */
  readonly dice: Dice
  readonly clusters: Cluster[] = []
  readonly buckets = new Map<string, SimBucket>()
  /** The types of the commands that the state machine has accepted, and their number. */
  readonly commands = new Map<Command['type'], number>()
  /** Whether the clusters reach each other. */
  isLinkUp = true
  /** The probability that the link between the clusters breaks a stream at each of its records. */
  streamResetRate = 0
  /** The bytes that a block adds to a part, so that the size of a backup follows its data. */
  storedBlockBytes = 200
  /** Whether the clusters save their configurations in their targets, which takes many requests. */
  savesConfigurations = false
  violation: Violation | null = null
  readonly #trace: ((line: string) => void) | null
  #busyUntilMs = 0
  #countdowns: { left: number; call: () => void }[] = []

  constructor(seed: number, startMs: number, trace: ((line: string) => void) | null) {
    this.scheduler = new Scheduler(startMs)
    this.outside = new Process(this.scheduler, 'outside')
    this.dice = new Dice(seed)
    this.#trace = trace
  }

  get nowMs(): number {
    return this.scheduler.nowMs
  }

  /** Adds a line to the trace. Without a trace, `text` is not called. */
  trace(source: string, text: () => string): void {
    this.#trace?.(`${new Date(this.nowMs).toISOString()} ${source.padEnd(8)} ${text()}`)
  }

  /** Ends the run, unless it has ended. */
  fail(check: string, message: string): void {
    if (this.violation) return
    this.violation = { check, message }
    this.trace('FAILED:', () => `${check}: ${message}`)
    this.scheduler.stop()
  }

  /** Runs a checker or the state machine. An exception ends the run, even if the product catches it. */
  mustNotThrow<T>(work: () => T): T {
    try {
      return work()
    } catch (thrown) {
      this.fail('crash', stackOf(thrown))
      throw thrown
    }
  }

  /** Records a step of some work, such as a commit or a request, which takes `ms`. */
  step(ms = 0): void {
    this.#busyUntilMs = Math.max(this.#busyUntilMs, this.nowMs + ms)
    for (const one of this.#countdowns)
      if (--one.left === 0) this.outside.after(this.dice.below(ms + 2), one.call)
  }

  /** Runs `call` during the `count`th next step, or not at all if the work settles before that. */
  afterSteps(count: number, call: () => void): void {
    this.#countdowns.push({ left: count, call })
  }

  /** Waits until no work has made a step for a while, or at most `limitMs`. */
  async settle(limitMs = settleMsMax): Promise<void> {
    const [endMs, events] = [this.nowMs + limitMs, this.scheduler.events]
    this.#busyUntilMs = Math.max(this.#busyUntilMs, this.nowMs)
    while (this.nowMs < Math.min(this.#busyUntilMs + quietMs, endMs)) {
      await this.outside.sleep(Math.min(this.#busyUntilMs + quietMs, endMs) - this.nowMs)
      if (this.scheduler.events - events > eventsPerSettleMax)
        this.fail('livelock', `the work has not settled after ${eventsPerSettleMax} events`)
    }
    this.#countdowns = []
  }

  /** Like `skip`, up to the true time `timeMs`. */
  advanceTo(timeMs: number): void {
    this.skip(timeMs - this.nowMs)
  }

  /** Lets `ms` pass at once. The idle loops would only have found that nothing is due yet. */
  skip(ms: number): void {
    this.scheduler.skip(ms)
    for (const cluster of this.clusters) cluster.commitTime()
  }

  /** Lets time pass, and waits for the work that has become due. */
  pass(ms: number): Promise<void> {
    this.skip(ms)
    return this.settle()
  }
}
