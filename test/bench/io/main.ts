// `npm run bench`: measures a raw disk and a replicated volume with fio, and prints JSON. `--doc`
// also updates docs/internals/performance.md. `--part` with `io`, `snapshots`, `erasure`,
// `shared`, `iscsi`, `cache`, `second-site` or `drivers` measures and updates only that part. `--part large-disk`
// and `--part real-size` measure a store of `--gib`. `--part peers` is a program of its own, ../peers/main.ts.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { cpus, release, tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import type { BenchView } from '../../../src/services/volume/bench.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { sleep } from '../../helpers/sleep.ts'
import { cacheHeading, measureCache, withCacheSection } from './cache.ts'
import { dataMemoryPeak, readCosts } from './costs.ts'
import { driversHeading, measureDrivers, withDriversSection } from './drivers.ts'
import { erasureHeading, measureErasure, withErasureSection } from './erasure.ts'
import { type Figures, measure, type Shape, shapes } from './fio-result.ts'
import { iscsiHeading, measureIscsi, withIscsiSection } from './iscsi.ts'
import { causesHeading, cephHeading, comparisonHeading, performancePage, withKept } from './page.ts'
import { measureSecondSite, siteHeading, withSiteSection } from './second-site.ts'
import { measureShared, sharedHeading, withSharedSection } from './shared.ts'
import { measureSnapshots, snapshotHeading, withSnapshotSection } from './snapshots.ts'
import { measureLargeDisk, measureRealSize, measureStore, type StoreReport } from './store-alone.ts'

export interface Row {
  shape: string
  raw: Figures
  /** The same file behind `qemu-nbd`: the cost of NBD without replication, checksums or network. */
  plain: Figures
  /** Requests generated inside the peer, which measures the volume without NBD. */
  head: Figures
  nbd: Figures
  share: number
  cpu_us_per_op: number
  /** Bytes written by all stores per byte written by the client; null for reads. */
  write_amplification: number | null
}

export interface Report {
  kernel: string
  processor: string
  cores: number
  seconds: number
  rows: Row[]
  /** A single store on the same disk, without network or replication. */
  store: StoreReport
  memory: { budget_bytes: number; peak_bytes: number }
}

const fileBytes = 2 ** 30
/** The default memory budget of a peer. The demo would otherwise use less. */
const budgetBytes = 512 * 2 ** 20
const progress = (text: string) => process.stderr.write(`${text}\n`)

async function measureRaw(seconds: number): Promise<Pick<Row, 'raw' | 'plain'>[]> {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-bench-'))
  const file = join(dir, 'raw')
  try {
    await tool(
      'fio',
      '--name=fill',
      `--filename=${file}`,
      '--rw=write',
      '--bs=1M',
      '--direct=1',
      '--end_fsync=1',
      `--size=${fileBytes}`,
    )
    const found = []
    for (const shape of shapes) {
      progress(`raw disk: ${shape.name}`)
      const sync = shape.rw.endsWith('write') ? ['--sync=dsync'] : []
      const target = ['--ioengine=io_uring', '--direct=1', `--filename=${file}`, ...sync]
      const raw = await measure(shape, target, seconds, fileBytes)
      found.push({ raw, plain: await measurePlain(file, shape, seconds) })
    }
    return found
  } finally {
    rmSync(dir, { recursive: true })
  }
}

async function measurePlain(file: string, shape: Shape, seconds: number): Promise<Figures> {
  progress(`qemu-nbd: ${shape.name}`)
  const socket = `${file}.sock`
  const how = ['--format=raw', '--cache=directsync', '--aio=io_uring', '--persistent']
  const server = spawn('qemu-nbd', [...how, `--socket=${socket}`, file], { stdio: 'ignore' })
  const ended = once(server, 'exit')
  try {
    while (!existsSync(socket) && server.exitCode === null) await sleep(50)
    const target = ['--ioengine=nbd', `--uri=nbd+unix:///?socket=${socket}`]
    return await measure(shape, target, seconds, fileBytes)
  } finally {
    server.kill()
    await ended
  }
}

async function measureHead(demo: DemoCluster, shape: Shape, seconds: number): Promise<Figures> {
  const figures = await demo.json<BenchView>(
    'p1',
    ...['bench', 'demo', '--rw', shape.rw, '--block-size', `${shape.blockBytes}`],
    ...['--depth', `${shape.depth}`, '--runtime', `${seconds}s`],
    ...(shape.rw.endsWith('write') ? ['--confirm', 'demo'] : []),
  )
  const { requests, requests_per_second, bytes_per_second, p50_us, p99_us, p999_us } = figures
  const rates = { iops: requests_per_second, bytes_per_s: bytes_per_second, ops: requests }
  return { ...rates, p50_us, p99_us, p999_us }
}

async function measureVolume(
  demo: DemoCluster,
  shape: Shape,
  seconds: number,
): Promise<Omit<Row, 'raw' | 'plain' | 'share'>> {
  progress(`three peers, in the head: ${shape.name}`)
  const head = await measureHead(demo, shape, seconds)
  progress(`three peers, NBD: ${shape.name}`)
  const before = await readCosts(demo.peers)
  const nbd = await measure(shape, ['--ioengine=nbd', `--uri=${demo.uri}`], seconds, fileBytes)
  const after = await readCosts(demo.peers)
  const ops = Math.max(1, nbd.ops)
  const isWrite = shape.rw.endsWith('write')
  return {
    shape: shape.name,
    head,
    nbd,
    cpu_us_per_op: ((after.cpu_s - before.cpu_s) * 1e6) / ops,
    write_amplification: isWrite
      ? (after.disk_bytes - before.disk_bytes) / (ops * shape.blockBytes)
      : null,
  }
}

async function bench(seconds: number): Promise<Report> {
  const raw = await measureRaw(seconds)
  progress('one store alone')
  const store = await measureStore(seconds)
  const demo = new DemoCluster()
  const rows: Row[] = []
  let peakBytes = 0
  try {
    process.env.SHOAL_DATA_MEMORY = `${budgetBytes}`
    await demo.up('--disk-size', '4GiB', '--fill-disks')
    await tool(
      'fio',
      '--name=fill',
      '--ioengine=nbd',
      `--uri=${demo.uri}`,
      '--rw=write',
      '--bs=1M',
      '--iodepth=4',
      `--size=${fileBytes}`,
    )
    for (const [index, shape] of shapes.entries()) {
      const row = await measureVolume(demo, shape, seconds)
      rows.push({ ...row, ...raw[index]!, share: row.nbd.iops / raw[index]!.raw.iops })
    }
    peakBytes = dataMemoryPeak(demo.peers)
  } finally {
    await demo.down()
  }
  const [first] = cpus()
  return {
    kernel: release(),
    processor: first?.model ?? 'unknown',
    cores: cpus().length,
    seconds,
    rows,
    store,
    memory: { budget_bytes: budgetBytes, peak_bytes: peakBytes },
  }
}

const { values } = parseArgs({
  options: {
    seconds: { type: 'string', default: '10' },
    doc: { type: 'boolean', default: false },
    /** `all`, or one part. The sections of a part that is not measured are preserved. */
    part: { type: 'string', default: 'all' },
    gib: { type: 'string' },
    /** The size of the mirrored volume. */
    mib: { type: 'string', default: '1024' },
  },
})
const path = join(import.meta.dirname, '../../../docs/internals/performance.md')
const seconds = Number(values.seconds)
const wants = (part: string) => values.part === 'all' || values.part === part
const io = wants('io') ? await bench(seconds) : undefined
const snapshots = wants('snapshots') ? await measureSnapshots(seconds) : undefined
const erasure = wants('erasure') ? await measureErasure(seconds) : undefined
const shared = wants('shared') ? await measureShared(seconds) : undefined
const iscsi = wants('iscsi') ? await measureIscsi(seconds) : undefined
const cache = wants('cache') ? await measureCache(seconds) : undefined
const second_site = wants('second-site')
  ? await measureSecondSite(seconds, Number(values.mib))
  : undefined
const drivers = wants('drivers') ? await measureDrivers() : undefined
const gib = (byDefault: number) => Number(values.gib ?? byDefault)
const large_disk = wants('large-disk') ? await measureLargeDisk(gib(2048)) : undefined
const real_size = wants('real-size') ? await measureRealSize(gib(32)) : undefined
const parts = { snapshots, erasure, shared, iscsi, cache, second_site, drivers }
const report = { ...io, ...parts, large_disk, real_size }
process.stdout.write(`${JSON.stringify(report, null, 2)}\n`)
if (values.doc) {
  let page = readFileSync(path, 'utf8')
  const kept = [
    snapshotHeading,
    erasureHeading,
    sharedHeading,
    iscsiHeading,
    cacheHeading,
    siteHeading,
    driversHeading,
    causesHeading,
    comparisonHeading,
    cephHeading,
    '## vhost-user-blk',
    '## Small requests',
    '## Processor time',
    '## What limits one volume',
    '## Failover and many volumes',
    '## Fair sharing',
    '## Many peers',
    '## Full disks',
    '## Large disks',
  ]
  if (io) page = withKept(performancePage(io), page, kept)
  if (snapshots) page = withSnapshotSection(page, snapshots)
  if (erasure) page = withErasureSection(page, erasure)
  if (shared) page = withSharedSection(page, shared)
  if (iscsi) page = withIscsiSection(page, iscsi)
  if (cache) page = withCacheSection(page, cache)
  if (second_site) page = withSiteSection(page, second_site)
  if (drivers) page = withDriversSection(page, drivers)
  writeFileSync(path, page)
}
