// Compares erasure-coded volumes with three replicas in the same demo cluster, and renders that
// section of docs/internals/performance.md. The requests are generated inside the head's peer.
import type { ApiClient } from '../../../src/api/client.ts'
import { poll } from '../../../src/common/clock.ts'
import { parseErasureCode } from '../../../src/common/erasure-code.ts'
import {
  apiOf,
  createPolicy,
  createVolume,
  exportAt,
  retry,
  waitUntilServed,
} from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { type Shape, shapes } from './fio-result.ts'
import { withSection } from './page.ts'

/** One measurement of an erasure code, and the value that it should reach. */
export interface ErasureRow {
  code: string
  name: string
  value: number
  unit: string
  /** The two rates behind a ratio, in requests per second. */
  rates: [number, number] | null
  aim: string
}

export const erasureHeading = '## Erasure coding'

const MiB = 2 ** 20
const volumeBytes = 256 * MiB
const rounds = 3
/** The aims for 2+1, in the order of `shapes`. */
const aims = ['0.7', '0.9', '0.7', '0.7', '1.3', '']

const median = (values: number[]) => values.toSorted((a, b) => a - b)[values.length >> 1]!

class ErasureBench {
  readonly rows: ErasureRow[] = []
  readonly #demo: DemoCluster
  readonly #api: ApiClient
  readonly #code: string
  readonly #seconds: number

  constructor(demo: DemoCluster, code: string, seconds: number) {
    this.#demo = demo
    this.#api = apiOf(demo.peer('p1').server)
    this.#code = code
    this.#seconds = seconds
  }

  /** Creates and fills the volumes "coded" and "replicated", and measures the space of the first. */
  async fill(): Promise<void> {
    await this.#create('coded', { ec: this.#code })
    await this.#create('replicated', { copies: 3 })
    await this.#demo.waitForFold()
    const { stored } = await this.#api.call('volume.show', { params: { name: 'coded' } })
    const { data, parity } = parseErasureCode(this.#code)
    const aim = `at most ${((1.05 * (data + parity)) / data).toFixed(3)}`
    this.#add({ name: 'Space', value: stored! / volumeBytes, unit: 'times the data', aim })
  }

  /** The two volumes take turns, so that a drift of the machine's speed affects both alike. */
  async againstReplicas(): Promise<void> {
    for (const [index, shape] of shapes.entries()) {
      const rates = { coded: [] as number[], replicated: [] as number[] }
      for (let round = 0; round < rounds; round++) {
        const order = ['coded', 'replicated'] as const
        for (const name of round % 2 ? order : order.toReversed())
          rates[name].push(await this.#rate(name, shape))
      }
      const aim = this.#code === '2+1' ? aims[index]! : ''
      this.#addRatio(
        shape.name,
        [median(rates.coded), median(rates.replicated)],
        'of 3 replicas',
        aim,
      )
    }
  }

  /** Deletes the replicated policies, whose PGs would otherwise compete in the rebuild. */
  async deleteReplicas(): Promise<void> {
    await this.#demo.json('p1', 'export', 'delete', 'replicated', '--force')
    await this.#api.call('volume.delete', {
      params: { name: 'replicated' },
      query: { purge: true },
    })
    for (const name of ['default', 'replicated'])
      await retry(hangGuardMs, () => this.#api.call('policy.delete', { params: { name } }))
  }

  /** Kills `peer`, which stays down. */
  async degradedReads(peer: string): Promise<void> {
    const reads = shapes.filter(shape => shape.rw === 'randread')
    const measure = async () => {
      const medians: number[] = []
      for (const shape of reads) {
        const rates: number[] = []
        for (let round = 0; round < rounds; round++) rates.push(await this.#rate('coded', shape))
        medians.push(median(rates))
      }
      return medians
    }
    const healthy = await measure()
    await this.#demo.killAtOnce(peer)
    await this.#demo.waitFor('the failure', status => status.volumes.degraded > 0)
    const degraded = await measure()
    for (const [at, { name }] of reads.entries())
      this.#addRatio(`${name}, one peer down`, [degraded[at]!, healthy[at]!], 'of healthy', '0.5')
  }

  /** Removes `peer`, which must be down, and times the rebuild of its shards on a spare peer. */
  async rebuild(peer: string): Promise<void> {
    const layout = () => this.#api.call('volume.layout', { params: { name: 'coded' } })
    const { data, parity } = parseErasureCode(this.#code)
    const { disk, extents } = (await layout()).disks.find(one => one.peer === peer)!
    const lostBytes = (extents * 4 * MiB) / data
    const startMs = performance.now()
    await this.#api.call('peer.remove', { params: { name: peer }, query: { force: true } })
    // The policy's state does not suffice: it is "ok" from the removal until the disk's eviction.
    const isWhole = (inSync: number[]) => inSync.filter(id => id !== disk).length >= data + parity
    const isRebuilt = async () =>
      (await layout()).groups.every(pg => isWhole(pg.in_sync)) || undefined
    if (!(await poll(hangGuardMs, 50, isRebuilt))) throw new Error('the rebuild did not finish')
    const value = lostBytes / MiB / ((performance.now() - startMs) / 1000)
    this.#add({ name: 'Rebuild of a peer', value, unit: 'MiB/s of shards', aim: '' })
  }

  async #create(name: string, scheme: { ec: string } | { copies: number }): Promise<void> {
    await createPolicy(this.#api, name, { ...scheme, pg_count: 32 })
    await createVolume(this.#api, name, volumeBytes, name)
    const { uri } = await exportAt(this.#api, name, { limitMs: hangGuardMs })
    await waitUntilServed(this.#api, name, hangGuardMs)
    const job = ['--name=fill', '--ioengine=nbd', '--rw=write', '--bs=1M', '--iodepth=4']
    await tool('fio', ...job, `--uri=${uri}`, `--size=${volumeBytes}`)
  }

  async #rate(name: string, { rw, depth, blockBytes }: Shape): Promise<number> {
    const body = { rw, depth, block_size: blockBytes, seconds: Math.ceil(this.#seconds / rounds) }
    const result = await this.#api.call('volume.bench', { params: { name }, body })
    // The next run must not pay for folding the writes of this one.
    if (rw.endsWith('write')) await this.#demo.waitForFold()
    return result.requests_per_second
  }

  #addRatio(name: string, rates: [number, number], unit: string, aim: string): void {
    this.#add({ name, value: rates[0] / rates[1], unit, aim: aim && `at least ${aim}` }, rates)
  }

  #add(row: Omit<ErasureRow, 'code' | 'rates'>, rates: ErasureRow['rates'] = null): void {
    process.stderr.write(`${this.#code}: ${row.name}: ${row.value.toFixed(2)} ${row.unit}\n`)
    this.rows.push({ code: this.#code, ...row, rates })
  }
}

async function measureCode(code: string, peers: number, seconds: number): Promise<ErasureRow[]> {
  const demo = new DemoCluster()
  try {
    const disks = ['--disk-size', '1GiB', '--fill-disks']
    await demo.up('--peers', `${peers}`, ...disks, '--no-volume', '--timeout', '2m')
    const bench = new ErasureBench(demo, code, seconds)
    await bench.fill()
    await bench.againstReplicas()
    await bench.deleteReplicas()
    await bench.degradedReads(`p${peers}`)
    const { data, parity } = parseErasureCode(code)
    if (peers > data + parity) await bench.rebuild(`p${peers}`)
    return bench.rows
  } finally {
    await demo.down()
  }
}

/** Runs the measurements. The rounds of each load last `seconds` together. */
export async function measureErasure(seconds: number): Promise<ErasureRow[]> {
  return [...(await measureCode('2+1', 3, seconds)), ...(await measureCode('4+2', 7, seconds))]
}

/** Returns the page with its erasure coding section replaced, or appended if there is none. */
export function withErasureSection(page: string, rows: ErasureRow[]): string {
  const line = ({ code, name, value, unit, rates, aim }: ErasureRow) => {
    const measured = `${Number(value.toPrecision(3))} ${unit}`
    return `| ${code} | ${name} | ${measured} | ${rates?.map(Math.round).join(' / ') ?? ''} | ${aim} |`
  }
  const section = `${erasureHeading}

2+1 runs on three peers and 4+2 on seven, all on one machine. A volume with three replicas in the same
cluster takes turns with the erasure-coded one, and each rate is the median of ${rounds} rounds.

| code | | measured | requests per second | aim |
|---|---|--:|--:|---|
${rows.map(line).join('\n')}
`
  return withSection(page, erasureHeading, section)
}
