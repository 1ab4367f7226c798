// `npm run bench -- --part working-set [--gib N] [--writes N] [--sparse]`: compares small random
// requests within 1 GiB with those over all of a large volume, which fills the disk of one peer.
//
// By default the volume is written to a disk file, and the memory is scaled down with it. `--sparse`
// keeps the true sizes instead: the disk is a sparse file in /dev/shm, whose holes supply the data.
import { execFile } from 'node:child_process'
import { statfsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { parseArgs, promisify } from 'node:util'
import { envName } from '../../src/common/config.ts'
import { formatSize } from '../../src/common/units.ts'
import { createVolume, exportAt } from '../helpers/cluster/api.ts'
import { tool } from '../helpers/cluster/demo-cluster.ts'
import { Site } from '../helpers/cluster/site.ts'
import { hangGuardMs } from '../helpers/hang-guard.ts'
import { clusterCpuSeconds, dataMemoryPeak } from './io/costs.ts'
import { parseFio, type Shape } from './io/fio-result.ts'
import { dataPerMemoryByte, useSmallBudget } from './small-budget.ts'
import { fullVolume, startOnSparseDisks } from './sparse-disks.ts'

const GiB = 2 ** 30
/** The room for the logs and the pages of a small store, in GiB. */
const spareGib = 3
/** The metadata of a sparse disk during a checkpoint, as a share of its data. */
const metadataShare = 1 / 256

const { values } = parseArgs({
  options: {
    part: { type: 'string' },
    gib: { type: 'string' },
    /** The writes over all of the volume. Each other run has a quarter as many requests. */
    writes: { type: 'string' },
    sparse: { type: 'boolean', default: false },
  },
})
const gib = Number(values.gib ?? (values.sparse ? 1024 : 16))
// A disk of 1 TiB has a checkpoint after that many writes.
const writes = Number(values.writes ?? (values.sparse ? 1_600_000 : 300_000))
if (![gib, writes].every(value => Number.isInteger(value) && value > 1))
  throw new Error('--gib and --writes must be whole numbers above 1')
if (values.sparse) process.env.TMPDIR = '/dev/shm'
const usedBytes = values.sparse ? gib * GiB * metadataShare + writes * 4096 : gib * GiB
const neededBytes = usedBytes + spareGib * GiB
const { bavail, bsize } = statfsSync(tmpdir())
if (bavail * bsize < neededBytes)
  throw new Error(`${tmpdir()} has no room for ${formatSize(neededBytes)}; choose a smaller --gib`)

const targetOf = (uri: string) => ['--name=job', '--ioengine=nbd', `--uri=${uri}`]
const exportVolume = async (site: Site) =>
  (await exportAt(site.api, fullVolume, { limitMs: hangGuardMs })).uri

/** Starts the peer, and writes the whole volume. Returns its URI. */
async function startFilled(site: Site): Promise<string> {
  useSmallBudget((gib * GiB) / dataPerMemoryByte)
  await site.up('--peers', '1', '--disk-size', `${gib + spareGib}GiB`, '--no-volume')
  await createVolume(site.api, fullVolume, gib * GiB)
  const uri = await exportVolume(site)
  for (let at = 0; at < gib; at++) {
    const extent = [`--offset=${at * GiB}`, `--size=${GiB}`]
    await tool('fio', ...targetOf(uri), '--rw=write', '--bs=1M', '--iodepth=8', ...extent)
  }
  return uri
}

/** Starts the peer on a disk that already has the index and the checksums of the whole volume. */
async function startSparse(site: Site): Promise<string> {
  process.env[envName('data.memory')] = `${(gib * GiB) / dataPerMemoryByte}`
  await startOnSparseDisks(site, 1, gib)
  return exportVolume(site)
}

async function readCounters(site: Site) {
  const [disk] = await site.api.call('disk.list')
  const { stats } = await site.measuredDisk('p1', disk!.id)
  return {
    checkpoints: stats.checkpoints,
    misses: stats.index_misses + stats.checksum_misses,
    cpuSeconds: clusterCpuSeconds([{ ...site.peer('p1'), pid: null }]),
  }
}

/** Runs `count` requests at QD 32, and waits for their last fold. Writes repeat their offsets in each run. */
async function run(site: Site, uri: string, rw: Shape['rw'], withinGib: number, count: number) {
  const order = `--norandommap --randrepeat=${rw === 'randwrite' ? 1 : 0}`
  const job = `--rw=${rw} --bs=4k --iodepth=32 ${order} --output-format=json`
  const extent = [`--size=${withinGib * GiB}`, `--io_size=${Math.ceil(count) * 4096}`]
  // `tool` would end a long run.
  const { stdout } = await promisify(execFile)('fio', [
    ...targetOf(uri),
    ...job.split(' '),
    ...extent,
  ])
  await site.waitForFold()
  return parseFio(stdout, { name: rw, rw, blockBytes: 4096, depth: 32 })
}

/** Prints a row of the table. */
async function measure(...[site, uri, rw, withinGib, count]: Parameters<typeof run>) {
  const before = await readCounters(site)
  const { iops, ops } = await run(site, uri, rw, withinGib, count)
  const after = await readCounters(site)
  const cells = [
    `${rw === 'randwrite' ? 'Writes' : 'Reads'} within ${formatSize(withinGib * GiB)}`,
    iops.toFixed(0),
    `${(((after.cpuSeconds - before.cpuSeconds) * 1e6) / ops).toFixed(1)} µs`,
    rw === 'randread' ? (1 + (after.misses - before.misses) / ops).toFixed(2) : '',
    after.checkpoints - before.checkpoints,
    formatSize(dataMemoryPeak(site.peers)),
  ]
  console.log(`| ${cells.join(' | ')} |`)
}

process.env[envName('data.poll_us')] = '0'
const site = new Site()
try {
  const uri = await (values.sparse ? startSparse(site) : startFilled(site))
  console.log('| | per second | processor time | disk reads | checkpoints | peak resident memory |')
  console.log('|---|--:|--:|--:|--:|--:|')
  for (const withinGib of [1, gib / 4, gib]) {
    // This fills the caches.
    await run(site, uri, 'randread', withinGib, writes / 4)
    await measure(site, uri, 'randread', withinGib, writes / 4)
  }
  // The file system allocates the data log and the blocks in these runs, which a real disk does not do.
  if (values.sparse) await run(site, uri, 'randwrite', gib, writes)
  await run(site, uri, 'randwrite', 1, writes / 4)
  // The long run lies between two others, because the speed of a machine drifts.
  await measure(site, uri, 'randwrite', 1, writes / 4)
  await measure(site, uri, 'randwrite', gib, writes)
  await measure(site, uri, 'randwrite', 1, writes / 4)
} finally {
  await site.down()
}
