import { Args, Flags } from '@oclif/core'
import type { Reply } from '../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../cli/base-command.ts'
import { renderFields } from '../cli/format/output.ts'
import { sleep, systemClock } from '../common/clock.ts'
import { defaults } from '../common/defaults.ts'
import { parseDuration } from '../common/duration.ts'
import { ShoalError } from '../common/errors.ts'
import { isWriting, type Pattern, patterns } from '../common/io-pattern.ts'
import { Progress } from '../common/text/progress.ts'
import { formatSize, parseSize } from '../common/units.ts'

const redrawMs = 250
/**
 * The delay of the first progress line when there is no terminal. Such a line cannot be erased, and
 * should not precede the error if the request is rejected.
 */
const progressDelaySeconds = 5
const blockBytes = 4096
const blockSizeMax = 4 * 2 ** 20
const runtimeMsMax = 3_600_000

export default class Bench extends ShoalCommand {
  static override summary = 'Measure the throughput and latency of a volume'
  static override description =
    'The peer that serves the volume generates the requests internally, so the results ' +
    'exclude the overhead of NBD and the kernel. Reads of blocks that were never written do ' +
    'not access a disk. A write benchmark destroys the data on the volume. It is refused ' +
    'while the volume is in use, and stops if a client starts to use it.'
  static override examples = [
    '<%= config.bin %> bench db0',
    '<%= config.bin %> bench scratch --rw randwrite --depth 32 --confirm scratch',
  ]
  static override args = { volume: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    ...confirmFlags,
    rw: Flags.string({
      description: 'I/O pattern: random or sequential reads or writes',
      options: [...patterns],
      default: defaults.bench.rw,
    }),
    'block-size': Flags.string({
      description: 'size of each request',
      default: defaults.bench.blockSize,
      helpValue: 'SIZE',
    }),
    depth: Flags.integer({
      description: 'number of requests in flight',
      default: defaults.bench.depth,
      min: 1,
      max: 256,
    }),
    runtime: Flags.string({
      description: 'duration of the run',
      default: defaults.bench.runtime,
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(Bench)
    const rw = flags.rw as Pattern
    const block_size = parseBlockSize(flags['block-size'])
    const body = { rw, block_size, depth: flags.depth, seconds: parseRuntimeSeconds(flags.runtime) }
    const api = this.client(flags)
    const params = { name: args.volume }
    if (isWriting(rw)) {
      await api.call('volume.show', { params })
      await this.confirmDestructive(`overwrite volume ${args.volume}`, args.volume, flags)
    }
    const running = api.call('volume.bench', { params, body })
    const result = await (flags.json ? running : withProgress(running, args.volume, body.seconds))
    this.print(flags.json, result, () => formatResult(result))
  }
}

/** Shows progress by elapsed time while `work` runs, since the run has a fixed duration. */
async function withProgress<T>(work: Promise<T>, volume: string, seconds: number): Promise<T> {
  const progress = new Progress(`bench of ${volume}`, 'items')
  const startedMs = systemClock.monotonicMs()
  const ended = work.then(() => true)
  for (let isDone = false; !isDone;) {
    isDone = await Promise.race([ended, sleep(redrawMs).then(() => false)])
    const elapsed = Math.floor((systemClock.monotonicMs() - startedMs) / 1000)
    if (!isDone && !process.stderr.isTTY && elapsed < progressDelaySeconds) continue
    progress.update(isDone ? seconds : Math.min(elapsed, seconds - 1), seconds)
  }
  return work
}

function parseBlockSize(text: string): number {
  const bytes = parseSize(text)
  if (bytes > 0 && bytes <= blockSizeMax && bytes % blockBytes === 0) return bytes
  throw new ShoalError('usage', `invalid block size ${text}`, {
    next: `choose a multiple of ${formatSize(blockBytes)}, at most ${formatSize(blockSizeMax)}`,
  })
}

function parseRuntimeSeconds(text: string): number {
  const ms = parseDuration(text)
  if (ms >= 1000 && ms <= runtimeMsMax) return Math.ceil(ms / 1000)
  throw new ShoalError('usage', `invalid runtime ${text}`, {
    next: 'choose a duration from 1s to 1h',
  })
}

function formatResult(result: Reply<'volume.bench'>): string {
  const { requests_per_second, bytes_per_second } = result
  return renderFields([
    [
      'throughput',
      `${Math.round(requests_per_second)} IOPS, ${formatSize(Math.round(bytes_per_second))}/s`,
    ],
    ['latency p50', formatLatency(result.p50_us)],
    ['latency p99', formatLatency(result.p99_us)],
    ['latency p99.9', formatLatency(result.p999_us)],
    ['latency max', formatLatency(result.max_us)],
    ['requests', `${result.requests} in ${result.seconds.toFixed(1)} s`],
  ])
}

function formatLatency(us: number): string {
  return us < 10_000 ? `${us} µs` : `${(us / 1000).toFixed(1)} ms`
}
