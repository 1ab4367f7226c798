// What systemd and the guard of one machine do for a workload: it starts and stops slowly, and is paused or
// killed at its deadline. That survives the control process, but no loss of power.
import { pauseLimitMs } from '../../../src/services/failover/plan.ts'
import type { Observation } from '../../../src/services/failover/supervisor.ts'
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
  /** The service is paused from this time until `killedMs`, unless the deadline is postponed in between. */
  deadlineMs: number
  killedMs: number
  canPause: boolean
  isAskedToStop: boolean
  isHung: boolean
}

/** A kill or a pause takes this long. */
const killMs = 500
const holdMs = 10_000

/** Owns the only unit of one machine. */
export class UnitHost {
  /** Callbacks that run before each start, and before the end of each pause. */
  readonly observers: ((isStart: boolean) => void)[] = []
  /** Whether each start fails. */
  isBroken = false
  /** Whether the unit ignores the request to stop. */
  isStubborn = false
  /** Whether its next run can be paused. */
  canPause = true
  readonly #peer: Peer
  #run: Run | null = null

  constructor(peer: Peer) {
    this.#peer = peer
  }

  get #nowMs(): number {
    return this.#peer.cluster.world.nowMs
  }

  /** Whether the unit has a process that is not paused. */
  get isAlive(): boolean {
    const run = this.#run
    return run !== null && this.#nowMs < Math.min(run.exitMs, run.deadlineMs + killMs)
  }

  get state(): RunState {
    const [run, nowMs] = [this.#run, this.#nowMs]
    if (!run || nowMs >= run.killedMs + killMs) return 'stopped'
    if (nowMs >= run.killedMs) return 'ending'
    if (nowMs >= run.exitMs && run.isAskedToStop) return 'exited'
    if (nowMs >= run.deadlineMs) return 'paused'
    return nowMs >= run.readyMs ? 'running' : 'starting'
  }

  /** Whether the unit answers its clients. */
  get works(): boolean {
    return this.state === 'running' && this.#observe().state === 'healthy'
  }

  /** Makes the present run stop answering. */
  hang(): void {
    if (this.#run) this.#run.isHung = true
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
    const readCanPause = () => (this.state === 'stopped' ? this.canPause : this.#run!.canPause)
    const work = () => {
      const ms = world.dice.below(10 * cluster.ioMsMax)
      world.step(ms)
      return process.sleep(ms)
    }
    return {
      get state() {
        return readState()
      },
      get canPause() {
        return readCanPause()
      },
      whyUnfit: async () => null,
      whyImpaired: async () => null,
      isRepairable: async () => false,
      observe: () => this.#observe(),
      attach,
      setUp: work,
      tearDown: work,
      start: async untilMs => this.#start(untilMs),
      extend: async untilMs => this.#extend(untilMs),
      askToStop: () => {
        if (this.#run) this.#run.isAskedToStop = true
        if (!this.isStubborn) this.exit(world.dice.below(5_000))
      },
      kill: async () => {
        if (!this.#run || this.#run.killedMs <= this.#nowMs) return
        world.trace(process.name, () => 'kills the unit')
        this.#run.killedMs = this.#nowMs
        this.#run.deadlineMs = Math.min(this.#run.deadlineMs, this.#nowMs)
      },
    }
  }

  #observe(): Observation {
    const { exitMs, isHung } = this.#run!
    if (this.#nowMs >= exitMs) return { state: 'ended', why: 'exit-code, status 1' }
    return isHung ? { state: 'unresponsive', why: 'it does not answer' } : { state: 'healthy' }
  }

  #extend(deadlineMs: number): void {
    const run = this.#run
    if (!run || this.#nowMs >= run.killedMs) return
    const resumes = !this.isAlive && this.#nowMs < Math.min(run.exitMs, deadlineMs)
    if (resumes) this.#announce(false)
    // A deadline that has passed does not end a pause.
    if (this.isAlive) run.deadlineMs = Math.max(deadlineMs, Math.min(run.deadlineMs, this.#nowMs))
    else if (deadlineMs > this.#nowMs) run.deadlineMs = deadlineMs
    run.killedMs = run.deadlineMs + (run.canPause ? pauseLimitMs(holdMs) : 0)
  }

  #start(deadlineMs: number): void {
    const { world } = this.#peer.cluster
    this.#announce(true)
    const { canPause } = this
    const readyMs = this.#nowMs + world.dice.between(100, 2_000)
    const killedMs = deadlineMs + (canPause ? pauseLimitMs(holdMs) : 0)
    const exitMs = this.isBroken ? readyMs : Infinity
    this.#run = {
      readyMs,
      exitMs,
      deadlineMs,
      killedMs,
      canPause,
      isAskedToStop: false,
      isHung: false,
    }
    world.step(readyMs - this.#nowMs)
  }

  #announce(isStart: boolean): void {
    const { world } = this.#peer.cluster
    world.trace(this.#peer.name, () => (isStart ? 'starts the unit' : 'resumes the unit'))
    for (const observer of this.observers) world.mustNotThrow(() => observer(isStart))
  }
}
