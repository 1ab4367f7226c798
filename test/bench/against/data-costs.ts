// The workloads of the comparison that measure what encryption, compression, erasure coding, remote reads and
// uncached checksums cost. The baseline must be release 1.1 or newer.
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { WideClient } from '../../helpers/cluster/wide-client.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { clusterCpuSeconds, readCosts } from '../io/costs.ts'
import { measure } from '../io/fio-result.ts'
import { readBlock } from '../stalls/client.ts'
import { createFilled, measureIo, quarter, type Setup } from './setup.ts'
import { threadsUs } from './threads.ts'

const mib = 2 ** 20
/** A read caches the checksums of 128 KiB, and reads ahead if those before are cached. */
const missStrideBytes = 2 ** 18

const shoal = (demo: DemoCluster, line: string) => demo.json('p1', ...line.split(' '))
const fio = (uri: string, job: string) =>
  tool('fio', '--name=job', '--ioengine=nbd', `--uri=${uri}`, ...job.split(' '))
const fill = (uri: string, bytes: number) =>
  fio(uri, `--rw=write --bs=1M --iodepth=4 --size=${bytes}`)

async function createExported(demo: DemoCluster, name: string, bytes: number, flag: string) {
  await shoal(demo, `volume create ${name} --size=${bytes} ${flag}`)
  return (await exportAt(apiOf(demo.peer('p1').server), name, { limitMs: hangGuardMs })).uri
}

export async function measureEncrypted(setup: Setup) {
  const [{ demo }, bytes] = [setup, setup.sizes.volumeBytes / 4]
  await shoal(demo, `key create --recovery-file ${join(demo.dir, 'recovery-key')}`)
  const uri = await createExported(demo, 'secret', bytes, '--encrypt')
  await fill(uri, bytes)
  await demo.waitForFold()
  return measureIo(quarter(setup, uri), 'read', 8, mib)
}

/** The data is the executable of Node.js, which has code, tables and text. */
export async function measurePacked(setup: Setup) {
  const [{ demo }, image] = [setup, join(setup.demo.dir, 'image')]
  const volumeBytes =
    Math.floor(Math.min(setup.sizes.volumeBytes / 4, statSync(process.execPath).size) / mib) * mib
  writeFileSync(image, readFileSync(process.execPath).subarray(0, volumeBytes))
  const disks = await apiOf(demo.peer('p1').server).call('disk.list')
  const { id } = disks.find(disk => disk.peer === 'p1')!
  const usedBytes = async () => (await demo.measuredDisk('p1', id)).stats.used_bytes
  const before = await usedBytes()
  const uri = await createExported(demo, 'packed', volumeBytes, '--compress')
  await tool('qemu-img', 'convert', '-n', '-f', 'raw', '-O', 'raw', image, uri)
  await demo.waitForFold()
  await shoal(demo, 'volume compress packed --wait')
  const space = ((await usedBytes()) - before) / volumeBytes
  return {
    space,
    ...(await measureIo({ ...setup, uri, sizes: { ...setup.sizes, volumeBytes } }, 'randread', 32)),
  }
}

/** Reads as in the comparison with Ceph, so that all data crosses TCP. */
export async function measureRemoteRead({ demo, root, sizes }: Setup) {
  const [client, bytes] = [
    new WideClient(demo, 1, join(root, 'bin/shoal')),
    Math.min(2 ** 30, sizes.volumeBytes / 4),
  ]
  try {
    await client.join()
    await client.attach()
    const uri = client.uris[0]!
    await fill(uri, bytes)
    await demo.waitForFold()
    const pids = [client.dataPid(), ...demo.peers.map(peer => peer.data_pid)]
    const processes = pids.map(data_pid => ({ pid: null, data_pid }))
    const before = clusterCpuSeconds(processes)
    const shape = { name: 'read', rw: 'read', blockBytes: mib, depth: 8 } as const
    const { iops, ops } = await measure(
      shape,
      ['--ioengine=nbd', `--uri=${uri}`],
      sizes.seconds,
      bytes,
    )
    return { iops, data_us: ((clusterCpuSeconds(processes) - before) * 1e6) / ops }
  } finally {
    await client.stop()
  }
}

/** Runs on six peers of its own. It counts the bytes of data logs, cells and checkpoints. */
export async function measureCodes({ root, sizes }: Setup) {
  const [demo, bytes] = [new DemoCluster(join(root, 'bin/shoal')), sizes.volumeBytes / 2]
  const amplification = async (uri: string, written: number, job: string) => {
    await demo.waitForFold()
    const before = await readCosts(demo.peers)
    await fio(uri, `${job} --size=${bytes} --io_size=${written}`)
    await demo.waitForFold()
    return ((await readCosts(demo.peers)).disk_bytes - before.disk_bytes) / written
  }
  try {
    await demo.up('--peers', '6', '--disk-size', `${Math.max(2 ** 29, 2 * bytes)}`, '--no-volume')
    const figures: Record<string, number> = {}
    let uri = ''
    for (const [code, size] of [
      ['2+1', '64k'],
      ['4+2', '128k'],
    ] as const) {
      const name = `coded-${size}`
      await shoal(demo, `policy create ${name} --ec ${code}`)
      uri = await createFilled(demo, bytes, name, name)
      figures[`${code}_sequential`] = await amplification(
        uri,
        bytes / 4,
        `--rw=write --bs=${size} --iodepth=8`,
      )
      figures[`${code}_random`] = await amplification(
        uri,
        bytes / 16,
        '--rw=randwrite --bs=4k --iodepth=32',
      )
    }
    return { ...figures, rebuild_us: await measureShardRebuild(demo, uri, bytes) }
  } finally {
    await demo.down()
  }
}

/** Overwrites a 4+2 volume while a peer is down, which then has to decode all of its shards. */
async function measureShardRebuild(demo: DemoCluster, uri: string, bytes: number) {
  await demo.act('kill', 'p6')
  await fill(uri, bytes)
  await demo.act('start', 'p6')
  await demo.waitHealthy()
  return threadsUs([demo.peer('p6').data_pid!], /^store-/) / (bytes / 4 / mib)
}

/**
 * On a full, large disk nearly every request misses the checksum cache. So does the first one
 * of each chunk after a restart, which this compares with the second. It runs on one peer of its own,
 * so no other cost hides the difference.
 */
export async function measureChecksumMisses({ root, sizes }: Setup) {
  const [demo, bytes] = [new DemoCluster(join(root, 'bin/shoal')), 2 * sizes.volumeBytes]
  try {
    await demo.up('--peers', '1', '--disk-size', `${2 * bytes}`, '--no-volume')
    const uri = await createFilled(demo, bytes)
    // A scrub ends with all checksums in their pages.
    await shoal(demo, 'disk scrub 1 --wait')
    const run = async (op: 'read' | 'write', depth: number) => {
      const log = writeIoLog(join(demo.dir, 'iolog'), op, bytes)
      const usedUs = () => threadsUs([demo.peer('p1').data_pid!], /^(io|store|link)/)
      const before = usedUs()
      await fio(uri, `--read_iolog=${log} --iodepth=${depth}`)
      await demo.waitForFold()
      return usedUs() - before
    }
    const figures: Record<string, number> = {}
    for (const [op, depth] of [
      ['read', 1],
      ['read', 32],
      ['write', 32],
    ] as const) {
      await demo.act('stop', 'p1')
      await demo.act('start', 'p1')
      await readBlock(uri)
      // This loads the index, and no checksum.
      await tool('qemu-img', 'map', '--output=json', '-f', 'raw', uri)
      figures[`${op}_${depth}`] = (await run(op, depth)) / (await run(op, depth))
    }
    return figures
  } finally {
    await demo.down()
  }
}

/** Writes an I/O log for fio that visits one block of each stride in a scattered order. */
function writeIoLog(path: string, op: string, bytes: number): string {
  const [count, prime] = [Math.floor(bytes / missStrideBytes), 1_000_003]
  const requests = Array.from(
    { length: count },
    (_, at) => `job ${op} ${((at * prime) % count) * missStrideBytes} 4096`,
  )
  writeFileSync(path, ['fio version 2 iolog', 'job add', 'job open', ...requests, ''].join('\n'))
  return path
}
