// Measures the cost of forwarding and the pauses of a shared volume whose head moves, and renders that
// section of docs/internals/performance.md.
import type { ApiClient } from '../../../src/api/client.ts'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { blockBytes, NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, createVolume, exportAt, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep } from '../../helpers/sleep.ts'
import { measure, type Shape, shapes } from './fio-result.ts'
import { withSection } from './page.ts'

/** One measurement of a shared volume, and the value that it should reach. */
export interface SharedRow {
  name: string
  value: number
  unit: string
  /** The rates behind a ratio, or the range behind a median. */
  detail: string
  aim: string
}

export const sharedHeading = '## Shared volumes'

const volumeBytes = 256 * 2 ** 20
const peers = ['p1', 'p2', 'p3']
const rounds = 3
const detaches = 9
const params = { name: 'shared' }

const median = (values: number[]) => values.toSorted((a, b) => a - b)[values.length >> 1]!

class SharedBench {
  readonly rows: SharedRow[] = []
  readonly #demo: DemoCluster
  readonly #seconds: number
  readonly #clients = new Map<string, ApiClient>()
  readonly #exports = new Map<string, { id: number; uri: string }>()

  constructor(demo: DemoCluster, seconds: number) {
    this.#demo = demo
    this.#seconds = seconds
  }

  /** Fills the volumes "exclusive" and "shared". Both have their head on p1. */
  async fill(): Promise<void> {
    for (const name of ['exclusive', 'shared']) {
      await createVolume(this.#api('p1'), name, volumeBytes)
      if (name === 'shared') await this.#demo.json('p1', 'volume', 'set', name, '--shared')
      await this.#write('p1', name)
    }
    for (const peer of peers) await this.#serve(peer)
    await this.#demo.waitForFold()
  }

  /** The users take turns, so that a drift of the machine's speed affects all alike. */
  async forwarding(): Promise<void> {
    const users = [
      ['p1', 'exclusive'],
      ['p1', 'shared'],
      ['p2', 'shared'],
    ] as const
    for (const shape of shapes.filter(one => one.depth === 32)) {
      const rates = users.map(() => [] as number[])
      for (let turn = 0; turn < rounds * users.length; turn++) {
        const at = (turn + Math.floor(turn / users.length)) % users.length
        const [peer, volume] = users[at]!
        rates[at]!.push(await this.#rate(peer, volume, shape))
      }
      const [exclusive, head, forwarder] = rates.map(median) as [number, number, number]
      this.#addRatio(`${shape.name}, head's peer`, [head, exclusive], 'of an unshared volume', '')
      this.#addRatio(
        `${shape.name}, other peer`,
        [forwarder, head],
        "of the head's",
        'at least 0.6',
      )
    }
  }

  /** Each of two clients has a volume of its own. The trusted one runs its head itself. */
  async restricted(): Promise<void> {
    const names = ['trusted', 'restricted']
    for (const name of names) {
      await createVolume(this.#api('p1'), name, volumeBytes)
      const grant = name === 'restricted' ? ['--restricted', '--volume', name] : []
      const { token } = await this.#demo.json<{ token: string }>('p1', 'cluster', 'token', ...grant)
      const api = apiOf(peerPaths((await this.#demo.startNonMember(name)).dir).apiSocket)
      await api.call('cluster.join', { body: { token, client: true } })
      this.#clients.set(name, api)
      await this.#write(name, name)
    }
    await this.#demo.waitForFold()
    for (const shape of shapes) {
      const rates = names.map(() => [] as number[])
      for (let turn = 0; turn < rounds * names.length; turn++) {
        const at = (turn + Math.floor(turn / names.length)) % names.length
        rates[at]!.push(await this.#rate(names[at]!, names[at]!, shape))
      }
      const [trusted, restricted] = rates.map(median) as [number, number]
      this.#addRatio(
        `${shape.name}, restricted client`,
        [restricted, trusted],
        "of a trusted client's",
        '',
      )
    }
  }

  async detaching(): Promise<void> {
    const waits: number[] = []
    for (let round = 0; round < detaches; round++) {
      const head = await this.#head()
      waits.push(await this.#longestWait(head, () => this.#release(head)))
      await this.#serve(head)
    }
    this.#addWaits("The head's peer detaches", waits, 'at most 50 ms')
  }

  /** The killed peer also stores a replica. */
  async killing(isLeader: boolean): Promise<void> {
    const waits: number[] = []
    for (let round = 0; round < rounds; round++) {
      const { leader } = await this.#api('p1').call('cluster.show')
      const victim = peers.find(peer => (peer === leader) === isLeader)!
      const others = peers.filter(peer => peer !== victim)
      for (const peer of others) await this.#release(peer)
      await poll(hangGuardMs, 50, async () => (await this.#head()) === victim || undefined)
      for (const peer of others) await this.#serve(peer)
      waits.push(await this.#longestWait(victim, () => this.#demo.killAtOnce(victim)))
      await this.#demo.act('start', victim)
      await this.#demo.waitHealthy()
      await this.#serve(victim)
    }
    const name = `The head's peer is killed${isLeader ? ', and was the leader' : ''}`
    this.#addWaits(name, waits, 'at most 5000 ms')
  }

  /** Returns the latency of the slowest write on the other peers around `event`, in milliseconds. */
  async #longestWait(leaving: string, event: () => Promise<unknown>): Promise<number> {
    let endMs = Number.POSITIVE_INFINITY
    const write = async (peer: string, block: number) => {
      const socket = (await NbdSocket.open(this.#exports.get(peer)!.uri))!
      let longestMs = 0
      for (let startMs = performance.now(); startMs < endMs; startMs = performance.now()) {
        const outcome = await socket.write(block, Buffer.alloc(blockBytes, 1))
        if (outcome === 'gone' || outcome.errno !== 0) throw new Error(`a write on ${peer} failed`)
        longestMs = Math.max(longestMs, performance.now() - startMs)
        await sleep(1)
      }
      socket.close()
      return longestMs
    }
    const writers = peers.filter(peer => peer !== leaving).map(write)
    await sleep(200)
    await event()
    endMs = performance.now() + 500
    return Math.max(...(await Promise.all(writers)))
  }

  async #write(peer: string, name: string): Promise<void> {
    const { uri } = await exportAt(this.#api(peer), name, { limitMs: hangGuardMs })
    const job = ['--name=fill', '--ioengine=nbd', '--rw=write', '--bs=1M', '--iodepth=4']
    await tool('fio', ...job, `--uri=${uri}`, `--size=${volumeBytes}`)
  }

  async #serve(peer: string): Promise<void> {
    this.#exports.set(peer, await exportAt(this.#api(peer), 'shared', { limitMs: hangGuardMs }))
    await waitUntilServed(this.#api(peer), 'shared', hangGuardMs)
  }

  async #release(peer: string): Promise<void> {
    const { id } = this.#exports.get(peer)!
    await this.#api(peer).call('export.delete', { params: { id }, query: { force: true } })
  }

  async #head(): Promise<string> {
    const find = async () => (await this.#api('p1').call('volume.show', { params })).head
    return (await poll(hangGuardMs, 50, async () => (await find()) ?? undefined))!
  }

  async #rate(peer: string, name: string, shape: Shape): Promise<number> {
    const { uri } = await exportAt(this.#api(peer), name, { limitMs: hangGuardMs })
    const seconds = Math.ceil(this.#seconds / rounds)
    const { iops } = await measure(shape, ['--ioengine=nbd', `--uri=${uri}`], seconds, volumeBytes)
    // The next run must not pay for folding the writes of this one.
    if (shape.rw.endsWith('write')) await this.#demo.waitForFold()
    return iops
  }

  #api(peer: string): ApiClient {
    return this.#clients.get(peer) ?? apiOf(this.#demo.peer(peer).server)
  }

  #addRatio(name: string, rates: [number, number], unit: string, aim: string): void {
    const detail = `${rates.map(Math.round).join(' / ')} IOPS`
    this.#add({ name, value: rates[0] / rates[1], unit, detail, aim })
  }

  #addWaits(name: string, waits: number[], aim: string): void {
    const detail = `${Math.round(Math.min(...waits))} to ${Math.round(Math.max(...waits))} ms`
    this.#add({ name, value: median(waits), unit: 'ms', detail, aim })
  }

  #add(row: SharedRow): void {
    process.stderr.write(`${row.name}: ${row.value.toFixed(2)} ${row.unit} (${row.detail})\n`)
    this.rows.push(row)
  }
}

/** Runs the measurements. The rounds of each load last `seconds` together. */
export async function measureShared(seconds: number): Promise<SharedRow[]> {
  const demo = new DemoCluster()
  try {
    await demo.up('--disk-size', '2GiB', '--fill-disks', '--no-volume')
    const bench = new SharedBench(demo, seconds)
    await bench.fill()
    await bench.forwarding()
    await bench.detaching()
    for (const isLeader of [false, true]) await bench.killing(isLeader)
    await bench.restricted()
    return bench.rows
  } finally {
    await demo.down()
  }
}

/** Returns the page with its section on shared volumes replaced, or appended if there is none. */
export function withSharedSection(page: string, rows: SharedRow[]): string {
  const line = ({ name, value, unit, detail, aim }: SharedRow) =>
    `| ${name} | ${Number(value.toPrecision(2))} ${unit} | ${detail} | ${aim} |`
  const section = `${sharedHeading}

Three peers on one machine store and export one volume. The rates come from fio over NBD on one peer at
a time. A wait is the slowest write of the two other peers' NBD clients. Each figure is the median of
${rounds} rounds, or of ${detaches} for a detach.
A restricted client forwards its requests as the other peer does.

| | measured | from | aim |
|---|--:|--:|---|
${rows.map(line).join('\n')}
`
  return withSection(page, sharedHeading, section)
}
