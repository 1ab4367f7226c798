// Runs fio against a volume over NBD in the background, while a test injects faults or changes the
// cluster. A load either verifies the data or measures latency.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { poll } from '../../../src/common/clock.ts'
import { retry } from '../cluster/api.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { readExposition } from '../prometheus.ts'

/** Completion latency of a load's requests, in milliseconds. */
export interface Latency {
  p50Ms: number
  p99Ms: number
  maxMs: number
}

/** One direction of a job in fio's JSON output. */
interface Timed {
  total_ios: number
  clat_ns: { max: number; percentile: Record<string, number> }
}

const verified = [
  '--rw=randrw',
  '--iodepth=4',
  '--verify=crc32c',
  '--verify_backlog=256',
  '--verify_fatal=1',
  '--verify_state_save=0',
]
const timed = ['--bs=4k', '--iodepth=4', '--output-format=json']
/** More than twice the verify backlog, so that fio has also read back some of these writes. */
const progressWrites = 600

/** A duration in seconds for a load that the test ends with `stop`. */
export const untilStopped = 3_600

/** A running fio process that uses the first 64 MiB of a volume. `more` adds fio options. */
export class Load {
  readonly #fio: ChildProcess
  readonly #closed: Promise<unknown>
  #text = ''

  private constructor(uri: string, seconds: number, settings: readonly string[]) {
    // Without `--thread`, the job is a child process of fio, and survives `kill`.
    const common = ['--name=load', '--thread', '--ioengine=nbd', `--uri=${uri}`, '--size=64M']
    const time = ['--time_based=1', `--runtime=${seconds}`]
    const stdio = ['ignore', 'pipe', 'ignore'] as const
    this.#fio = spawn('fio', [...common, ...time, ...settings], { stdio: [...stdio] })
    this.#fio.stdout!.on('data', chunk => {
      this.#text += String(chunk)
    })
    this.#closed = once(this.#fio, 'close')
  }

  /** Starts random reads and writes, with verification of the written data. */
  static verified(uri: string, seconds: number, more: readonly string[] = ['--bs=4k']): Load {
    return new Load(uri, seconds, [...verified, ...more])
  }

  /** Starts random 4 KiB writes, for `latency` to measure. */
  static writes(uri: string, seconds: number, more: readonly string[] = []): Load {
    return new Load(uri, seconds, ['--rw=randwrite', ...timed, ...more])
  }

  /** Starts random 4 KiB reads, for `latency` to measure. */
  static reads(uri: string, seconds: number, more: readonly string[] = []): Load {
    return new Load(uri, seconds, ['--rw=randread', ...timed, ...more])
  }

  assertRunning(): void {
    assert.is(this.#fio.exitCode, null, 'fio reported an error')
  }

  /**
   * Waits until the peer of `api` has completed several hundred more writes to `volume`, according
   * to its metrics. Fails if fio exits in the meantime.
   */
  async waitForProgress(api: ApiClient, volume: string): Promise<void> {
    const series = `shoal_volume_op_seconds_count{volume="${volume}",op="write"}`
    let first = Number.POSITIVE_INFINITY
    const hasProgressed = async () => {
      this.assertRunning()
      const metrics = await retry(hangGuardMs, () => api.text('/metrics'))
      const count = readExposition(metrics).get(series)
      if (count === undefined) return undefined
      // The counter starts from zero again if the head is restarted.
      first = Math.min(first, count)
      return count - first >= progressWrites || undefined
    }
    assert.ok(await poll(hangGuardMs, 200, hasProgressed), `writes to ${volume} have stalled`)
  }

  /** Waits until the load's duration has elapsed, and asserts that fio reported no error. */
  async end(): Promise<void> {
    await this.#closed
    assert.is(this.#fio.exitCode, 0, 'fio reported an error')
  }

  /** Asserts that fio is still running without an error, and stops it early. */
  async stop(): Promise<void> {
    this.assertRunning()
    this.#fio.kill('SIGINT')
    await this.#closed
  }

  /** Waits for a `writes` or `reads` load to end, and returns its latency. */
  async latency(): Promise<Latency> {
    await this.end()
    return this.latencySoFar()
  }

  /** Returns the latency of a `writes` or `reads` load after `stop`. */
  latencySoFar(): Latency {
    // fio may print plain text before the JSON document.
    const { jobs } = JSON.parse(this.#text.slice(this.#text.indexOf('{'))) as {
      jobs: Record<'read' | 'write', Timed>[]
    }
    const { read, write } = jobs[0]!
    const { max, percentile } = (write.total_ios > 0 ? write : read).clat_ns
    const ms = (percent: number) => percentile[`${percent}.000000`]! / 1e6
    return { p50Ms: ms(50), p99Ms: ms(99), maxMs: max / 1e6 }
  }

  kill(): void {
    this.#fio.kill('SIGKILL')
  }
}
