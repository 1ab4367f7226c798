// Measures what the users of a virtualization platform wait for: the clone of a large image, and the
// handover of a live migration. It renders that section of docs/internals/performance.md.
import type { ApiClient } from '../../../src/api/client.ts'
import { blockBytes, NbdSocket, type Outcome } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, createVolume, retry } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep } from '../../helpers/sleep.ts'
import { withSection } from './page.ts'

/** The durations of all rounds of one measurement, and their aim, in milliseconds. */
export interface DriverRow {
  name: string
  ms: number[]
  aim_ms: number | null
}

export const driversHeading = '## Clones and handovers'

const imageBytes = 100 * 2 ** 30
/** The image has one block of data in each range of this size. */
const strideBytes = 4 * 2 ** 20
const fillDepth = 64
const rounds = 9
/** How long the client writes before and after an event. */
const marginMs = 300
const pattern = Buffer.alloc(blockBytes, 7)
const peers = ['p1', 'p2', 'p3']

async function succeeded(request: Promise<Outcome>): Promise<Buffer | null> {
  const outcome = await request
  if (outcome === 'gone' || outcome.errno !== 0) throw new Error('a request failed')
  return outcome.data
}

/** Returns the latency of the slowest write around `event`, in milliseconds. */
async function longestWrite(socket: NbdSocket, event: () => Promise<unknown>): Promise<number> {
  let [isRunning, longestMs] = [true, 0]
  const write = async () => {
    while (isRunning) {
      const startMs = performance.now()
      await succeeded(socket.write(0, pattern))
      longestMs = Math.max(longestMs, performance.now() - startMs)
      await sleep(1)
    }
  }
  const act = async () => {
    await sleep(marginMs)
    await event()
    await sleep(marginMs)
    isRunning = false
  }
  await Promise.all([write(), act()])
  return longestMs
}

class DriverBench {
  readonly #demo: DemoCluster

  constructor(demo: DemoCluster) {
    this.#demo = demo
  }

  /** Creates the volume "image" and its snapshot "base". */
  async fillImage(): Promise<void> {
    await createVolume(this.#api('p1'), 'image', imageBytes)
    const socket = await this.#open('p1', 'image')
    const fill = async (lane: number) => {
      for (let at = lane * strideBytes; at < imageBytes; at += fillDepth * strideBytes)
        await succeeded(socket.write(at / blockBytes, pattern))
    }
    await Promise.all(Array.from({ length: fillDepth }, (_, lane) => fill(lane)))
    socket.close()
    await this.#release('p1', 'image')
    await this.#demo.json('p1', 'snapshot', 'create', 'image@base')
    await this.#demo.waitForFold()
  }

  /** A clone is usable when it has been exported, has returned the image's data and has taken a write. */
  async cloning(source: 'image' | 'image@base'): Promise<DriverRow> {
    const endpoint = source === 'image' ? 'volume.clone_current' : 'volume.clone'
    const block = (imageBytes - strideBytes) / blockBytes
    const ms: number[] = []
    for (let round = 0; round < rounds; round++) {
      const [name, peer] = [`${source.replace('@', '-')}-${round}`, peers[round % peers.length]!]
      const startMs = performance.now()
      const body = { names: [name], policy: null }
      await this.#api(peer).call(endpoint, { params: { name: source }, body })
      const socket = await this.#open(peer, name)
      const data = await succeeded(socket.read(block))
      await succeeded(socket.write(block + 1, pattern))
      ms.push(performance.now() - startMs)
      if (!data?.equals(pattern)) throw new Error(`${name} lacks the data of the image`)
      socket.close()
      await this.#release(peer, name)
    }
    const kind = source === 'image' ? 'volume' : 'snapshot'
    return { name: `A clone of the ${kind} is usable after`, ms, aim_ms: 1_000 }
  }

  /** As in a live migration, the source writes while the target attaches, and then the target writes. */
  async migrating(): Promise<DriverRow[]> {
    const [idle, begin, end]: [number[], number[], number[]] = [[], [], []]
    for (let round = 0; round < rounds; round++) {
      const [from, to] = [peers[round % peers.length]!, peers[(round + 1) % peers.length]!]
      const name = `guest-${round}`
      await createVolume(this.#api(from), name, 2 ** 30)
      const source = await this.#open(from, name)
      await succeeded(source.write(0, pattern))
      idle.push(await longestWrite(source, async () => undefined))
      const attached = Promise.withResolvers<NbdSocket>()
      const attach = async () => attached.resolve(await this.#open(to, name, from))
      begin.push(await longestWrite(source, attach))
      source.close()
      const target = await attached.promise
      end.push(await longestWrite(target, () => this.#release(from, name)))
      target.close()
      await this.#release(to, name)
    }
    return [
      { name: 'Slowest write without a handover', ms: idle, aim_ms: null },
      { name: 'Slowest write while the target attaches', ms: begin, aim_ms: 50 },
      { name: 'Slowest write while the source is released', ms: end, aim_ms: 50 },
    ]
  }

  async #open(peer: string, volume: string, handover_from?: string): Promise<NbdSocket> {
    const body = { volume, kind: 'nbd', handover_from, transient: true } as const
    const { uri } = await this.#api(peer).call('export.create', { body })
    const socket = await NbdSocket.open(uri)
    if (!socket) throw new Error(`cannot connect to ${uri}`)
    return socket
  }

  /** The peer may not have noticed yet that its client has gone. */
  async #release(peer: string, name: string): Promise<void> {
    const input = { params: { name }, body: { peer, force: false } }
    await retry(hangGuardMs, () => this.#api(peer).call('volume.release', input))
  }

  #api(peer: string): ApiClient {
    return apiOf(this.#demo.peer(peer).server)
  }
}

/** Runs the measurements, which take about a minute. */
export async function measureDrivers(): Promise<DriverRow[]> {
  const demo = new DemoCluster()
  try {
    await demo.up('--disk-size', '1GiB', '--fill-disks', '--no-volume')
    const bench = new DriverBench(demo)
    await bench.fillImage()
    const clones = [await bench.cloning('image@base'), await bench.cloning('image')]
    const rows = [...clones, ...(await bench.migrating())]
    process.stderr.write(`${rows.map(tableRow).join('\n')}\n`)
    return rows
  } finally {
    await demo.down()
  }
}

function tableRow({ name, ms, aim_ms }: DriverRow): string {
  const sorted = ms.map(Math.round).sort((a, b) => a - b)
  const aim = aim_ms === null ? '' : `at most ${aim_ms} ms`
  return `| ${name} | ${sorted[sorted.length >> 1]} ms | ${sorted[0]} to ${sorted.at(-1)} ms | ${aim} |`
}

/** Returns the page with its section on clones and handovers replaced, or appended if there is none. */
export function withDriversSection(page: string, rows: DriverRow[]): string {
  const section = `${driversHeading}

Three peers on one machine store three replicas. The image has 100 GiB, with 4 KiB of data in every 4 MiB.
A clone is usable when an NBD client has read from it and written to it. During a handover, an NBD client
writes one block at a time. Each figure is the median of ${rounds} rounds.

| | measured | range | aim |
|---|--:|--:|---|
${rows.map(tableRow).join('\n')}
`
  return withSection(page, driversHeading, section)
}
