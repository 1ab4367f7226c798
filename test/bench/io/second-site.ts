// Measures a mirror between two clusters: a full transfer against `send | receive`, increments by their
// size, and the IOPS of a client meanwhile. It renders that section of docs/internals/performance.md.
import { readFileSync } from 'node:fs'
import { loadavg } from 'node:os'
import { poll } from '../../../src/common/clock.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readExposition } from '../../helpers/prometheus.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { sleep } from '../../helpers/sleep.ts'
import { withSection } from './page.ts'

/** One measurement, with the result of each round. */
export interface SiteRow {
  name: string
  values: number[]
  unit: string
  aim: string
}

/** `load` is the machine's load average over the last minute of the run, which includes the run itself. */
export interface SiteReport {
  load: number
  volume_mib: number
  rows: SiteRow[]
}

export const siteHeading = '## Mirrors'

const MiB = 2 ** 20
/** The shares of the volume that the increments change. */
const changes = [0, 1 / 256, 1 / 64, 1 / 16, 1 / 4]
const limitMiB = 100
const rounds = 3
const pollMs = 20
/** Each poll costs the source's daemon CPU time, which `send | receive` would not have to pay. */
const fullPollMs = 100

const median = (values: number[]) => values.toSorted((a, b) => a - b)[values.length >> 1]!

async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now()
  await work()
  return (performance.now() - startMs) / 1000
}

async function waitFor(
  what: string,
  isTrue: () => Promise<boolean>,
  everyMs = pollMs,
): Promise<void> {
  if (!(await poll(hangGuardMs, everyMs, async () => (await isTrue()) || undefined)))
    throw new Error(`timed out waiting for ${what}`)
}

class SiteBench {
  readonly rows: SiteRow[] = []
  readonly #source: Site
  readonly #destination: Site
  readonly #windowMs: number
  readonly #mib: number
  readonly #uris = new Map<string, string>()

  constructor(source: Site, destination: Site, seconds: number, mib: number) {
    this.#mib = mib
    this.#source = source
    this.#destination = destination
    this.#windowMs = (seconds * 1000) / rounds
  }

  /** Connects the clusters without a proxy, and fills "data" and "client" with incompressible data. */
  async prepare(): Promise<void> {
    const { api } = this.#source
    const token = await this.#source.addRemote(this.#destination)
    const { url, ca_file } = this.#destination.peer('p1')
    const ca = readFileSync(ca_file, 'utf8')
    await api.call('remote.add', { body: { name: 'far', urls: [url], token, ca, replace: true } })
    for (const [name, size] of Object.entries({ data: this.#mib, client: this.#mib / 4 })) {
      await createVolume(api, name, size * MiB)
      this.#uris.set(name, (await exportAt(api, name, { limitMs: hangGuardMs })).uri)
      await this.#write(name, '--rw=write', '--bs=1M', '--iodepth=4', `--size=${size}M`)
    }
    await this.#source.run('snapshot create data@full')
  }

  /** The two methods take turns, so that a drift of the machine's speed affects both alike. */
  async fullTransfers(): Promise<void> {
    const [send, receive] = [this.#source, this.#destination].map(site => site.peer('p1').server)
    const pipe = `"$0" snapshot send data@full --server ${send} | "$0" snapshot receive data --server ${receive}`
    const [piped, mirrored] = [[], []] as [number[], number[]]
    for (let round = 0; round < rounds; round++) {
      piped.push(await secondsOf(() => tool('bash', '-o', 'pipefail', '-c', pipe, shoalPath)))
      await this.#discardCopy()
      mirrored.push(
        await secondsOf(() => this.#startMirror(null).then(() => this.#confirmed(fullPollMs))),
      )
      await this.#deleteMirror()
    }
    const rates = (times: number[]) => times.map(seconds => this.#mib / seconds)
    const ratios = piped.map((seconds, round) => seconds / mirrored[round]!)
    this.#add('Full transfer: `send \\| receive`', rates(piped), 'MiB/s')
    this.#add('Full transfer: mirror', rates(mirrored), 'MiB/s')
    this.#add('Full transfer: mirror ÷ `send \\| receive`', ratios, '', 'at least 2')
  }

  async clients(kind: 'read' | 'write'): Promise<void> {
    const settings = ['--iodepth=32', `--size=${this.#mib / 4}M`]
    for (const limit of [null, limitMiB * MiB]) {
      const shares: number[] = []
      for (let round = 0; round < rounds; round++) {
        const load = Load[`${kind}s`](this.#uris.get('client')!, untilStopped, settings)
        try {
          shares.push(await this.#shareDuringTransfer(kind, limit))
          load.assertRunning()
        } finally {
          load.kill()
        }
        await this.#deleteMirror()
      }
      const how = limit === null ? 'no limit' : `\`--limit ${limitMiB}MiB\``
      this.#add(`Client's ${kind}s, ${how}`, shares, 'of its IOPS', 'at least 0.8')
    }
  }

  async increments(): Promise<void> {
    await this.#startMirror(null)
    await this.#confirmed()
    const scattered = ['--rw=randwrite', '--bs=4k', '--iodepth=32', `--size=${this.#mib}M`]
    const sync = () => this.#source.api.call('mirror.sync', { params: { name: 'm' } })
    for (const changed of changes.map(share => share * this.#mib)) {
      const times: number[] = []
      for (let round = 0; round < rounds; round++) {
        if (changed > 0) await this.#write('data', ...scattered, `--io_size=${changed}M`)
        times.push(await secondsOf(() => sync().then(() => this.#confirmed())))
      }
      this.#add(`Increment of ${changed} MiB`, times, 's', 'in proportion')
    }
  }

  /** Returns the client's rate while a full transfer moves data, divided by its rate just before. */
  async #shareDuringTransfer(kind: string, limit: number | null): Promise<number> {
    const isReceiving = async () => (await this.#destination.api.call('export.list')).length > 0
    await sleep(500)
    const before = await this.#clientRate(kind, async () => true)
    await this.#startMirror(limit)
    await waitFor('the transfer', isReceiving)
    return (await this.#clientRate(kind, isReceiving)) / before
  }

  /** Returns the client's IOPS over one window, which ends early when `continues` fails. */
  async #clientRate(kind: string, continues: () => Promise<boolean>): Promise<number> {
    const series = `shoal_volume_op_seconds_count{volume="client",op="${kind}"}`
    const count = async () =>
      readExposition(await this.#source.api.text('/metrics')).get(series) ?? 0
    const [first, startMs] = [await count(), performance.now()]
    do await sleep(200)
    while (performance.now() - startMs < this.#windowMs && (await continues()))
    return ((await count()) - first) / ((performance.now() - startMs) / 1000)
  }

  #write(volume: string, ...settings: string[]): Promise<string> {
    const job = ['--name=fill', '--ioengine=nbd', '--refill_buffers', '--randrepeat=0']
    return tool('fio', ...job, `--uri=${this.#uris.get(volume)}`, ...settings)
  }

  #startMirror(limit: number | null): Promise<unknown> {
    const settings = { every_ms: 86_400_000, limit, policy: null }
    const body = { name: 'm', volumes: ['data'], remote: 'far', ...settings }
    return this.#source.api.call('mirror.create', { body })
  }

  #confirmed(everyMs = pollMs): Promise<void> {
    const isConfirmed = async () => {
      const mirror = await this.#source.api.call('mirror.show', { params: { name: 'm' } })
      if (mirror.error) throw new Error(mirror.error.message)
      return !mirror.sync_pending
    }
    return waitFor('the recovery point', isConfirmed, everyMs)
  }

  async #deleteMirror(): Promise<void> {
    for (const site of [this.#source, this.#destination])
      await site.api.call('mirror.delete', { params: { name: 'm' } })
    await this.#discardCopy()
  }

  /** Empties the destination. A mirror that is deleted before its first point leaves no volume. */
  async #discardCopy(): Promise<void> {
    const { api } = this.#destination
    const purge = { params: { name: 'data' }, query: { purge: true } }
    await api.call('volume.delete', purge).catch(thrown => {
      if (!(thrown instanceof ShoalError && thrown.code === 'not_found')) throw thrown
    })
    await waitFor('the purge', async () => (await api.call('task.list')).length === 0)
  }

  #add(name: string, values: number[], unit: string, aim = ''): void {
    process.stderr.write(`${name}: ${values.map(value => value.toFixed(2)).join(', ')} ${unit}\n`)
    this.rows.push({ name, values, unit, aim })
  }
}

/**
 * Runs the measurements on a volume of `mib` MiB, a multiple of 256. The windows in which a client's rate
 * is taken last `seconds` together.
 */
export async function measureSecondSite(seconds: number, mib: number): Promise<SiteReport> {
  const [source, destination] = [new Site(), new Site()]
  try {
    for (const site of [source, destination])
      await site.up('--peers', '1', '--disk-size', `${4 * mib}MiB`, '--fill-disks', '--no-volume')
    const bench = new SiteBench(source, destination, seconds, mib)
    await bench.prepare()
    await bench.fullTransfers()
    for (const kind of ['read', 'write'] as const) await bench.clients(kind)
    await bench.increments()
    return { load: loadavg()[0]!, volume_mib: mib, rows: bench.rows }
  } finally {
    await Promise.all([source.down(), destination.down()])
  }
}

/** Returns the page with its section on mirrors replaced, or appended if there is none. */
export function withSiteSection(page: string, { load, volume_mib, rows }: SiteReport): string {
  const text = (value: number) => Number(value.toPrecision(value < 100 ? 2 : 3))
  const line = ({ name, values, unit, aim }: SiteRow) => {
    const range = `${text(Math.min(...values))} to ${text(Math.max(...values))}`
    return `| ${name} | ${`${text(median(values))} ${unit}`.trim()} | ${range} | ${aim} |`
  }
  const section = `${siteHeading}

\`npm run bench -- --part second-site --doc\` generates this section.
Two clusters of one peer each, and the client, share one machine and one disk.
The load average at the end of the run was ${load.toFixed(1)}.
The volume holds ${volume_mib} MiB (\`--mib\`) of random data from fio, which barely compresses.

- The mirror compresses and encrypts its stream. \`send | receive\` runs the same code through a local pipe, which does neither.
  The mirror's sender also yields to clients: it has a lower priority, and 4 requests in flight instead of 32.
- The client sends random requests of 4 KiB at QD 32 to another volume of the source.
  Its rate during a full transfer is divided by its rate just before.
- An increment consists of random blocks of 4 KiB.
  It is timed from \`mirror sync\` until the point is confirmed.

| | median of ${rounds} | range | aim |
|---|--:|--:|---|
${rows.map(line).join('\n')}
`
  return withSection(page, siteHeading, section)
}
