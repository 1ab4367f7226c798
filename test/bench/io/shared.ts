// Measures the cost of the requests of a shared volume and its pauses when the head moves, and renders
// that section of docs/internals/performance.md.
import { cpus } from 'node:os'
import { join } from 'node:path'
import type { ApiClient } from '../../../src/api/client.ts'
import { poll } from '../../../src/common/clock.ts'
import { envName } from '../../../src/common/config.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { blockBytes, NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, createVolume, exportAt, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { previousRelease } from '../../helpers/cluster/versions.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep } from '../../helpers/sleep.ts'
import { threadsUs } from '../against/threads.ts'
import { type Figures, measure, type Shape, shapes } from './fio-result.ts'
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
const dataPath = /^(io|link|store)/
const shapeOf = (rw: string, depth: number) =>
  shapes.find(one => one.rw === rw && one.depth === depth)!

/** The role of a peer that is killed. Each also reads the volume, and stores a replica. */
interface Victim {
  name: string
  hasHead: boolean
  isLeader: boolean
}

const victims: Victim[] = [
  { name: 'a reader', hasHead: false, isLeader: false },
  { name: "the head's peer", hasHead: true, isLeader: false },
  { name: 'the leader with the head', hasHead: true, isLeader: true },
]

/** Returns the first block of another MiB every 50 ms, so that the writes keep recalling permits. */
const regionAt = (ms: number) => (Math.floor(ms / 50) % 250) * (2 ** 20 / blockBytes)

const othersOf = (peer: string) => peers.filter(other => other !== peer)
const median = (values: number[]) => values.toSorted((a, b) => a - b)[values.length >> 1]!

/** Keeps the permit of a peer valid until that peer dies. */
async function readUntilGone(socket: NbdSocket): Promise<void> {
  while ((await socket.read(volumeBytes / blockBytes - 1)) !== 'gone') await sleep(1)
  socket.close()
}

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

  /** Compares the reads of p2, which does not run the head, with those of an unshared volume. */
  async reading(): Promise<void> {
    for (const shape of [shapeOf('randread', 1), shapeOf('randread', 32), shapeOf('read', 8)]) {
      const { plain, shared } = await this.#costs('p2', shape)
      const aim = shape.depth > 1 ? 'at most 1.3' : ''
      this.#addCost(`${shape.name}, without the head`, shared.totalUs, plain.totalUs, aim)
      this.#add({
        name: `${shape.name}, on the head's peer`,
        value: shared.firstUs / shared.totalUs,
        unit: 'of that time',
        detail: `${shared.firstUs.toFixed(2)} µs`,
        aim: shape.depth > 1 ? 'at most 0.1' : '',
      })
    }
  }

  /** p2 writes until it has the head, and is then compared with an unshared volume. */
  async writing(): Promise<void> {
    const shape = shapeOf('randwrite', 32)
    const move = () =>
      poll(hangGuardMs, 100, async () => (await this.#head()) === 'p2' || undefined)
    const waitMs = await this.#longestWait(['p2'], move)
    this.#addWaits('The head moves to the only writer', [waitMs], 'at most 50 ms')
    const { plain, shared } = await this.#costs('p2', shape)
    this.#addCost(`${shape.name}, only writer`, shared.totalUs, plain.totalUs, 'at most 1.15')
  }

  /**
   * Returns the processor time of one request in all data paths, and in that of p1. The volumes take
   * turns, so that a drift of the machine's speed affects both alike.
   */
  async #costs(peer: string, shape: Shape) {
    const users = [
      ['p1', 'exclusive'],
      [peer, 'shared'],
    ] as const
    const used = () => peers.map(name => threadsUs([this.#demo.peer(name).data_pid!], dataPath))
    const runs = users.map(() => [] as number[][])
    for (let turn = 0; turn < rounds * users.length; turn++) {
      const at = (turn + Math.floor(turn / users.length)) % users.length
      const before = used()
      const { ops } = await this.#run(users[at]![0], users[at]![1], shape)
      runs[at]!.push(used().map((us, index) => (us - before[index]!) / ops))
    }
    const costOf = (all: number[][]) => ({
      totalUs: median(all.map(run => run.reduce((sum, us) => sum + us))),
      firstUs: median(all.map(run => run[0]!)),
    })
    return { plain: costOf(runs[0]!), shared: costOf(runs[1]!) }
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
        rates[at]!.push((await this.#run(names[at]!, names[at]!, shape)).iops)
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
      waits.push(await this.#longestWait(othersOf(head), () => this.#release(head)))
      await this.#serve(head)
    }
    this.#addWaits("The head's peer detaches", waits, 'at most 50 ms')
  }

  /** Returns the stalls of the writes of two peers when the third is killed, in milliseconds. */
  async stalls({ hasHead, isLeader }: Victim): Promise<number[]> {
    const waits: number[] = []
    for (let round = 0; round < rounds; round++) {
      const { leader } = await this.#api('p1').call('cluster.show')
      const victim = peers.find(peer => (peer === leader) === isLeader)!
      const others = othersOf(victim)
      await this.#placeHead(hasHead ? victim : others[0]!)
      const reading = readUntilGone((await NbdSocket.open(this.#exports.get(victim)!.uri))!)
      waits.push(await this.#longestWait(others, () => this.#demo.killAtOnce(victim)))
      await reading
      await this.#demo.act('start', victim)
      await this.#demo.waitHealthy()
      await this.#serve(victim)
    }
    return waits
  }

  async #placeHead(owner: string): Promise<void> {
    for (const peer of othersOf(owner)) await this.#release(peer)
    await poll(hangGuardMs, 50, async () => (await this.#head()) === owner || undefined)
    for (const peer of othersOf(owner)) await this.#serve(peer)
  }

  /** Returns the latency of the slowest write on these peers around `event`, in milliseconds. */
  async #longestWait(writing: string[], event: () => Promise<unknown>): Promise<number> {
    let endMs = Number.POSITIVE_INFINITY
    const sockets = await Promise.all(
      writing.map(peer => NbdSocket.open(this.#exports.get(peer)!.uri)),
    )
    const write = async (peer: string, block: number) => {
      const socket = sockets[block]!
      let longestMs = 0
      for (let startMs = performance.now(); startMs < endMs; startMs = performance.now()) {
        const outcome = await socket.write(regionAt(startMs) + block, Buffer.alloc(blockBytes, 1))
        if (outcome === 'gone' || outcome.errno !== 0) throw new Error(`a write on ${peer} failed`)
        longestMs = Math.max(longestMs, performance.now() - startMs)
        await sleep(1)
      }
      socket.close()
      return longestMs
    }
    const writers = writing.map(write)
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

  async #run(peer: string, name: string, shape: Shape): Promise<Figures> {
    const { uri } = await exportAt(this.#api(peer), name, { limitMs: hangGuardMs })
    const seconds = Math.ceil(this.#seconds / rounds)
    const figures = await measure(shape, ['--ioengine=nbd', `--uri=${uri}`], seconds, volumeBytes)
    // The next run must not pay for folding the writes of this one.
    if (shape.rw.endsWith('write')) await this.#demo.waitForFold()
    return figures
  }

  #api(peer: string): ApiClient {
    return this.#clients.get(peer) ?? apiOf(this.#demo.peer(peer).server)
  }

  #addRatio(name: string, rates: [number, number], unit: string, aim: string): void {
    const detail = `${rates.map(Math.round).join(' / ')} IOPS`
    this.#add({ name, value: rates[0] / rates[1], unit, detail, aim })
  }

  #addCost(name: string, us: number, plainUs: number, aim: string): void {
    const detail = `${us.toFixed(1)} / ${plainUs.toFixed(1)} µs`
    this.#add({ name, value: us / plainUs, unit: "of an unshared volume's time", detail, aim })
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

/** Runs `work` on a new cluster of `program`, whose peers are physical machines if they trust their clocks. */
export async function withBench<T>(
  { seconds, program, trustsClock }: { seconds: number; program?: string; trustsClock: boolean },
  work: (bench: SharedBench) => Promise<T>,
): Promise<T> {
  const demo = new DemoCluster(program)
  const variable = envName('data.trust_clock')
  process.env[variable] = `${trustsClock}`
  try {
    await demo.up('--disk-size', '2GiB', '--fill-disks', '--no-volume')
    const bench = new SharedBench(demo, seconds)
    await bench.fill()
    return await work(bench)
  } finally {
    delete process.env[variable]
    await demo.down()
  }
}

/** Compares the stalls after the death of a peer with those of the previous release. */
export async function measureStalls(seconds: number): Promise<SharedRow[]> {
  const measureAll = async (bench: SharedBench) => {
    const stalls: number[] = []
    for (const victim of victims) stalls.push(median(await bench.stalls(victim)))
    return stalls
  }
  const program = join(previousRelease().dir, 'bin/shoal')
  const before = await withBench({ seconds, program, trustsClock: true }, measureAll)
  const now = await withBench({ seconds, trustsClock: true }, measureAll)
  return victims.map(({ name }, at) => ({
    name: `The stall when ${name} is killed`,
    value: now[at]! / before[at]!,
    unit: "of release 3.0's",
    detail: `${Math.round(now[at]!)} / ${Math.round(before[at]!)} ms`,
    aim: 'at most 1.5',
  }))
}

/** Runs the measurements. The rounds of each load last `seconds` together. */
export async function measureShared(seconds: number): Promise<SharedRow[]> {
  const physical = await withBench({ seconds, trustsClock: true }, async bench => {
    await bench.reading()
    await bench.writing()
    await bench.detaching()
    await bench.restricted()
    return bench.rows
  })
  const virtual = await withBench({ seconds, trustsClock: false }, async bench => {
    await bench.reading()
    return bench.rows.map(row => ({ ...row, name: `${row.name}, clocks not trusted`, aim: '' }))
  })
  return [...physical, ...virtual, ...(await measureStalls(seconds))]
}

/** Returns the page with its section on shared volumes replaced, or appended if there is none. */
export function withSharedSection(page: string, rows: SharedRow[]): string {
  const line = ({ name, value, unit, detail, aim }: SharedRow) =>
    `| ${name} | ${Number(value.toPrecision(2))} ${unit} | ${detail} | ${aim} |`
  const section = `${sharedHeading}

\`npm run bench -- --part shared\` lets three peers on one machine store and export one volume.
The loads come from fio over NBD, on one peer at a time. A time is the processor time of one request
in the I/O, link and store threads of all peers. The peers set \`data.trust_clock\`, unless the row says otherwise.
A wait or a stall is the slowest write of the other peers, which write a new region every 50 ms.
Each figure is of the current release on ${cpus()[0]?.model},
and the median of ${rounds} rounds, or of ${detaches} for a detach.

| | measured | from | aim |
|---|--:|--:|---|
${rows.map(line).join('\n')}
`
  return withSection(page, sharedHeading, section)
}
