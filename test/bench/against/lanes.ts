// Measures how the work of one volume divides among I/O threads, and what a busy volume leaves to a light
// one on its thread (docs/internals/lanes.md). Each workload has a cluster of its own. A revision without
// lanes ignores their settings, and so gives the figures of one thread.
import { join } from 'node:path'
import { envName } from '../../../src/common/config.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { readExposition } from '../../helpers/prometheus.ts'
import { blkioFio } from '../blkio-fio.ts'
import { fioJob, measure, parseFio, type Shape } from '../io/fio-result.ts'
import { createFilled, type Setup, volumeName } from './setup.ts'
import { readThreads, type Threads } from './threads.ts'

const volumeBytesMax = 2 ** 29

/** Sends 4 KiB requests at depth 256, and returns their number. */
type Load = (kind: 'read' | 'write') => Promise<number>

/**
 * Returns the processor time per request at depth 256 with eight I/O threads, through NBD and through
 * vhost-user. The division is forced, because a small machine has no idle cores. On a large one, the
 * busiest thread limits the volume.
 */
export function measureLanes(setup: Setup): Promise<Record<string, number>> {
  const settings = {
    [envName('data.io_threads')]: '8',
    [envName('data.lanes')]: '7',
    [envName('data.link_threads')]: '0',
    SHOAL_FORCE_LANES: 'steady',
  }
  return withCluster(setup, settings, async demo => {
    const bytes = Math.min(setup.sizes.volumeBytes, volumeBytesMax)
    const uri = await createFilled(demo, bytes)
    const nbd: Load = async kind => (await run(setup, uri, bytes, `rand${kind}`, 256)).ops
    const figures = await measureThreads(demo, 'nbd', nbd)
    // The client for vhost-user is built in a chroot.
    if (process.getuid?.() !== 0) return figures
    return { ...figures, ...(await measureThreads(demo, 'vhost', await vhost(setup, demo, bytes))) }
  })
}

async function vhost({ sizes }: Setup, demo: DemoCluster, bytes: number): Promise<Load> {
  const { uri } = await demo.json<{ uri: string }>(
    'p1',
    'export',
    'create',
    volumeName,
    '--vhost-user',
  )
  const fio = blkioFio()
  const engine = ['--ioengine=libblkio', '--libblkio_driver=virtio-blk-vhost-user', '--thread']
  // A request takes three entries of the queue.
  const target = [...engine, `--libblkio_path=${uri}`, '--libblkio_pre_start_props=queue-size=1024']
  return async kind => {
    const shape = { name: kind, rw: `rand${kind}`, blockBytes: 4096, depth: 256 } as const
    const output = await tool(...fio, ...fioJob(shape, sizes.seconds, bytes), ...target)
    return parseFio(output, shape).ops
  }
}

async function measureThreads(demo: DemoCluster, front: string, load: Load) {
  const home = `io-${await threadOf(demo, volumeName)}`
  const pids = demo.peers.map(peer => peer.data_pid!)
  const figures: Record<string, number> = {}
  for (const kind of ['read', 'write'] as const) {
    await demo.waitForFold()
    const before = pids.map(readThreads)
    const ops = await load(kind)
    const after = pids.map(readThreads)
    const used = [...ioThreadsUs(before[0]!, after[0]!)].map(([name, us]) => ({
      name,
      us: us / ops,
    }))
    const dataUs = after.flatMap((threads, peer) => usedSince(before[peer]!, threads))
    figures[`${front}_${kind}_busiest_us`] = Math.max(...used.map(({ us }) => us))
    figures[`${front}_${kind}_home_us`] = used.find(({ name }) => name === home)!.us
    figures[`${front}_${kind}_all_us`] = sumUs(used)
    figures[`${front}_${kind}_data_us`] = sumUs(dataUs) / ops
  }
  return figures
}

/** Reads a volume at depth 1, alone and beside a saturating volume that was placed on the same thread. */
export function measureSharedThread(setup: Setup): Promise<Record<string, number>> {
  return withCluster(setup, { [envName('data.io_threads')]: '2' }, async demo => {
    const bytes = Math.min(setup.sizes.volumeBytes, volumeBytesMax) / 4
    // Two of three volumes share a thread.
    const uris: string[][] = [[], []]
    for (const name of ['a', 'b', 'c']) {
      const uri = await createFilled(demo, bytes, name)
      uris[await threadOf(demo, name)]!.push(uri)
    }
    const [light, busy] = uris.find(all => all.length > 1)!
    await demo.waitForFold()
    const alone = await run(setup, light!, bytes, 'randread', 1)
    const [reads, writes] = await Promise.all([
      run(setup, light!, bytes, 'randread', 1),
      run(setup, busy!, bytes, 'randwrite', 128),
    ])
    return { reads: reads.iops, share: reads.iops / alone.iops, writes: writes.iops }
  })
}

async function withCluster<T>(
  { root }: Setup,
  settings: Record<string, string>,
  use: (demo: DemoCluster) => Promise<T>,
): Promise<T> {
  const demo = new DemoCluster(join(root, 'bin/shoal'))
  const earlier = { ...process.env }
  Object.assign(process.env, settings)
  try {
    await demo.up('--no-volume', '--disk-size', `${2.5 * volumeBytesMax}`, '--fill-disks')
    return await use(demo)
  } finally {
    for (const name of Object.keys(settings)) delete process.env[name]
    Object.assign(process.env, earlier)
    await demo.down()
  }
}

function run({ sizes }: Setup, uri: string, bytes: number, rw: Shape['rw'], depth: number) {
  const shape = { name: rw, rw, blockBytes: 4096, depth }
  return measure(shape, ['--ioengine=nbd', `--uri=${uri}`], sizes.seconds, bytes)
}

async function threadOf(demo: DemoCluster, volume: string): Promise<number> {
  const metrics = readExposition(await apiOf(demo.peer('p1').server).text('/metrics'))
  return metrics.get(`shoal_volume_io_thread{volume="${volume}"}`)!
}

/**
 * Returns the processor time in µs of each I/O thread of a data process, by its name. The kernel's
 * workers of one thread's ring count as one further thread.
 */
function ioThreadsUs(before: Threads, after: Threads): Map<string, number> {
  const isIoThread = (id: string) => /^io-\d/.test(after.get(id)?.name ?? '')
  const byName = new Map<string, number>()
  for (const { id, name, us } of usedSince(before, after)) {
    if (isIoThread(id) || isIoThread(name.replace('iou-wrk-', '')))
      byName.set(name, us + (byName.get(name) ?? 0))
  }
  return byName
}

function usedSince(before: Threads, after: Threads) {
  return [...after].map(([id, { name, us }]) => {
    return { id, name: name.trim(), us: us - (before.get(id)?.us ?? 0) }
  })
}

function sumUs(threads: readonly { us: number }[]): number {
  return threads.reduce((sum, { us }) => sum + us, 0)
}
