// What systemd and the guard of one machine do for a workload: it starts and stops slowly, and is killed at
// its deadline. That survives the control process, but no loss of power.
import type {
  RunState,
  WorkloadHost,
} from '../../../src/services/failover/workloads/workload-server.ts'
import type { ControlProcess } from './control-process.ts'
import type { Peer } from './peer.ts'

/** The true times of one run. */
interface Run {
  readyMs: number
  exitMs: number
  deadlineMs: number
}

/** A kill takes this long. */
const killMs = 500

/** Owns the only unit of one machine. */
export class UnitHost {
  /** They are notified before each start. */
  readonly observers: (() => void)[] = []
  /** Whether each start fails. */
  isBroken = false
  /** Whether the unit ignores the request to stop. */
  isStubborn = false
  readonly #peer: Peer
  #run: Run | null = null

  constructor(peer: Peer) {
    this.#peer = peer
  }

  get #nowMs(): number {
    return this.#peer.cluster.world.nowMs
  }

  /** Whether the unit has a process. */
  get isAlive(): boolean {
    const run = this.#run
    return run !== null && this.#nowMs < Math.min(run.exitMs, run.deadlineMs + killMs)
  }

  get state(): RunState {
    const [run, nowMs] = [this.#run, this.#nowMs]
    if (!run || nowMs >= run.deadlineMs + killMs) return 'stopped'
    if (nowMs >= run.deadlineMs) return 'ending'
    if (nowMs >= run.exitMs) return run.exitMs > run.readyMs ? 'exited' : 'failed'
    return nowMs >= run.readyMs ? 'running' : 'starting'
  }

  losePower(): void {
    this.#run = null
  }

  /** Ends the unit's process within `ms`. */
  exit(ms: number): void {
    if (this.#run) this.#run.exitMs = Math.min(this.#run.exitMs, this.#nowMs + ms)
  }

  /** Returns the machine as a control process uses it. */
  hostFor(process: ControlProcess, attach: () => Promise<void>): WorkloadHost {
    const { cluster } = this.#peer
    const { world } = cluster
    const readState = () => this.state
    const work = () => {
      const ms = world.dice.below(10 * cluster.ioMsMax)
      world.step(ms)
      return process.sleep(ms)
    }
    return {
      get state() {
        return readState()
      },
      whyUnfit: async () => null,
      whyImpaired: async () => null,
      isRepairable: async () => false,
      lastWords: () => 'exit-code, status 1',
      ...{ attach, setUp: work, tearDown: work },
      start: async untilMs => this.#start(untilMs),
      extend: async untilMs => {
        if (this.#run && this.#nowMs < this.#run.deadlineMs) this.#run.deadlineMs = untilMs
      },
      askToStop: () => void (this.isStubborn || this.exit(world.dice.below(5_000))),
      kill: async () => {
        if (!this.#run || this.#run.deadlineMs <= this.#nowMs) return
        world.trace(process.name, () => 'kills the unit')
        this.#run.deadlineMs = this.#nowMs
      },
    }
  }

  #start(deadlineMs: number): void {
    const { world } = this.#peer.cluster
    world.trace(this.#peer.name, () => 'starts the unit')
    for (const observer of this.observers) world.mustNotThrow(observer)
    const readyMs = this.#nowMs + world.dice.between(100, 2_000)
    this.#run = { readyMs, exitMs: this.isBroken ? readyMs : Infinity, deadlineMs }
    world.step(readyMs - this.#nowMs)
  }
}
