// The record of one writer of a drill: how many of its writes were acknowledged, and how many of those each
// disk must have (docs/internals/qualify.md, rule Q2). It is pure. Times are monotonic milliseconds.
import type { Reply } from '../../api/contract.ts'
import type { WriterReport } from './report.ts'

type Progress = Reply<'qualify.drill'>

/** A peer that has not answered for this long has been hit by the fault. */
const silenceMs = 15_000

/** Collects the acknowledged writes and the stalls that one peer reports during a drill. */
export class DrillRecord {
  readonly #beganMs: number
  readonly #startedMs: number
  #writer: NonNullable<Progress['writer']> = { acknowledged: 0, stalls: [], errors: 0 }
  readonly #uninterrupted: Set<string>
  readonly #perSecond: number[] = []
  readonly #required = new Map<number, number>()
  /**
   * The disks that have stayed open and in sync in every progress report so far; undefined before
   * the first report.
   */
  #undisturbed: Set<number> | undefined
  readonly #boots = new Set<string>()
  #answeredMs: number
  #isWriterGone = false
  /** The disks that were still undisturbed when the writer last answered with a confirmed report. */
  #undisturbedWithWriter: Set<number> | undefined
  /** Whether the peer's daemon has shut down cleanly while it ran the writer. */
  wasStopped = false
  /**
   * The number of acknowledged writes in the last progress report that a leader has confirmed.
   * `confirmedMs` is the time of that report.
   */
  confirmed = 0
  confirmedMs = Number.NEGATIVE_INFINITY

  /**
   * Starts the record of one writer. `beganMs` is the time at which the drill began, and
   * `startedMs` the time at which this writer started. The records of a drill share `uninterrupted`, in
   * which they collect the sessions that a disk's own peer has confirmed.
   */
  constructor(beganMs: number, startedMs: number, uninterrupted: Set<string>) {
    this.#uninterrupted = uninterrupted
    this.#beganMs = beganMs
    this.#startedMs = startedMs
    this.#answeredMs = startedMs
  }

  /** Adds the answer to a request that was sent at `askedMs`. */
  add(progress: Progress, askedMs: number): void {
    const { boot, writer, undisturbed, sessions, was_stopped } = progress
    for (const session of progress.uninterrupted) this.#uninterrupted.add(session)
    this.#answeredMs = askedMs
    this.#boots.add(boot)
    this.#isWriterGone ||= writer === null
    this.wasStopped ||= was_stopped === true
    if (writer) {
      const second = Math.floor((askedMs - this.#beganMs) / 1000)
      while (this.#perSecond.length <= second) this.#perSecond.push(0)
      this.#perSecond[second]! += writer.acknowledged - this.#writer.acknowledged
      this.#writer = writer
    }
    if (undisturbed === null) return
    this.confirmedMs = askedMs
    // A disk that has left once may have been resynced, so its later state proves nothing.
    this.#undisturbed = new Set(undisturbed.filter(disk => this.#undisturbed?.has(disk) ?? true))
    if (writer && !this.wasStopped) this.#undisturbedWithWriter = this.#undisturbed
    this.confirmed = this.#writer.acknowledged
    // A disk that was reopened may have received writes after its census.
    for (const disk of this.#undisturbed)
      if (this.#uninterrupted.has(sessions[disk]!)) this.#required.set(disk, this.confirmed)
  }

  /** Returns the number of the last write that `disk` has certainly acknowledged, if it stores it. */
  requiredOn(disk: number): number {
    return this.#required.get(disk) ?? 0
  }

  /** Returns whether `disk` has left an in-sync set, or this peer has closed it. */
  hasLost(disk: number): boolean {
    return this.#undisturbed?.has(disk) === false
  }

  /** Returns whether `disk` was lost while this peer kept running, as a pulled drive is (rule Q5). */
  hasLostWhileRunning(disk: number): boolean {
    return this.#undisturbedWithWriter?.has(disk) === false
  }

  /** Returns whether the peer has restarted, or has been silent for long. */
  isGone(nowMs: number): boolean {
    return this.#isWriterGone || nowMs - this.#answeredMs >= silenceMs
  }

  get hasRestarted(): boolean {
    return this.#isWriterGone
  }

  get hasRebooted(): boolean {
    return this.#boots.size > 1
  }

  summary(): Omit<WriterReport, 'peer' | 'read_back'> {
    const { acknowledged, errors, stalls } = this.#writer
    const offsetMs = Math.round(this.#startedMs - this.#beganMs)
    return {
      acknowledged,
      errors,
      stalls: stalls.map(([start = 0, ms = 0]) => ({ at_ms: offsetMs + start, ms })),
      per_second: this.#perSecond,
    }
  }
}
