// Runs the workloads of the comparison on a new cluster of each build. It uses only the commands and
// API routes that every revision since 7fc13e11 has.

import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, rmSync, statSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { poll } from '../../../src/common/clock.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { isHealthy } from '../../helpers/cluster/health.ts'
import { addPlainTarget } from '../../helpers/cluster/plain-target.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { clusterCpuSeconds } from '../io/costs.ts'
import { measure, type Shape } from '../io/fio-result.ts'
import {
  measureChecksumMisses,
  measureCodes,
  measureEncrypted,
  measurePacked,
  measureRemoteRead,
} from './data-costs.ts'
import { measureLanes, measureSharedThread } from './lanes.ts'
import { median } from './median.ts'
import { measureMemory, measureRestart } from './processes.ts'
import { createFilled, measureIo, quarter, type Setup, type Sizes, volumeName } from './setup.ts'
import { measureUblkLanes } from './ublk-lanes.ts'

/** The figures of one build in one round, by the keys that `rows` in ./table.ts uses. */
export type Sample = Record<string, number>

/** The longest time that a scrub or a rebuild may take. */
const limitMs = 3_600_000
const pollMs = 100
const creationsMax = 200
const versionRuns = 15
const snapshotCount = 100
const chunkBytes = 128 * 1024

/** The workloads in the order in which they run. */
export const workloads = {
  memory: ({ demo, sizes }: Setup) => measureMemory(demo, 3 * sizes.seconds),
  restart: ({ demo, sizes }: Setup) => measureRestart(demo, Math.ceil(sizes.seconds / 2)),
  version: measureVersion,
  'new-read-1': (setup: Setup) => measureNew(setup, 'randread'),
  'new-write-1': (setup: Setup) => measureNew(setup, 'randwrite'),
  'read-1': (setup: Setup) => measureSettled(setup, 'randread'),
  'read-32': (setup: Setup) => measureIo(setup, 'randread', 32),
  scrub: measureScrub,
  'write-1': (setup: Setup) => measureSettled(setup, 'randwrite'),
  'write-4': (setup: Setup) => measureIo(setup, 'randwrite', 4),
  'write-16': (setup: Setup) => measureIo(setup, 'randwrite', 16),
  'write-32': (setup: Setup) => measureIo(setup, 'randwrite', 32),
  'write-1m': (setup: Setup) => measureIo(setup, 'write', 8, 2 ** 20),
  'coded-read-32': (setup: Setup) => measureCoded(setup, 'randread'),
  'coded-read-1m': (setup: Setup) => measureCoded(setup, 'read', 8, 2 ** 20),
  'coded-write-32': (setup: Setup) => measureCoded(setup, 'randwrite'),
  encrypted: measureEncrypted,
  packed: measurePacked,
  codes: measureCodes,
  misses: measureChecksumMisses,
  snapshots: measureSnapshots,
  'neighbour-4k': (setup: Setup) => measureNeighbour(setup, 4096, 128),
  'neighbour-1m': (setup: Setup) => measureNeighbour(setup, 2 ** 20, 32),
  lanes: measureLanes,
  'ublk-lanes': measureUblkLanes,
  'shared-thread': measureSharedThread,
  restore: measureRestore,
  rebuild: measureRebuild,
  create: measureCreation,
  // Its client stays a member, so the cluster is not healthy afterwards.
  'remote-read-1m': measureRemoteRead,
}

export type Workload = keyof typeof workloads

/** The names that stand for several workloads. */
export const workloadGroups: Record<string, Workload[]> = {
  // What lanes gain and what they cost (docs/internals/lanes.md).
  'all-lanes': [
    'read-1',
    'read-32',
    'write-1',
    'write-32',
    'write-1m',
    'lanes',
    'ublk-lanes',
    'shared-thread',
  ],
}

/**
 * Starts three peers of each checkout in `roots`, and returns one sample for each. A workload runs on
 * all clusters in turn before the next one starts, because the speed of a machine can drift.
 */
export async function runWorkloads(roots: string[], names: Workload[], sizes: Sizes) {
  const sides = roots.map(root => {
    const demo = new DemoCluster(join(root, 'bin/shoal'))
    return { demo, root, sizes, uri: '', filledMs: 0, sample: {} as Sample }
  })
  const needsData = (name: Workload) =>
    !['memory', 'restart', 'version', 'create', 'codes', 'misses'].includes(name) &&
    !['lanes', 'ublk-lanes', 'shared-thread'].includes(name) &&
    !name.startsWith('new-')
  // The volumes of the earlier workloads still exist when a restore adds two more.
  const volumesPerDisk = names.includes('restore') && names.length > 1 ? 4 : 2.5
  const diskBytes = Math.max(2 ** 29, volumesPerDisk * sizes.volumeBytes)
  const disks = names.some(needsData) ? ['--disk-size', `${diskBytes}`, '--fill-disks'] : []
  try {
    for (const { demo } of sides) await demo.up(...disks)
    for (const name of names) {
      for (const side of sides.filter(one => needsData(name) && one.uri === '')) {
        side.uri = await createFilled(side.demo, sizes.volumeBytes)
        side.filledMs = performance.now()
      }
      for (const side of sides) {
        for (const { demo } of sides) await demo.waitForFold()
        const figures: Sample = await workloads[name](side)
        const entries = Object.entries(figures)
        for (const [key, value] of entries) side.sample[`${name}.${key}`] = value
        const summary = entries.map(([key, value]) => `${key} ${value.toFixed(2)}`).join(', ')
        process.stderr.write(`  ${name}: ${summary}\n`)
      }
    }
    return sides.map(side => side.sample)
  } finally {
    await Promise.all(sides.map(side => side.demo.down()))
  }
}

/** Runs at depth 1 once the work that follows the start of a cluster has ended. */
async function measureSettled(setup: Setup, rw: Shape['rw']) {
  await setup.demo.waitHealthy()
  await sleep(Math.max(0, setup.filledMs + 3_000 * setup.sizes.seconds - performance.now()))
  return measureIo(setup, rw, 1)
}

/** Runs at depth 1 on a cluster of its own, as soon as that has started and a volume is filled. */
async function measureNew(setup: Setup, rw: Shape['rw']) {
  const demo = new DemoCluster(join(setup.root, 'bin/shoal'))
  const sizes = { ...setup.sizes, volumeBytes: Math.min(setup.sizes.volumeBytes, 2 ** 27) }
  try {
    await demo.up('--fill-disks')
    const uri = await createFilled(demo, sizes.volumeBytes)
    return await measureIo({ ...setup, demo, uri, sizes }, rw, 1)
  } finally {
    await demo.down()
  }
}

async function measureCoded(setup: Setup, rw: Shape['rw'], depth = 32, blockBytes = 4096) {
  const { demo, sizes } = setup
  if (setup.codedUri === undefined) {
    await demo.json('p1', 'policy', 'create', 'coded', '--ec', '2+1')
    setup.codedUri = await createFilled(demo, sizes.volumeBytes / 4, 'coded', 'coded')
    await demo.waitForFold()
  }
  return measureIo(quarter(setup, setup.codedUri), rw, depth, blockBytes)
}

/**
 * Each layer holds one block in every tenth chunk, so a read passes about ten that touch it. The peer
 * generates the reads itself, because the cost of NBD would hide that of the layers.
 */
async function measureSnapshots(setup: Setup) {
  const [{ demo }, bytes] = [setup, setup.sizes.volumeBytes / 4]
  const uri = await createFilled(demo, bytes, 'deep')
  const api = apiOf(demo.peer('p1').server)
  const read = async () => {
    await demo.waitForFold()
    const body = {
      rw: 'randread',
      depth: 32,
      block_size: 4096,
      seconds: setup.sizes.seconds,
    } as const
    return (await api.call('volume.bench', { params: { name: 'deep' }, body })).requests_per_second
  }
  const flat = await read()
  const chunks = Array.from({ length: Math.floor(bytes / chunkBytes) }, (_, chunk) => chunk)
  for (let index = 0; index < snapshotCount; index++) {
    const body = { snapshots: [`deep@s${index}`], keep_ms: null, lock_ms: null, freeze: false }
    await api.call('snapshot.create', { body })
    const offset = Math.floor(index / 10) * 4096
    const touched = chunks.filter(chunk => chunk % 10 === index % 10)
    const writes = touched.map(chunk => `--cmd=aio_write -q ${chunk * chunkBytes + offset} 4096`)
    await tool('qemu-io', '--format=raw', ...writes, '--cmd=aio_flush', uri)
  }
  const deep = await read()
  return { iops: deep, share: deep / flat }
}

/** Runs a volume at depth 1 beside one that writes `blockBytes` at `depth`. */
async function measureNeighbour(setup: Setup, blockBytes: number, depth: number) {
  const { demo, uri, sizes } = setup
  const lightBytes = sizes.volumeBytes / 4
  setup.lightUri ??= await createFilled(demo, lightBytes, 'light')
  const run = async (shape: Omit<Shape, 'name'>, target: string, bytes: number) => {
    const options = ['--ioengine=nbd', `--uri=${target}`]
    return (await measure({ name: shape.rw, ...shape }, options, sizes.seconds, bytes)).iops
  }
  const busy = () => run({ rw: 'randwrite', blockBytes, depth }, uri, sizes.volumeBytes)
  const light = (rw: Shape['rw']) =>
    run({ rw, blockBytes: 4096, depth: 1 }, setup.lightUri!, lightBytes)
  const alone = await busy()
  const [writes, beside_writes] = await Promise.all([light('randwrite'), busy()])
  const [reads, beside_reads] = await Promise.all([light('randread'), busy()])
  return { alone, writes, beside_writes, reads, beside_reads }
}

/** Returns the rate in MiB/s at which the volume is processed until `isDone` returns true. */
async function rateUntil({ volumeBytes }: Sizes, isDone: () => Promise<boolean>) {
  const startMs = performance.now()
  if (!(await poll(limitMs, pollMs, async () => (await isDone()) || undefined)))
    throw new Error(`the task did not finish within ${limitMs / 60_000} minutes`)
  return { mib_s: volumeBytes / 2 ** 20 / ((performance.now() - startMs) / 1000) }
}

/** Restores a full backup of half the size. The baseline must have backups, as release 1.0 does. */
async function measureRestore({ demo, sizes }: Setup) {
  const [api, volumeBytes] = [apiOf(demo.peer('p1').server), sizes.volumeBytes / 2]
  const shoal = (line: string) => demo.json('p1', ...line.split(' '))
  const directory = join(demo.dir, 'backups')
  mkdirSync(directory)
  const help = async (line: string) => (await demo.shoal('p1', ...line.split(' '))).stdout
  await shoal(await addPlainTarget(help, 'bench', directory))
  await createVolume(api, 'saved', volumeBytes)
  const { id, uri } = await exportAt(api, 'saved', { limitMs: hangGuardMs })
  const job = ['--name=fill', '--rw=write', '--bs=1M', '--iodepth=4', `--size=${volumeBytes}`]
  const content = ['--refill_buffers', '--buffer_compress_percentage=50']
  await tool('fio', ...job, ...content, '--ioengine=nbd', `--uri=${uri}`)
  await api.call('export.delete', { params: { id }, query: { force: true } })
  await shoal('backup create saved --to bench --wait')
  await demo.waitForFold()
  const source = { target: 'bench', volume: 'saved', snapshot: null }
  const body = { ...source, name: 'restored', policy: null, skip_damaged: false }
  await api.call('backup.restore', { body })
  const isDone = async () => {
    const [restore] = (await api.call('backup.status')).restores
    if (restore?.error) throw new Error(`the restore failed: ${JSON.stringify(restore.error)}`)
    return !restore
  }

  const rate = await rateUntil({ ...sizes, volumeBytes }, isDone)
  for (const name of ['saved', 'restored']) {
    const recycled = await api.call('volume.delete', { params: { name } })
    await api.call('volume.purge', { params: { name: recycled!.name } })
  }
  rmSync(directory, { recursive: true })
  return rate
}

async function measureScrub({ demo, sizes }: Setup) {
  const [api, params] = [apiOf(demo.peer('p1').server), { name: volumeName }]
  const query = { id: (await api.call('volume.scrub', { params })).id }
  const isDone = async () => (await api.call('volume.scrubbed', { params, query }))!.is_done
  return rateUntil(sizes, isDone)
}

/** The time runs from when the peer has started, and includes formatting the wiped disk. */
async function measureRebuild({ demo, sizes }: Setup) {
  const ownDisk = async () =>
    (await apiOf(demo.peer('p3').server).call('disk.list')).find(disk => disk.peer === 'p3')!
  const { path } = await ownDisk()
  await demo.act('kill', 'p3')
  await demo.waitFor('p3 down', ({ peers }) => peers.some(peer => peer.state === 'down'))
  const { size } = statSync(path)
  truncateSync(path, 0)
  truncateSync(path, size)
  await demo.act('start', 'p3')
  // Releases before 1.2 format a blank disk unasked, and refuse this.
  await demo.shoal('p3', 'disk', 'add', path)
  // The cluster appears healthy until it notices that the disk is blank.
  const copiedBytes = async () => (await ownDisk()).stats?.direct_bytes ?? 0
  const isFilled = async () => (await copiedBytes()) >= 0.9 * sizes.volumeBytes
  const status = () => apiOf(demo.peer('p1').server).call('status.show')
  return rateUntil(sizes, async () => (await isFilled()) && isHealthy(await status()))
}

async function measureCreation({ demo, sizes }: Setup) {
  const api = apiOf(demo.peer('p1').server)
  const count = Math.min(creationsMax, 10 + Math.ceil(sizes.volumes / 10))
  let next = 0
  const create = async (volumes: number) => {
    const [times, cpuBefore] = [[] as number[], clusterCpuSeconds(demo.peers)]
    while (times.length < volumes) {
      const startMs = performance.now()
      await createVolume(api, `v${next++}`, 2 ** 30)
      times.push(performance.now() - startMs)
    }
    const cpu_ms = ((clusterCpuSeconds(demo.peers) - cpuBefore) * 1000) / volumes
    return { ms: median(times), cpu_ms }
  }
  // Without a warm-up, compiling the JavaScript would make the first volumes seem expensive.
  await create(count)
  while (next > 0) {
    // A baseline without a recycle bin replies with null, and would reject the query `purge`.
    const recycled = await api.call('volume.delete', { params: { name: `v${--next}` } })
    if (recycled) await api.call('volume.purge', { params: { name: recycled.name } })
  }
  const isPurged = async () => (await api.call('volume.list')).length <= 2 || undefined
  await poll(hangGuardMs, pollMs, isPurged)
  const first = await create(count)
  await create(Math.max(0, sizes.volumes - count))
  const last = await create(count)
  const growth = { growth: last.ms / first.ms, cpu_growth: last.cpu_ms / first.cpu_ms }
  return { first_ms: first.ms, last_ms: last.ms, last_cpu_ms: last.cpu_ms, ...growth }
}

async function measureVersion({ demo, root }: Setup) {
  const node = (await tool(join(root, 'bin/with-node'), '-p', 'process.execPath')).trim()
  const shoal = () => timeCommand(join(root, 'bin/shoal'), 'version', '--server', server)
  const { server } = demo.peer('p1')
  // The first run fills the caches.
  shoal()
  const runs = Array.from({ length: versionRuns }, () => ({
    node: timeCommand(node, '-e', '0'),
    shoal: shoal(),
  }))
  const ms = (side: 'node' | 'shoal') => median(runs.map(run => run[side].ms))
  const ticks = (side: 'node' | 'shoal') => runs.reduce((sum, run) => sum + run[side].ticks, 0)
  return { times: ms('shoal') / ms('node'), cpu_times: ticks('shoal') / ticks('node') }
}

/** Returns the elapsed time of a command, and its CPU time in clock ticks. */
function timeCommand(command: string, ...args: string[]): { ms: number; ticks: number } {
  const childTicks = () => {
    const fields = readFileSync('/proc/self/stat', 'utf8').split(') ').at(-1)!.split(' ')
    return Number(fields[13]) + Number(fields[14])
  }
  const [before, startMs] = [childTicks(), performance.now()]
  execFileSync(command, args)
  return { ms: performance.now() - startMs, ticks: childTicks() - before }
}
