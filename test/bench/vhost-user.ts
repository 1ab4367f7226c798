// `npm run bench -- --part vhost-user`: compares vhost-user-blk with NBD on one volume with three replicas
// on tmpfs. fio is the client of both. It exits with 1 if a gated row misses its target.
import { cpus } from 'node:os'
import { parseArgs } from 'node:util'
import { envName } from '../../src/common/config.ts'
import { DemoCluster, tool } from '../helpers/cluster/demo-cluster.ts'
import { median } from './against/median.ts'
import { blkioFio } from './blkio-fio.ts'
import { fioJob, parseFio, type Shape } from './io/fio-result.ts'

const sides = ['nbd', 'vhost'] as const
/** The arguments with which fio selects each export. */
type Targets = Record<(typeof sides)[number], string[]>

const [small, large, volumeBytes] = [4096, 2 ** 20, 256 * 2 ** 20]
/** `target` is the least ratio of vhost-user to NBD. */
const workloads: (Shape & { target?: number })[] = [
  { name: '4 KiB random read, QD 1', rw: 'randread', blockBytes: small, depth: 1 },
  { name: '4 KiB random read, QD 32', rw: 'randread', blockBytes: small, depth: 32, target: 1.5 },
  { name: '1 MiB read, QD 1', rw: 'read', blockBytes: large, depth: 1 },
  { name: '1 MiB read, QD 8', rw: 'read', blockBytes: large, depth: 8, target: 1.5 },
  { name: '4 KiB random write, QD 1', rw: 'randwrite', blockBytes: small, depth: 1 },
  { name: '4 KiB random write, QD 32', rw: 'randwrite', blockBytes: small, depth: 32 },
  { name: '1 MiB write, QD 8', rw: 'write', blockBytes: large, depth: 8 },
]

const { values } = parseArgs({
  options: {
    part: { type: 'string' },
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '2' },
    json: { type: 'boolean', default: false },
  },
})
const fio = blkioFio()

async function measure(demo: DemoCluster, targets: Targets, shape: (typeof workloads)[number]) {
  const rates = { nbd: [] as number[], vhost: [] as number[] }
  const job = fioJob(shape, Number(values.seconds), volumeBytes)
  for (let round = 0; round < Number(values.rounds); round++) {
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      await demo.waitForFold()
      rates[side].push(parseFio(await tool(...fio, ...job, ...targets[side]), shape).iops)
    }
  }
  return {
    name: shape.name,
    nbd: Math.round(median(rates.nbd)),
    vhost: Math.round(median(rates.vhost)),
    ratio: median(rates.vhost.map((rate, round) => rate / rates.nbd[round]!)),
    target: shape.target ?? null,
    rounds: rates,
  }
}

async function compare(demo: DemoCluster) {
  await demo.up('--disk-size', '1GiB', '--fill-disks', '--no-volume')
  await demo.json('p1', 'volume', 'create', 'bench', '--size', `${volumeBytes}`)
  const exportAs = async (flag: string) =>
    (await demo.json<{ uri: string }>('p1', 'export', 'create', 'bench', flag)).uri
  const nbd = ['--ioengine=nbd', `--uri=${await exportAs('--nbd')}`]
  const vhost = [
    ...['--ioengine=libblkio', '--libblkio_driver=virtio-blk-vhost-user', '--thread'],
    `--libblkio_path=${await exportAs('--vhost-user')}`,
  ]
  await tool(...fio, '--name=fill', '--rw=write', '--bs=1M', `--size=${volumeBytes}`, ...nbd)
  await demo.waitHealthy()
  const rows = []
  for (const shape of workloads) {
    rows.push(await measure(demo, { nbd, vhost }, shape))
    console.error(`${shape.name}: ${rows.at(-1)!.ratio.toFixed(2)}`)
  }
  return rows
}

process.env.TMPDIR = '/dev/shm'
// This restores the default of a peer, which the demo lowers.
process.env[envName('data.memory')] = '512MiB'
const demo = new DemoCluster()
const rows = await compare(demo).finally(() => demo.down())
const processor = `${cpus().length} cores of ${cpus()[0]?.model}`
const table = [
  `Median IOPS of ${values.rounds} alternating rounds on ${processor}.\n`,
  '| workload | NBD | vhost-user | ratio | target |\n|---|--:|--:|--:|--:|',
  ...rows.map(
    ({ name, nbd, vhost, ratio, target }) =>
      `| ${name} | ${nbd} | ${vhost} | ${ratio.toFixed(2)} | ${target ?? ''} |`,
  ),
]
console.log(values.json ? JSON.stringify({ processor, rows }, null, 2) : table.join('\n'))
if (rows.some(({ ratio, target }) => ratio < (target ?? 0))) process.exitCode = 1
