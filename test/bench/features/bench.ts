// One run of a scenario on one build: its clusters, its volumes, and the measurement of what an action
// costs in their processes.
import { readFileSync } from 'node:fs'
import { exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readThreads } from '../against/threads.ts'
import { clusterCpuSeconds, readCosts } from '../io/costs.ts'
import { startOnSparseDisks } from '../sparse-disks.ts'

/** What one row has cost in one run. */
export interface Cost {
  row: string
  unit: 'µs per request' | 's per GiB' | 's'
  /** The processor time, in that unit. */
  time: number
  /** The bytes that all stores have written for each byte of the action, if it has any. */
  written: number | null
}

/** Rows that share a cluster. Those whose name `--rows` does not match may be skipped. */
export interface Scenario {
  rows: string[]
  run: (bench: Bench) => Promise<void>
}

export interface Conditions {
  /** The CLI of the build. */
  program: string
  /** The size of the volumes. */
  bytes: number
  /** The duration of each load. */
  seconds: number
  rows: RegExp
  /** Whether the disks already hold a volume of `fullGiB`, which the rows use where they can. */
  hasFullDisks: boolean
}

export const [MiB, GiB] = [2 ** 20, 2 ** 30]
/** The data on a full disk. The least memory that a peer accepts is the default share of that much. */
export const fullGiB = 128
/** The other threads of a data process renew leases and answer the benchmark's own queries. */
const dataPath = /^(io|link|store)/
const ticksPerSecond = 100

export class Bench {
  readonly conditions: Conditions
  readonly site: Site
  readonly costs: Cost[] = []
  readonly #sites: Site[]

  constructor(conditions: Conditions) {
    this.conditions = conditions
    this.site = new Site(conditions.program)
    this.#sites = [this.site]
  }

  /** Runs a scenario on a new cluster of three peers. */
  async run(scenario: Scenario): Promise<Cost[]> {
    try {
      if (this.conditions.hasFullDisks) await startOnSparseDisks(this.site, 3, fullGiB)
      else await this.#start(this.site, 3)
      await scenario.run(this)
      return this.costs.filter(cost => this.wants(cost.row))
    } finally {
      await Promise.all(this.#sites.map(site => site.down()))
    }
  }

  /** Starts a second cluster of one peer, whose time counts too. */
  async addSite(): Promise<Site> {
    const site = new Site(this.conditions.program)
    this.#sites.push(site)
    await this.#start(site, 1)
    return site
  }

  wants(row: string): boolean {
    return this.conditions.rows.test(row)
  }

  /** Returns the URI of a new NBD export. */
  async export(volume: string): Promise<string> {
    return (await exportAt(this.site.api, volume, { limitMs: hangGuardMs })).uri
  }

  async sizeOf(name: string): Promise<number> {
    return (await this.site.api.call('volume.show', { params: { name } })).size
  }

  /** Runs fio through NBD on the first `conditions.bytes` of a volume, unless `job` has another size. */
  async fio(uri: string, job: string): Promise<void> {
    const target = ['--ioengine=nbd', `--uri=${uri}`, `--size=${this.conditions.bytes}`]
    await tool('fio', '--name=job', ...target, ...job.split(' '))
  }

  /** Overwrites a volume with data that compresses to about half. */
  fill(uri: string): Promise<void> {
    const content = '--refill_buffers --buffer_compress_percentage=50 --buffer_compress_chunk=512'
    return this.fio(uri, `--rw=write --bs=1M --iodepth=4 ${content}`)
  }

  /** Measures the data path for a load of requests of `bytes` each. `load` returns their number. */
  async requests(row: string, bytes: number, load: () => Promise<number>): Promise<void> {
    if (!this.wants(row)) return
    const { result, dataSeconds, written } = await this.#measure(load)
    const time = (dataSeconds * 1e6) / result
    const perByte = row.includes('write') ? written / (result * bytes) : null
    this.costs.push({ row, unit: 'µs per request', time, written: perByte })
  }

  /** Measures the data path for a client's single task, such as a discard. */
  async task(row: string, action: () => Promise<unknown>): Promise<void> {
    const { dataSeconds } = await this.#measure(action)
    this.costs.push({ row, unit: 's', time: dataSeconds, written: null })
  }

  /** Measures an operation whose cost should not depend on the data, as `operation` does. */
  async step(row: string, action: () => Promise<unknown>): Promise<void> {
    const { dataSeconds, otherSeconds } = await this.#measure(action)
    this.costs.push({ row, unit: 's', time: dataSeconds + otherSeconds, written: null })
  }

  /** Measures an operation on `bytes` of data, including the control processes and the commands. */
  async operation(row: string, action: () => Promise<unknown>, bytes = this.conditions.bytes) {
    const { dataSeconds, otherSeconds, written } = await this.#measure(action)
    const time = ((dataSeconds + otherSeconds) * GiB) / bytes
    this.costs.push({ row, unit: 's per GiB', time, written: written / bytes })
  }

  async #start(site: Site, peers: number): Promise<void> {
    const diskBytes = Math.max(512 * MiB, 4 * this.conditions.bytes)
    const disks = ['--disk-size', `${diskBytes}`, '--fill-disks']
    await site.up('--peers', `${peers}`, ...disks, '--no-volume', '--timeout', '100s')
  }

  /** The data path is measured until the logs are folded, because that is a part of each write. */
  async #measure<T>(action: () => Promise<T>) {
    // The action may start a peer, whose counters begin at zero.
    const peers = () => this.#sites.flatMap(site => site.peers).filter(peer => peer.pid !== null)
    const threads = () => new Map(peers().flatMap(peer => [...readThreads(peer.data_pid!)]))
    const others = () =>
      clusterCpuSeconds(peers().map(({ pid }) => ({ pid, data_pid: null }))) + childrenSeconds()
    await this.#fold()
    const [disksBefore, threadsBefore, othersBefore] = [
      await readCosts(peers()),
      threads(),
      others(),
    ]
    const result = await action()
    const otherSeconds = others() - othersBefore
    await this.#fold()
    let dataUs = 0
    for (const [id, { name, us }] of threads())
      if (dataPath.test(name)) dataUs += us - (threadsBefore.get(id)?.us ?? 0)
    const written = (await readCosts(peers())).disk_bytes - disksBefore.disk_bytes
    return { result, dataSeconds: dataUs / 1e6, otherSeconds, written }
  }

  async #fold(): Promise<void> {
    for (const site of this.#sites)
      await site.waitForFold(...site.peers.filter(peer => peer.pid !== null).map(peer => peer.name))
  }
}

/** Returns the processor time of this process's children that have ended. */
function childrenSeconds(): number {
  const stat = readFileSync('/proc/self/stat', 'utf8')
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  return (Number(fields[13]) + Number(fields[14])) / ticksPerSecond
}
