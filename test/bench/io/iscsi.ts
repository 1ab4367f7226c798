// Compares iSCSI with NBD on the same peer. QEMU is the client of both, because Debian's fio has no
// iSCSI engine. It renders that section of docs/internals/performance.md.
import type { Reply } from '../../../src/api/contract.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { until } from '../../helpers/until.ts'
import { type Shape, shapes } from './fio-result.ts'
import { withSection } from './page.ts'

/** The median requests per second of one workload. */
export interface ProtocolRow {
  shape: string
  nbd: number
  iscsi: number
}

type Images = Record<Exclude<keyof ProtocolRow, 'shape'>, string>

export const iscsiHeading = '## iSCSI'

const blockBytes = 4096
const volumeBytes = 256 * 2 ** 20
/** An odd number of blocks near the golden ratio of the size visits all blocks, and scatters them. */
const stepBytes = (Math.round((volumeBytes / blockBytes) * 0.618) | 1) * blockBytes
const trialRequests = 1_000
const rounds = 3

/** Sends `count` requests, which are `step` bytes apart. Returns the requests per second. */
export async function runQemuBench(
  image: string,
  shape: Shape,
  count: number,
  step = stepBytes,
): Promise<number> {
  const numbers = { '-c': count, '-d': shape.depth, '-s': shape.blockBytes, '-S': step }
  const options = Object.entries(numbers).flat().map(String)
  if (shape.rw.endsWith('write')) options.push('-w', '--pattern=7')
  const output = await tool('qemu-img', 'bench', '-f', 'raw', ...options, image)
  return count / Number(/completed in ([\d.]+) seconds/.exec(output)![1])
}

/** Exports two volumes, with their heads on the same peer. */
async function exportVolumes(demo: DemoCluster): Promise<Images> {
  const api = apiOf(demo.peer('p1').server)
  await demo.json('p1', 'host', 'create', 'h', '--initiator', initiators.unnamed, '--no-chap')
  for (const name of ['iscsi', 'nbd']) await createVolume(api, name, volumeBytes)
  await demo.json('p1', 'export', 'create', 'iscsi', '--iscsi', '--host', 'h')
  let head: Reply<'iscsi.show'>['paths'][number] | undefined
  await until('the optimized path', async () => {
    const { paths } = await api.call('iscsi.show', { params: { name: 'iscsi' } })
    head = paths.find(one => one.state === 'optimized')
    return head !== undefined
  })
  const { uri } = await demo.json<{ uri: string }>(head!.peer, 'export', 'create', 'nbd')
  return { nbd: uri, iscsi: head!.uri }
}

async function measureShape(images: Images, shape: Shape, seconds: number): Promise<ProtocolRow> {
  const rates = { nbd: [] as number[], iscsi: [] as number[] }
  for (let round = 0; round < rounds; round++) {
    for (const [protocol, found] of Object.entries(rates)) {
      const image = images[protocol as keyof Images]
      const expected = found.at(-1) ?? (await runQemuBench(image, shape, trialRequests))
      found.push(await runQemuBench(image, shape, Math.ceil((expected * seconds) / rounds)))
    }
  }
  const median = (all: number[]) => Math.round(all.sort((a, b) => a - b)[all.length >> 1]!)
  return { shape: shape.name, nbd: median(rates.nbd), iscsi: median(rates.iscsi) }
}

/** Measures four workloads, for `seconds` per workload and protocol. */
export async function measureIscsi(seconds: number): Promise<ProtocolRow[]> {
  const demo = new DemoCluster()
  try {
    await demo.up('--disk-size', '1GiB', '--fill-disks', '--no-volume')
    const images = await exportVolumes(demo)
    const fill = { name: 'fill', rw: 'write', blockBytes: 2 ** 20, depth: 4 } as const
    for (const image of Object.values(images))
      await runQemuBench(image, fill, volumeBytes / fill.blockBytes, fill.blockBytes)
    const rows: ProtocolRow[] = []
    for (const shape of shapes.filter(one => one.blockBytes === blockBytes)) {
      await demo.waitForFold()
      rows.push(await measureShape(images, shape, seconds))
      process.stderr.write(`${tableRow(rows.at(-1)!)}\n`)
    }
    return rows
  } finally {
    await demo.down()
  }
}

function tableRow({ shape, nbd, iscsi }: ProtocolRow): string {
  return `| ${shape} | ${nbd} | ${iscsi} | ${(iscsi / nbd).toFixed(2)} |`
}

/** Returns the page with its section on iSCSI replaced, or appended if there is none. */
export function withIscsiSection(page: string, rows: ProtocolRow[]): string {
  const section = `${iscsiHeading}

Three peers on one machine store three replicas. \`qemu-img bench\` visits the blocks of a volume of
256 MiB in a scattered order, through the peer that runs the head. Each figure is the median IOPS of
${rounds} rounds. The aim for iSCSI is 0.8 of NBD, which uses a unix socket and an exclusive volume.

| workload | NBD | iSCSI | ratio |
|---|--:|--:|--:|
${rows.map(tableRow).join('\n')}
`
  return withSection(page, iscsiHeading, section)
}
