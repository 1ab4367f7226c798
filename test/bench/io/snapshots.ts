// Measures what snapshots and clones cost in a demo cluster of three peers, and renders that section
// of docs/internals/performance.md.
import type { ApiClient } from '../../../src/api/client.ts'
import { apiOf, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { sleep } from '../../helpers/sleep.ts'
import { withSection } from './page.ts'

/** One measurement, and the value that it should reach. */
export interface SnapshotRow {
  name: string
  value: number
  unit: string
  aim: string
}

export const snapshotHeading = '## Snapshots'

const MiB = 2 ** 20
const volumeBytes = 128 * MiB
const chunkBytes = 128 * 1024
const layers = 100
const bulk = 1000
const range = (count: number) => Array.from({ length: count }, (_, index) => index)

async function elapsedMs(work: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now()
  await work()
  return performance.now() - startMs
}

class SnapshotBench {
  readonly rows: SnapshotRow[] = []
  readonly #demo: DemoCluster
  readonly #api: ApiClient
  readonly #seconds: number

  constructor(demo: DemoCluster, seconds: number) {
    this.#demo = demo
    this.#api = apiOf(demo.peer('p1').server)
    this.#seconds = seconds
  }

  /** The slowest write of a load is an upper bound of the pause, so it is also measured alone. */
  async writePause(): Promise<void> {
    await this.#create('pause')
    const load = () => this.#load('pause', 'randwrite', 1)
    this.#add('Slowest write, without snapshots', (await load()).max_us / 1000, 'ms')
    const snapshots = async () => {
      for (const index of range(3)) {
        await sleep(this.#seconds * 200)
        await this.#snapshot(`pause@s${index}`)
      }
    }
    const [{ max_us }] = await Promise.all([load(), snapshots()])
    this.#add('Slowest write, while snapshots are taken', max_us / 1000, 'ms', 'at most 10 more')
  }

  /** Each layer holds one block in every tenth chunk, so a read passes about ten that touch it. */
  async deepChain(): Promise<void> {
    const uri = await this.#create('deep')
    await write(uri, [[0, volumeBytes]])
    await this.#demo.waitForFold()
    const flat = await this.#load('deep', 'randread', 32)
    const chunks = range(volumeBytes / chunkBytes)
    for (const layer of range(layers)) {
      await this.#snapshot(`deep@s${layer}`)
      const touched = chunks.filter(chunk => chunk % 10 === layer % 10)
      const offset = Math.floor(layer / 10) * 4096
      await write(
        uri,
        touched.map(chunk => [chunk * chunkBytes + offset, 4096]),
      )
    }
    await this.#demo.waitForFold()
    const deep = await this.#load('deep', 'randread', 32)
    const share = deep.requests_per_second / flat.requests_per_second
    this.#add(`Random reads below ${layers} snapshots`, share, 'of a flat volume', 'at least 0.8')
  }

  async firstWrite(): Promise<void> {
    const uri = await this.#create('first')
    await write(uri, [[0, MiB]])
    await this.#snapshot('first@s')
    const used = async () => {
      await this.#demo.waitForFold()
      return (await this.#api.call('volume.show', { params: { name: 'first' } })).used!
    }
    const before = await used()
    await write(uri, [[8192, 4096]])
    const kib = ((await used()) - before) / 1024
    this.#add('Space of a first 4 KiB write, per replica', kib, 'KiB', '4')
  }

  /** The times include the start of the command, which the empty change shows. */
  async incrementalSend(): Promise<void> {
    const uri = await this.#create('sent', 2 ** 40)
    await write(uri, [[0, volumeBytes]])
    await this.#snapshot('sent@s0')
    const send = (args: string) => {
      const command = `"$0" snapshot send ${args} --server "$1" | wc -c`
      const { server } = this.#demo.peer('p1')
      return elapsedMs(() => tool('bash', '-o', 'pipefail', '-c', command, shoalPath, server))
    }
    this.#add('Full send of 128 MiB in a 1 TiB volume', await send('sent@s0'), 'ms')
    for (const [index, mib] of [0, 4, 16, 64].entries()) {
      if (mib > 0) await write(uri, [[0, mib * MiB]])
      await this.#snapshot(`sent@s${index + 1}`)
      const ms = await send(`sent@s${index + 1} --from s${index}`)
      this.#add(`Incremental send of ${mib} MiB`, ms, 'ms', mib > 0 ? 'linear in the change' : '')
    }
  }

  async bulkCalls(): Promise<void> {
    await this.#create('many')
    const snapshots = await elapsedMs(() => this.#snapshot(...range(bulk).map(n => `many@s${n}`)))
    this.#add('1,000 snapshots of one volume in one call', snapshots, 'ms', 'at most 2000')
    const body = { names: range(bulk).map(n => `c${n}`), policy: null }
    const clone = () => this.#api.call('volume.clone', { params: { name: 'many@s0' }, body })
    this.#add('1,000 clones in one call', await elapsedMs(clone), 'ms', 'at most 2000')
    const group = await elapsedMs(() => this.#snapshot(...body.names.map(name => `${name}@s`)))
    this.#add('Snapshots of those 1,000 clones in one call', group, 'ms', 'at most 2000')
  }

  #add(name: string, value: number, unit: string, aim = ''): void {
    process.stderr.write(`${name}: ${value.toFixed(2)} ${unit}\n`)
    this.rows.push({ name, value, unit, aim })
  }

  /** Creates and exports a volume, and returns its URI. */
  async #create(name: string, size = volumeBytes): Promise<string> {
    await this.#api.call('volume.create', { body: { name, size, policy: null, block_size: 4096 } })
    const { uri } = await this.#api.call('export.create', { body: { volume: name, kind: 'nbd' } })
    await waitUntilServed(this.#api, name, hangGuardMs)
    return uri
  }

  #snapshot(...snapshots: string[]) {
    const body = { snapshots, keep_ms: null, lock_ms: null, freeze: false }
    return this.#api.call('snapshot.create', { body })
  }

  #load(name: string, rw: 'randread' | 'randwrite', depth: number) {
    const body = { rw, depth, block_size: 4096, seconds: this.#seconds }
    return this.#api.call('volume.bench', { params: { name }, body })
  }
}

/** Writes `[offset, length]` ranges concurrently. */
function write(uri: string, ranges: [number, number][]): Promise<string> {
  const commands = ranges.flatMap(([at, length]) => ['-c', `aio_write -q -P 1 ${at} ${length}`])
  return tool('qemu-io', '-f', 'raw', ...commands, '-c', 'aio_flush', uri).then(output => {
    if (output !== '') throw new Error(`qemu-io: ${output}`)
    return output
  })
}

/** Runs the measurements. Each load lasts `seconds`. */
export async function measureSnapshots(seconds: number): Promise<SnapshotRow[]> {
  const demo = new DemoCluster()
  try {
    await demo.up('--disk-size', '1GiB', '--fill-disks')
    const bench = new SnapshotBench(demo, seconds)
    await bench.writePause()
    await bench.firstWrite()
    await bench.incrementalSend()
    await bench.deepChain()
    await bench.bulkCalls()
    return bench.rows
  } finally {
    await demo.down()
  }
}

/** Returns the page with its snapshot section replaced, or appended if there is none. */
export function withSnapshotSection(page: string, rows: SnapshotRow[]): string {
  const line = ({ name, value, unit, aim }: SnapshotRow) =>
    `| ${name} | ${Number(value.toPrecision(3))} ${unit} | ${aim} |`
  const section = `${snapshotHeading}

Three peers with three replicas on one machine. The times of sends include the start of the command.

| | measured | aim |
|---|--:|---|
${rows.map(line).join('\n')}
`
  return withSection(page, snapshotHeading, section)
}
