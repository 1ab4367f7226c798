import { Args, Flags } from '@oclif/core'
import type { Reply } from '../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../cli/base-command.ts'
import { renderFields } from '../cli/format/output.ts'
import { sleep, systemClock } from '../common/clock.ts'
import { parseDuration } from '../common/duration.ts'
import { ShoalError } from '../common/errors.ts'
import { isWriting, type Pattern, patterns } from '../common/io-pattern.ts'
import { Progress } from '../common/text/progress.ts'
import { formatSize, parseSize } from '../common/units.ts'

const redrawMs = 250
/** In a log no line can be taken back: a refusal that is slow to come follows none of progress. */
const unloggedSeconds = 5
const blockBytes = 4096
const blockSizeMax = 4 * 2 ** 20
const runtimeMsMax = 3_600_000

export default class Bench extends ShoalCommand {
  static override summary = 'Measure how fast a volume is'
  static override description =
    'The peer that has the volume makes up the requests itself, so neither NBD nor the kernel is in ' +
    'the figures: what a client gets less is lost between it and the peer. Blocks that were never ' +
    'written are read without a disk. Writing destroys what the volume holds; it is refused while ' +
    'anybody uses it, and ends when somebody begins to.'
  static override examples = [
    '<%= config.bin %> bench db0',
    '<%= config.bin %> bench scratch --rw randwrite --depth 32 --confirm scratch',
  ]
  static override args = { volume: Args.string({ required: true, description: 'its name' }) }
  static override flags = {
    ...confirmFlags,
    rw: Flags.string({
      description: 'reads or writes, at random places or in order',
      options: [...patterns],
      default: 'randread',
    }),
    'block-size': Flags.string({ description: 'of each request', default: '4KiB' }),
    depth: Flags.integer({ description: 'requests in flight', default: 1, min: 1, max: 256 }),
    runtime: Flags.string({ description: 'how long', default: '10s' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(Bench)
    const rw = flags.rw as Pattern
    const block_size = blockSize(flags['block-size'])
    const body = { rw, block_size, depth: flags.depth, seconds: seconds(flags.runtime) }
    const api = this.client(flags)
    const params = { name: args.volume }
    if (isWriting(rw)) {
      await api.call('volume.show', { params })
      await this.confirmDestroying(`overwrite volume ${args.volume}`, args.volume, flags)
    }
    const measured = api.call('volume.bench', { params, body })
    const figures = await (flags.json ? measured : withTime(measured, args.volume, body.seconds))
    this.show(flags.json, figures, () => figuresText(figures))
  }
}

/** It takes as long as it was told to. */
async function withTime<T>(work: Promise<T>, volume: string, seconds: number): Promise<T> {
  const progress = new Progress(`bench of ${volume}`, 'items')
  const startedMs = systemClock.monotonicMs()
  const ended = work.then(() => true)
  for (let isDone = false; !isDone; ) {
    isDone = await Promise.race([ended, sleep(redrawMs).then(() => false)])
    const passed = Math.floor((systemClock.monotonicMs() - startedMs) / 1000)
    if (!isDone && !process.stderr.isTTY && passed < unloggedSeconds) continue
    progress.update(isDone ? seconds : Math.min(passed, seconds - 1), seconds)
  }
  return work
}

function blockSize(text: string): number {
  const bytes = parseSize(text)
  if (bytes > 0 && bytes <= blockSizeMax && bytes % blockBytes === 0) return bytes
  throw new ShoalError('usage', `a request cannot have ${text}`, {
    next: `choose a multiple of ${formatSize(blockBytes)}, at most ${formatSize(blockSizeMax)}`,
  })
}

function seconds(text: string): number {
  const ms = parseDuration(text)
  if (ms >= 1000 && ms <= runtimeMsMax) return Math.ceil(ms / 1000)
  throw new ShoalError('usage', `it cannot run for ${text}`, { next: 'choose from 1s to 1h' })
}

function figuresText(figures: Reply<'volume.bench'>): string {
  const { requests_per_second, bytes_per_second } = figures
  return renderFields([
    ['rate', `${Math.round(requests_per_second)}/s, ${formatSize(Math.round(bytes_per_second))}/s`],
    ['half within', micros(figures.p50_us)],
    ['99 % within', micros(figures.p99_us)],
    ['99.9 % within', micros(figures.p999_us)],
    ['longest', micros(figures.max_us)],
    ['requests', `${figures.requests} in ${figures.seconds.toFixed(1)} s`],
  ])
}

function micros(us: number): string {
  return us < 10_000 ? `${us} µs` : `${(us / 1000).toFixed(1)} ms`
}
