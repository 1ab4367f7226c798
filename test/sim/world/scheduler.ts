// Virtual time. The scheduler owns the only queue of events, and runs one event at a time, each until all
// promises that it has resolved have settled. Every other part of the simulator waits through a `Process`.
import { AsyncLocalStorage } from 'node:async_hooks'
import type { Clock } from '../../../src/common/clock.ts'

interface Timer {
  dueMs: number
  /** Orders the timers that are due at the same time. */
  sequence: number
  process: Process
  call: (() => void) | null
}

/** Node.js settles promises between two immediates, so a batch of them saves turns of the event loop. */
const eventsPerTurn = 64
/** The requests of Node.js whose completion would depend on real time. */
const realIo = /^(FSReq|TCP|GetAddrInfo|ProcessWrap)/
const running = new AsyncLocalStorage<Process>()

/** Returns the simulated process whose code is running, if any. */
export function currentProcess(): Process | undefined {
  return running.getStore()
}

/** A simulated process. Once it is killed, none of its timers fires, so it stops at its current `await`. */
export class Process implements Clock {
  readonly name: string
  readonly scheduler: Scheduler
  readonly nowMs: () => number
  isAlive = true
  /** What the kernel does when the process ends, such as closing its connections. */
  readonly onExit = new Set<() => void>()

  /** `wallMs` reads the wall clock of its machine. By default, that shows the true time. */
  constructor(scheduler: Scheduler, name: string, wallMs = () => scheduler.nowMs) {
    this.scheduler = scheduler
    this.name = name
    this.nowMs = wallMs
  }

  monotonicMs(): number {
    return this.scheduler.nowMs
  }

  after(ms: number, call: () => void): () => void {
    const timer = this.scheduler.add(this, ms, call)
    return () => {
      timer.call = null
    }
  }

  sleep(ms: number): Promise<void> {
    return new Promise(resolve => this.scheduler.add(this, ms, resolve))
  }

  /** Passes a reply from outside to this process, if that still runs. */
  deliver(call: () => void): void {
    if (this.isAlive) call()
  }

  /** Runs `work`, and everything that it awaits, as this process. */
  run<T>(work: () => T): T {
    return running.run(this, work)
  }

  kill(): void {
    this.isAlive = false
    for (const call of [...this.onExit]) call()
  }
}

/** Owns the true time, in ms since the Unix epoch, and the timers of all processes. */
export class Scheduler {
  nowMs: number
  /** The number of events that have run. */
  events = 0
  /** A binary heap, with the next timer first. */
  readonly #timers: Timer[] = []
  #sequence = 0
  #isStopped = false

  constructor(startMs: number) {
    this.nowMs = startMs
  }

  add(process: Process, ms: number, call: () => void): Timer {
    const dueMs = this.nowMs + Math.max(0, Math.ceil(ms))
    const timer = { dueMs, sequence: this.#sequence++, process, call }
    const timers = this.#timers
    let at = timers.length
    for (; at > 0 && isBefore(timer, timers[(at - 1) >> 1]!); at = (at - 1) >> 1)
      timers[at] = timers[(at - 1) >> 1]!
    timers[at] = timer
    return timer
  }

  /** Lets time pass without running anything. The timers that become due fire late, in their order. */
  skip(ms: number): void {
    this.nowMs += ms
  }

  /** Ends `run`. No further event runs. */
  stop(): void {
    this.#isStopped = true
  }

  /** Runs events until `stop` is called or none is left. `onThrow` receives what an event throws. */
  async run(onThrow: (thrown: unknown) => void): Promise<void> {
    const step = () => {
      try {
        this.#step()
      } catch (thrown) {
        onThrow(thrown)
      }
    }
    while (!this.#isStopped) {
      for (let count = 0; count < eventsPerTurn; count++) setImmediate(step)
      await new Promise(resolve => setImmediate(resolve))
      const real = process.getActiveResourcesInfo().find(one => realIo.test(one))
      if (real)
        onThrow(new Error(`the product has started real I/O (${real}); add it to sandbox.ts`))
    }
  }

  #step(): void {
    while (!this.#isStopped) {
      const timer = this.#takeNext()
      if (!timer) throw new Error('the simulation waits for something that is not simulated')
      if (!timer.call || !timer.process.isAlive) continue
      this.nowMs = Math.max(this.nowMs, timer.dueMs)
      this.events++
      timer.process.run(timer.call)
      return
    }
  }

  #takeNext(): Timer | undefined {
    const timers = this.#timers
    const [first, last] = [timers[0], timers.pop()]
    if (!last || last === first) return first
    let at = 0
    for (let child = 1; child < timers.length; child = 2 * at + 1) {
      if (child + 1 < timers.length && isBefore(timers[child + 1]!, timers[child]!)) child++
      if (isBefore(last, timers[child]!)) break
      timers[at] = timers[child]!
      at = child
    }
    timers[at] = last
    return first
  }
}

function isBefore(one: Timer, other: Timer): boolean {
  return one.dueMs < other.dueMs || (one.dueMs === other.dueMs && one.sequence < other.sequence)
}
