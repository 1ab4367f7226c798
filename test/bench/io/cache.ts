// Measures reads with and without the read cache, on a peer whose replicas are all a round trip of 2 ms
// away, and renders that section of docs/internals/performance.md. It needs root.
import { join } from 'node:path'
import { createVolume, exportAt, waitUntilServed } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { delayLink } from '../../helpers/faults/link-delay.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { median } from '../against/median.ts'
import { type Figures, measure, type Shape, shapes } from './fio-result.ts'
import { withSection } from './page.ts'

/** The medians of one workload. */
export interface CacheRow {
  shape: string
  without: Pick<Figures, 'iops' | 'p50_us'>
  cached: Pick<Figures, 'iops' | 'p50_us'>
  ratio: number
}

export const cacheHeading = '## The read cache'

const volumeBytes = 64 * 2 ** 20
const roundTripMs = 2
const rounds = 3
const nbd = (uri: string) => ['--ioengine=nbd', `--uri=${uri}`]

/** Runs the measurements. The rounds of each load last `seconds` together. */
export async function measureCache(seconds: number): Promise<CacheRow[]> {
  const net = new NetCluster({ peers: 4, diskless: ['p4'] })
  let endDelay: (() => void) | undefined
  try {
    await net.up()
    await net.waitHealthy(hangGuardMs)
    const uris = await prepare(net)
    endDelay = await delayLink(net, 'p4', roundTripMs / 2)
    const rows = []
    for (const shape of shapes.filter(one => one.rw === 'randread'))
      rows.push(await compare(shape, uris, Math.ceil(seconds / rounds)))
    return rows
  } finally {
    endDelay?.()
    await net.down()
  }
}

/** Gives p4 a cache, and returns its exports of a volume without it and of one with it. */
async function prepare(net: NetCluster): Promise<string[]> {
  const { api, dir } = net.peer('p4')
  const body = { path: join(dir, 'cache'), size: 2 * volumeBytes, wipe: false }
  await api.call('cache.add', { body })
  const uris = []
  for (const cached of [false, true]) {
    const name = cached ? 'cached' : 'plain'
    await createVolume(api, name, volumeBytes)
    await api.call('volume.set', { params: { name }, body: { cache: cached } })
    const { uri } = await exportAt(api, name, { limitMs: hangGuardMs })
    await waitUntilServed(api, name, hangGuardMs)
    const job = ['--name=prepare', ...nbd(uri), `--size=${volumeBytes}`, '--iodepth=4']
    await tool('fio', ...job, '--rw=write', '--bs=1M')
    // This reads every block once.
    await tool('fio', ...job, '--rw=randread', '--bs=64k')
    uris.push(uri)
  }
  return uris
}

/** The volumes take turns, so that a drift of the machine's speed affects both alike. */
async function compare(shape: Shape, uris: string[], seconds: number): Promise<CacheRow> {
  const runs = uris.map(() => [] as Figures[])
  for (let round = 0; round < rounds; round++) {
    for (const [at, uri] of uris.entries())
      runs[at]!.push(await measure(shape, nbd(uri), seconds, volumeBytes))
  }
  const [without, cached] = runs.map(all => ({
    iops: median(all.map(one => one.iops)),
    p50_us: median(all.map(one => one.p50_us)),
  })) as [CacheRow['without'], CacheRow['cached']]
  return { shape: shape.name, without, cached, ratio: cached.iops / without.iops }
}

/** Returns the page with its section on the read cache replaced, or appended if there is none. */
export function withCacheSection(page: string, rows: CacheRow[]): string {
  const cell = ({ iops, p50_us }: CacheRow['cached']) =>
    `${Math.round(iops)} IOPS, ${Math.round(p50_us)} µs`
  const line = ({ shape, without, cached, ratio }: CacheRow) =>
    `| ${shape} | ${cell(without)} | ${cell(cached)} | ${ratio.toFixed(1)} |`
  const section = `${cacheHeading}

A peer without disks serves two volumes to fio over NBD. Its link to the three replicas adds
${roundTripMs} ms to each round trip. One volume is entirely in the [cache](read-cache.md), which is a
file on the replicas' disk. The figures are the rate and the median latency, each as the median of
${rounds} rounds. The aim at depth 1 is a ratio of at least 5.

| | without | from the cache | ratio |
|---|--:|--:|--:|
${rows.map(line).join('\n')}
`
  return withSection(page, cacheHeading, section)
}
