// `npm run bench -- --part vhost-user`: compares vhost-user-blk with NBD on one volume with three replicas
// on tmpfs. `qemu-img bench` is the client of both. It exits with 1 if a gated row misses its target.
import { cpus } from 'node:os'
import { parseArgs } from 'node:util'
import { envName } from '../../src/common/config.ts'
import { DemoCluster, tool } from '../helpers/cluster/demo-cluster.ts'
import { recentQemu, vhostImage } from '../helpers/platforms/recent-qemu.ts'
import { median } from './against/median.ts'

interface Shape {
  isWrite: boolean
  bytes: number
  depth: number
  /** The least ratio of vhost-user to NBD. */
  target?: number
}

const sides = ['nbd', 'vhost'] as const
type Images = Record<(typeof sides)[number], string[]>

const [small, large, volumeBytes] = [4096, 2 ** 20, 256 * 2 ** 20]
/**
 * QEMU has at most 16 requests in flight over NBD, and one large one over vhost-user
 * (findings/qemu-img-bench-blkio-depth.sh). Only in the row at depth 32 do the true depths differ.
 */
const shapes: Shape[] = [
  { isWrite: false, bytes: small, depth: 1 },
  { isWrite: false, bytes: small, depth: 16, target: 1.5 },
  { isWrite: false, bytes: small, depth: 32, target: 1.5 },
  { isWrite: false, bytes: large, depth: 1, target: 1.5 },
  { isWrite: true, bytes: small, depth: 1 },
  { isWrite: true, bytes: small, depth: 16 },
  { isWrite: true, bytes: large, depth: 1 },
]

const { values } = parseArgs({
  options: {
    part: { type: 'string' },
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '2' },
    json: { type: 'boolean', default: false },
  },
})
const qemuImg = recentQemu('qemu-img')

/** Returns the requests per second. */
async function run(image: string[], { isWrite, bytes, depth }: Shape, count: number) {
  // An odd step near the golden ratio of the size visits all blocks, and scatters them.
  const step = (Math.round((volumeBytes / bytes) * 0.618) | 1) * bytes
  const numbers = Object.entries({ '-c': count, '-d': depth, '-s': bytes, '-S': step })
  const options = [...numbers.flat().map(String), ...(isWrite ? ['-w', '--pattern=7'] : [])]
  // With a cache mode of its own, QEMU sends no flush after a write.
  const output = await tool(...qemuImg, 'bench', '-t', 'none', ...options, ...image)
  return count / Number(/completed in ([\d.]+) seconds/.exec(output)![1])
}

async function measure(demo: DemoCluster, images: Images, shape: Shape) {
  const rates = { nbd: [] as number[], vhost: [] as number[] }
  const trialCount = shape.bytes === small ? 2_000 : 100
  for (let round = 0; round < Number(values.rounds); round++) {
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      const expected = rates[side].at(-1) ?? (await run(images[side], shape, trialCount))
      if (shape.isWrite) await demo.waitForFold()
      rates[side].push(await run(images[side], shape, Math.ceil(expected * Number(values.seconds))))
    }
  }
  const size = shape.bytes === small ? '4 KiB' : '1 MiB'
  return {
    name: `${size} ${shape.isWrite ? 'write' : 'read'}, depth ${shape.depth}`,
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
  const nbd = ['-f', 'raw', await exportAs('--nbd')]
  const images = { nbd, vhost: vhostImage(await exportAs('--vhost-user')) }
  await run(nbd, { isWrite: true, bytes: large, depth: 4 }, volumeBytes / large)
  await demo.waitHealthy()
  await demo.waitForFold()
  const rows = []
  for (const shape of shapes) {
    rows.push(await measure(demo, images, shape))
    console.error(`${rows.at(-1)!.name}: ${rows.at(-1)!.ratio.toFixed(2)}`)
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
