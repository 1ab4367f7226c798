// Notices that the data process waits too long for a core. Its measurements of links and disks then include
// those waits, so the status of every peer names this cause instead of a cable or a disk.
import type { Clock } from '../common/clock.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import type { RunQueueTimes } from '../common/os/thread-times.ts'

/** This is shorter than the ten probes from which a link is judged. */
const checkMs = 5_000
/** A mean wait that doubles the latency of any SSD, and comes close to the 3 ms of a slow link. */
const waitUsMax = 2_000
/** A disk's median latency lasts this long after its last write. */
const holdMs = 600_000

const finding: MachineFinding = {
  health: 'warn',
  code: 'processor_starved',
  message:
    'Shoal has lacked processor time in the last ten minutes, so its links and disks seem slow',
  next: 'reduce the load, or raise the CPUWeight of shoal.service',
}

/** Compares the waits of the data process from one check to the next. */
export class ProcessorWatch {
  readonly #clock: Clock
  readonly #read: () => Promise<RunQueueTimes>
  #last: RunQueueTimes | undefined
  #starvedMs = Number.NEGATIVE_INFINITY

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
    if (meanUs >= waitUsMax) this.#starvedMs = this.#clock.monotonicMs()
  }

  findings(): MachineFinding[] {
    return this.#clock.monotonicMs() - this.#starvedMs < holdMs ? [finding] : []
  }
}
