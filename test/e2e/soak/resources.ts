// Samples the memory, descriptors and threads of processes from /proc, and decides whether they have
// stayed flat.
import { existsSync, readdirSync, readFileSync } from 'node:fs'

/**
 * The highest median of the last quarter, given those of the second and the third. The first is the
 * warm-up. Memory that still grows by 2 % in a quarter has not levelled off.
 */
const limits = {
  'RSS in MiB': (second: number, third: number) =>
    Math.min(1.1 * second, 1.02 * Math.max(second, third)),
  descriptors: (second: number) => second + 10,
  threads: (second: number) => second + 2,
}

type Measure = keyof typeof limits

/** The samples of one process, which must be taken at regular intervals. */
export class Resources {
  readonly #name: string
  readonly #pid: number
  readonly #samples: Record<Measure, number>[] = []

  constructor(name: string, pid: number) {
    this.#name = name
    this.#pid = pid
  }

  sample(): void {
    const dir = `/proc/${this.#pid}`
    // The test reports the crash by itself, and continues to verify the data.
    if (!existsSync(dir)) return
    // Swap counts too, so that a machine that is short of memory does not hide a leak.
    const sizes = readFileSync(`${dir}/status`, 'utf8').matchAll(/^Vm(?:RSS|Swap):\s+(\d+)/gm)
    this.#samples.push({
      'RSS in MiB': [...sizes].reduce((sum, [, kib]) => sum + Number(kib) / 1024, 0),
      descriptors: readdirSync(`${dir}/fd`).length,
      threads: readdirSync(`${dir}/task`).filter(task => isOwnThread(`${dir}/task/${task}`)).length,
    })
  }

  /** Returns a line for each measure, with its median in each quarter of the run. */
  report(): { text: string; isFlat: boolean }[] {
    return (Object.keys(limits) as Measure[]).map(measure => {
      const medians = [0, 1, 2, 3].map(quarter => this.#median(measure, quarter))
      const limit = limits[measure](medians[1]!, medians[2]!)
      const figures = `${medians.map(rounded).join(', ')} (limit ${rounded(limit)})`
      return { text: `${this.#name}, ${measure}: ${figures}`, isFlat: medians[3]! <= limit }
    })
  }

  #median(measure: Measure, quarter: number): number {
    const length = this.#samples.length / 4
    const samples = this.#samples.slice(quarter * length, (quarter + 1) * length)
    const values = samples.map(sample => sample[measure]).sort((a, b) => a - b)
    return values[values.length >> 1]!
  }
}

const rounded = (value: number) => Math.round(10 * value) / 10

/** The kernel starts and ends the workers of io_uring as it sees fit. */
function isOwnThread(dir: string): boolean {
  try {
    return !readFileSync(`${dir}/comm`, 'utf8').startsWith('iou-')
  } catch {
    // The thread has exited.
    return false
  }
}
