// The interfaces through which the table of features sends requests, each with its client.
import { existsSync } from 'node:fs'
import type { Reply } from '../../../src/api/contract.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { until } from '../../helpers/until.ts'
import { blkioFio } from '../blkio-fio.ts'
import { fioJob, parseFio, type Shape } from '../io/fio-result.ts'
import { runQemuBench } from '../io/iscsi.ts'
import type { Bench } from './bench.ts'

/** A workload. `more` has further arguments of fio. */
export type Load = Shape & { more?: string[] }

/** Runs a workload for about the duration of a load, and returns the number of its requests. */
export type Client = (load: Load) => Promise<number>

/** Makes a volume available at a peer. */
type Connect = (bench: Bench, volume: string, peer: string) => Promise<Client>

const trialRequests = 200
/** The longest step of `qemu-img bench`. */
const stepBytesMax = 2 ** 31

function fioClient(
  bench: Bench,
  volume: string,
  target: string[],
  fio: [string, ...string[]] = ['fio'],
): Client {
  const { seconds } = bench.conditions
  return async load => {
    const bytes = await bench.sizeOf(volume)
    // An unaligned load starts within the first block, and must not pass the end.
    const job = fioJob(load, seconds, load.more ? bytes - load.blockBytes : bytes)
    return parseFio(await tool(...fio, ...job, ...target, ...(load.more ?? [])), load).ops
  }
}

async function exportAs(bench: Bench, volume: string, peer: string, flag: string) {
  return (await bench.site.json<{ uri: string }>(peer, 'export', 'create', volume, flag)).uri
}

/** QEMU is the client, because Debian's fio has no iSCSI engine. */
async function connectIscsi(bench: Bench, name: string, isAtHead: boolean): Promise<Client> {
  const { site, conditions } = bench
  await site.run(`host create h --initiator ${initiators.unnamed} --no-chap`)
  await site.run(`export create ${name} --iscsi --host h`)
  let paths: Reply<'iscsi.show'>['paths'] = []
  await until('the optimized path', async () => {
    paths = (await site.api.call('iscsi.show', { params: { name } })).paths
    return paths.some(one => one.state === 'optimized')
  })
  const { uri } = paths.find(one => (one.state === 'optimized') === isAtHead)!
  const bytes = await bench.sizeOf(name)
  return async load => {
    // An odd number of requests near the golden ratio of the size visits all blocks, and scatters them.
    const scatter = Math.round((Math.min(bytes, stepBytesMax) / load.blockBytes) * 0.618) | 1
    const step = load.blockBytes * (load.rw.startsWith('rand') ? scatter : 1)
    const rate = await runQemuBench(uri, load, trialRequests, step)
    const count = Math.ceil(rate * conditions.seconds)
    await runQemuBench(uri, load, count, step)
    return trialRequests + count
  }
}

export const interfaces: Record<string, Connect> = {
  NBD: async (bench, volume, peer) =>
    fioClient(bench, volume, [
      '--ioengine=nbd',
      `--uri=${await exportAs(bench, volume, peer, '--nbd')}`,
    ]),
  ublk: async (bench, volume, peer) => {
    const attach = ['attach', volume, '--via', 'ublk', '--no-probe']
    const { device } = await bench.site.json<Reply<'device.attach'>>(peer, ...attach)
    const file = [`--filename=${device}`, '--allow_file_create=0', '--direct=1']
    return fioClient(bench, volume, ['--ioengine=io_uring', ...file])
  },
  'vhost-user': async (bench, volume, peer) => {
    const engine = ['--ioengine=libblkio', '--libblkio_driver=virtio-blk-vhost-user', '--thread']
    const path = await exportAs(bench, volume, peer, '--vhost-user')
    return fioClient(bench, volume, [...engine, `--libblkio_path=${path}`], blkioFio())
  },
  iSCSI: (bench, volume) => connectIscsi(bench, volume, true),
  'iSCSI at another gateway': (bench, volume) => connectIscsi(bench, volume, false),
}

/** Returns why this machine cannot measure an interface, or null if it can. */
export function obstacleTo(name: string): string | null {
  if (name === 'ublk' && !existsSync('/dev/ublk-control')) return 'run modprobe ublk_drv'
  const needsRoot = name === 'ublk' || name === 'vhost-user'
  return needsRoot && process.getuid?.() !== 0 ? 'it needs root' : null
}
