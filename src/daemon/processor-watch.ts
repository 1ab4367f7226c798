// Notices that the data process waits too long for a core. Its measurements of links and disks then include
// those waits, so the status of every peer names this cause instead of a cable or a disk.
import type { Clock } from '../common/clock.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import type { RunQueueTimes } from '../common/os/thread-times.ts'

/** This is shorter than the ten probes from which a link is judged. */
const checkMs = 5_000
const next = 'reduce the load, or raise the CPUWeight of shoal.service'

/** The degrees of the lack, the worse one first: the mean wait that begins it, and how long it then lasts. */
const degrees: { waitUs: number; holdMs: number; finding: MachineFinding }[] = [
  {
    // Single waits are then long enough to miss the renewal of a lease.
    waitUs: 20_000,
    holdMs: 60_000,
    finding: {
      health: 'warn',
      code: 'processor_starved',
      message: 'Shoal waits so long for a core that I/O stalls, and peers can seem to be down',
      next,
    },
  },
  {
    // A link counts as slow from 3 ms on, and a disk's median latency lasts for ten minutes.
    waitUs: 2_000,
    holdMs: 600_000,
    finding: {
      health: 'warn',
      code: 'processor_busy',
      message:
        'Shoal has waited for a core in the last ten minutes, so its links or disks seem slow',
      next,
    },
  },
]

/** Compares the waits of the data process from one check to the next. */
export class ProcessorWatch {
  readonly #clock: Clock
  readonly #read: () => Promise<RunQueueTimes>
  #last: RunQueueTimes | undefined
  /** The monotonic time until which each of the `degrees` lasts. */
  readonly #untilMs = degrees.map(() => Number.NEGATIVE_INFINITY)

  /** `read` returns the totals of the present data process. */
  constructor(clock: Clock, read: () => Promise<RunQueueTimes>) {
    this.#clock = clock
    this.#read = read
  }

  start(loops: Loops): Loop {
    return loops.repeat('measure the waits for a core', checkMs, () => this.check())
  }

  async check(): Promise<void> {
    const [last, now] = [this.#last, await this.#read()]
    this.#last = now
    // The totals fall when a thread or the process ends.
    if (!last || now.waits <= last.waits) return
    const meanUs = (now.waitUs - last.waitUs) / (now.waits - last.waits)
    for (const [at, { waitUs, holdMs }] of degrees.entries())
      if (meanUs >= waitUs) this.#untilMs[at] = this.#clock.monotonicMs() + holdMs
  }

  findings(): MachineFinding[] {
    const worst = degrees.find((_, at) => this.#clock.monotonicMs() < this.#untilMs[at]!)
    return worst ? [worst.finding] : []
  }
}
