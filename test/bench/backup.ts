// `npm run bench -- --part backup`: measures the processor time of backups and restores with an encrypted
// target in MinIO, the download for one small file, and the requests for a long chain. With `--against`, it
// prints the ratios to a revision.
import { statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { parseSize } from '../../src/common/units.ts'
import { createVolume } from '../helpers/cluster/api.ts'
import { BucketSite } from '../helpers/cluster/bucket-site.ts'
import { tool } from '../helpers/cluster/demo-cluster.ts'
import { noise } from '../helpers/cluster/site.ts'
import { shoalPath } from '../helpers/run-shoal.ts'
import { median } from './against/median.ts'
import { builtProgram } from './against/revision.ts'
import { clusterCpuSeconds } from './io/costs.ts'

const [MiB, GiB] = [2 ** 20, 2 ** 30]
const { values } = parseArgs({
  options: {
    part: { type: 'string' },
    against: { type: 'string' },
    'build-dir': { type: 'string' },
    rows: { type: 'string', default: 'time,file,requests' },
    rounds: { type: 'string', default: '3' },
    /** The data of each backup whose time is measured. */
    size: { type: 'string', default: '512MiB' },
    /** The real files. For the row `file`, they must fit into 2 GiB. */
    files: { type: 'string', default: '/usr/share' },
  },
})
const dataBytes = parseSize(values.size)

/** Processor seconds per GiB, by the name of the row. */
type Times = Record<string, number>

async function withSite<T>(
  program: string,
  diskBytes: number,
  work: (site: BucketSite) => Promise<T>,
) {
  const site = new BucketSite(program)
  try {
    await site.start(`${diskBytes}`)
    await site.store.createBucket('bench')
    return await work(site)
  } finally {
    await site.stop()
  }
}

async function createFrom(site: BucketSite, name: string, path: string): Promise<void> {
  await createVolume(site.api, name, statSync(path).size)
  await site.withExport(name, uri => tool('nbdcopy', '--destination-is-zero', path, uri))
}

async function measureTimes(site: BucketSite): Promise<Times> {
  await site.addTarget('bench', 'bench', site.store.flags)
  const path = join(site.dir, 'content')
  const contents = {
    'random data': async () => writeFileSync(path, noise(1, dataBytes)),
    'real files': () => tool('sh', '-c', `tar -c ${values.files} | head -c ${dataBytes} > ${path}`),
  }
  const times: Times = {}
  const timed = async <T>(row: string, work: () => Promise<T>) => {
    await site.waitForFold()
    const control = [{ pid: site.peer('p1').pid, data_pid: null }]
    const [allBefore, controlBefore] = [clusterCpuSeconds(site.peers), clusterCpuSeconds(control)]
    const result = await work()
    const gibibytes = statSync(path).size / GiB
    times[row] = (clusterCpuSeconds(site.peers) - allBefore) / gibibytes
    times[`${row}, control process`] = (clusterCpuSeconds(control) - controlBefore) / gibibytes
    return result
  }
  for (const [kind, create] of Object.entries(contents)) {
    const name = kind.replace(' ', '-')
    await create()
    await createFrom(site, name, path)
    const snapshot = await timed(`backup of ${kind}`, () => site.backUp(name, 'bench'))
    await timed(`restore of ${kind}`, () => site.restore('bench', name, snapshot, `${name}-copy`))
  }
  return times
}

async function printTimes(): Promise<void> {
  const rounds: Times[][] = []
  for (let round = 0; round < Number(values.rounds); round++) {
    const sides: Times[] = []
    for (const program of programs) sides.push(await withSite(program, 6 * dataBytes, measureTimes))
    rounds.push(sides)
  }
  for (const row of Object.keys(rounds[0]![0]!)) {
    const of = (figure: (sides: Times[]) => number) => median(rounds.map(figure)).toFixed(2)
    const ratioOf = ([now, old]: Times[]) => now![row]! / old![row]!
    const eachRatio = () => rounds.map(sides => ratioOf(sides).toFixed(2)).join(', ')
    const comparison = values.against
      ? `, before ${of(([, old]) => old![row]!)}, ratio ${of(ratioOf)} (${eachRatio()})`
      : ''
    console.log(`${row}: ${of(([now]) => now![row]!)} processor seconds per GiB${comparison}`)
  }
}

/**
 * Creates an ext4 image of 2 GiB, into which the kernel copies the files. `mkfs.ext4 -d` would give no
 * directory an index, so a lookup would read all blocks of a large one
 * (test/upstream-faults/mke2fs-unindexed-directories.sh).
 */
async function createFileSystem(image: string, mountPoint: string): Promise<void> {
  await tool('mkfs.ext4', '-q', image, '2G')
  await tool('mount', '--mkdir', '-o', 'loop', image, mountPoint)
  const copy = tool('cp', '--archive', `${values.files}/.`, mountPoint)
  await copy.finally(() => tool('umount', mountPoint))
}

/** Mounts an ext4 backup of 2 GiB, and reads one small file in the middle of its tree. Needs root. */
async function printDownloads(site: BucketSite): Promise<void> {
  await site.addTarget('bench')
  const [image, mountPoint] = [join(site.dir, 'ext4'), join(site.dir, 'mnt')]
  await createFileSystem(image, mountPoint)
  await createFrom(site, 'ext4', image)
  const snapshot = await site.backUp('ext4', 'bench')
  const small = await tool('find', values.files, '-type', 'f', '-size', '8', '-printf', '%P\n')
  const names = small.trim().split('\n').sort()
  const name = names[names.length >> 1]!
  const file = await site.proxy.count(async () => {
    await site.run(`mount bench/ext4 ${mountPoint}`)
    // A read in this process would block the proxy, which has to deliver its data.
    const comparison = tool('cmp', join(mountPoint, name), join(values.files, name))
    await comparison.finally(() => site.run(`umount ${mountPoint}`))
  })
  const restore = await site.proxy.count(() => site.restore('bench', 'ext4', snapshot, 'copy'))
  const [some, all] = [file.downloadedBytes / MiB, restore.downloadedBytes / MiB]
  const ratio = (some / all).toFixed(3)
  console.log(`${name}: ${some.toFixed(1)} MiB, the restore ${all.toFixed(1)} MiB, ratio ${ratio}`)
}

/** Takes 60 backups of one volume and verifies them. Returns the number of requests for each row. */
async function countRequests(site: BucketSite): Promise<Record<string, number>> {
  await site.addTarget('bench')
  await createVolume(site.api, 'chain', MiB)
  await site.write('chain', Buffer.alloc(MiB), 0, noise(1, MiB))
  const counts: number[] = []
  while (counts.length < 60) {
    const { requests } = await site.proxy.count(() => site.backUp('chain', 'bench'))
    // The others save the configuration, at any time after a backup.
    counts.push(requests.filter(one => one.includes('chain')).length)
  }
  const { requests } = await site.proxy.count(() => site.run('backup verify bench/chain'))
  return { 'second backup': counts[1]!, '60th backup': counts[59]!, verification: requests.length }
}

async function printRequests(): Promise<void> {
  const sides = programs.map(program => withSite(program, 256 * MiB, countRequests))
  const [now, old] = await Promise.all(sides)
  for (const [row, count] of Object.entries(now!)) {
    const comparison = old ? `, before ${old[row]}, ratio ${(count / old[row]!).toFixed(3)}` : ''
    console.log(`${row}: ${count} requests${comparison}`)
  }
}

const programs = [
  shoalPath,
  ...(values.against ? [builtProgram(values.against, values['build-dir'])] : []),
]
const rows = values.rows.split(',')
if (rows.includes('time')) await printTimes()
if (rows.includes('file')) await withSite(shoalPath, 6 * GiB, printDownloads)
if (rows.includes('requests')) await printRequests()
