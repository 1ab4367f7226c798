// The cluster of the stall benchmark, and the faults that it can inject while a client is running.
// `cases.ts` combines them into scenarios.
import { exportAt, retry } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { LinkFaults } from '../../helpers/faults/links.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'
import type { Sample } from './cases.ts'
import { fio, readBlock, writeBlock } from './client.ts'

const volume = 'load'
const limitMs = 120_000
const secondsDefault = 9
const settleMs = 2_000
/** A data process that exits sooner than this after its start is restarted with a backoff. */
const steadyMs = 3_000
/** The first peer, which is a witness: it votes but has no disk. */
const witness = 'p1'
const storing = ['p2', 'p3', 'p4']

/** The options of a load. */
interface Load {
  user?: string
  away?: string
  seconds?: number
  depth?: number
  verifies?: boolean
}

export class StallBench {
  readonly #explainMs: number
  readonly net: NetCluster
  readonly faults: LinkFaults

  /** Trials that stall for `explainMs` or longer print diagnostics to stderr. */
  constructor({ explainMs = Number.POSITIVE_INFINITY, networks = 1 } = {}) {
    this.net = new NetCluster({ peers: 4, diskless: [witness], groups: 32, networks })
    this.faults = new LinkFaults(this.net)
    this.#explainMs = explainMs
  }

  async up(): Promise<void> {
    await this.net.up()
    const body = { name: volume, size: 2 ** 28, policy: 'default', block_size: 4096 } as const
    await retry(limitMs, () => this.#api(witness).call('volume.create', { body }))
    await this.#waitHealthy()
    // Prefill the volume, because the first write to a block takes a different path.
    await this.#fio('p2', ['--rw=write', '--bs=256k', '--size=64M'])
  }

  down(): Promise<void> {
    return this.net.down()
  }

  /** Returns a peer that has a disk and is neither the leader nor `other`. */
  async member(other?: string): Promise<string> {
    const leader = await this.#waitHealthy()
    return storing.find(name => name !== leader && name !== other)!
  }

  async leaderWithReplica(): Promise<string> {
    return this.#leaderAmong(name => storing.includes(name))
  }

  async leaderWithoutReplica(): Promise<string> {
    return this.#leaderAmong(name => name === witness)
  }

  /**
   * Restarts leaders until a wanted peer leads. A stopping leader hands over, and lags on return.
   */
  async #leaderAmong(isWanted: (name: string) => boolean): Promise<string> {
    for (;;) {
      const leader = await this.#waitHealthy()
      if (isWanted(leader)) return leader
      await this.net.stop(leader)
      await this.net.start(leader)
    }
  }

  kill(name: string, part?: 'control'): Promise<void> {
    return this.net.kill(name, part)
  }

  /**
   * Partitions the peer silently, so that the others receive neither packets nor resets from it.
   */
  async vanish(name: string): Promise<void> {
    const others = this.net.names.filter(other => other !== name)
    this.net.split([name], others)
  }

  async restart(name: string): Promise<void> {
    await this.net.stop(name)
    await this.net.start(name)
  }

  /** Restarts each peer in turn, which forgets the faults of its paths. */
  async restartAll(): Promise<void> {
    for (const name of this.net.names) await this.restart(name)
    await this.#waitHealthy()
  }

  /** Chooses the networks, and waits until exactly the paths in `replication` are active. */
  async useNetworks(replication: string[], fallback: string[]): Promise<void> {
    const api = this.#api(witness)
    await retry(limitMs, () => api.call('network.set', { body: { replication, fallback } }))
    const prefixes = replication.map(subnet => subnet.replace(/0\/24$/, ''))
    const isChosen = (remote: string | null) => prefixes.some(prefix => remote?.startsWith(prefix))
    await until('the chosen paths are active', async () => {
      const links = await api.call('network.links')
      return links.every(link => (link.state === 'active') === isChosen(link.remote))
    })
  }

  async freezeControl(name: string, ms: number): Promise<void> {
    const { control } = this.net.pids(name)
    await pause([control!])
    await sleep(ms)
    resume([control!])
  }

  /**
   * Measures the slowest write during `act`. The head is on `user`, or on a peer other than `away`.
   */
  async loaded(act: () => Promise<unknown>, more: Load = {}): Promise<Sample> {
    const user = more.user ?? (await this.member(more.away))
    const settings = [
      ...['--rw=randwrite', '--bs=4k', `--iodepth=${more.depth ?? 4}`, '--size=64M'],
      ...(more.verifies
        ? ['--verify=crc32c', '--verify_backlog=256', '--verify_state_save=0']
        : []),
      ...['--time_based=1', `--runtime=${more.seconds ?? secondsDefault}`],
    ]
    return this.#fio(user, settings, async () => {
      await sleep(settleMs)
      await act()
    })
  }

  /** Like `loaded`, with a load that verifies its writes. It counts the changes of the topology map. */
  async verified(act: () => Promise<unknown>, more: Load = {}): Promise<Sample> {
    await this.#waitHealthy()
    const epoch = async () => (await this.#api(witness).call('cluster.show')).map_epoch
    const before = await epoch()
    const sample = await this.loaded(act, { ...more, verifies: true })
    return { ...sample, parts: { 'evictions and resyncs': (await epoch()) - before } }
  }

  /** Returns the name of the evicted peer for each eviction since the time `sinceMs`. */
  async evictedSince(sinceMs: number): Promise<string[]> {
    const api = this.#api(witness)
    const names = new Map<string, string>([
      ...(await api.call('peer.list')).map(peer => [`peer ${peer.id}`, peer.name] as const),
      ...(await api.call('disk.list')).map(disk => [`disk ${disk.id}`, disk.peer] as const),
    ])
    const events = await api.call('event.list', { query: {} })
    return events
      .filter(event => event.code === 'member_removed' && event.time_ms >= sinceMs)
      .map(({ subject }) => names.get(subject) ?? subject.replace(/^peer /, ''))
  }

  /** Measures large sequential writes on `user`. */
  streamed(user: string): Promise<Sample> {
    const settings = ['--rw=write', '--bs=256k', '--iodepth=8', '--size=64M', '--time_based=1']
    return this.#fio(user, [...settings, `--runtime=${secondsDefault}`])
  }

  async takeOver(trial: number): Promise<Sample> {
    await this.#waitHealthy()
    const [from, to] = peerPairOf(trial)
    const old = await this.#serve(from)
    await writeBlock(old.uri)
    const begun = performance.now()
    await this.net.kill(from)
    const next = await exportAt(this.#api(to), volume, { limitMs })
    await writeBlock(next.uri)
    const longestMs = performance.now() - begun
    await this.#release(to, next.id)
    await this.net.start(from)
    return { longestMs }
  }

  /** Measures from releasing the head on one peer to the first write through another. */
  async moveHead(trial: number): Promise<Sample> {
    await this.#waitHealthy()
    const [from, to] = peerPairOf(trial)
    const old = await this.#serve(from)
    await writeBlock(old.uri)
    const begun = performance.now()
    await this.#release(from, old.id)
    const released = performance.now()
    const next = await exportAt(this.#api(to), volume, { limitMs })
    const created = performance.now()
    await writeBlock(next.uri)
    const answered = performance.now()
    await this.#release(to, next.id)
    const parts = {
      release: released - begun,
      export: created - released,
      write: answered - created,
    }
    return { longestMs: answered - begun, parts }
  }

  /** Kills only the data process, which the peer's control process then restarts. */
  async restartData(name: string): Promise<Sample> {
    const { id, uri } = await this.#serve(name)
    await readBlock(uri)
    await sleep(steadyMs)
    const begun = performance.now()
    await this.net.kill(name, 'data')
    await readBlock(uri)
    const longestMs = performance.now() - begun
    await this.#release(name, id)
    return { longestMs }
  }

  /** Waits until the cluster is healthy and can tolerate a voter failure. Returns the leader. */
  async #waitHealthy(): Promise<string> {
    const end = Date.now() + limitMs
    await this.net.waitHealthy(limitMs)
    for (;;) {
      const cluster = await retry(limitMs, () => this.#api(witness).call('cluster.show'))
      if (cluster.may_fail > 0) return this.net.leader()
      if (Date.now() > end)
        throw new Error(`the cluster still tolerates no voter failure after ${limitMs} ms`)
      await sleep(200)
    }
  }

  #api(name: string) {
    return this.net.peer(name).api
  }

  #serve(name: string): Promise<{ id: number; uri: string }> {
    return exportAt(this.#api(name), volume, { limitMs })
  }

  async #release(name: string, id: number): Promise<void> {
    const input = { params: { id }, query: { force: true } }
    await retry(limitMs, () => this.#api(name).call('export.delete', input))
  }

  /** Runs fio against an export on `user` while `act` runs, and returns its latencies. */
  async #fio(user: string, more: string[], act = async () => {}): Promise<Sample> {
    const { id, uri } = await this.#serve(user)
    const begun = Date.now()
    const [sample] = await Promise.all([fio(uri, more), act()])
    await this.#restore()
    if (sample.longestMs >= this.#explainMs) await this.#explain(user, begun)
    await this.#release(user, id)
    return sample
  }

  /** Heals all partitions and restarts the peers that were killed. */
  async #restore(): Promise<void> {
    this.faults.repair()
    for (const name of this.net.names)
      if (this.net.pids(name).control === null) await this.net.start(name)
  }

  /** Prints the head's slowest operations and the cluster's events since the time `since`. */
  async #explain(user: string, since: number): Promise<void> {
    const api = this.#api(user)
    const slow = await api.call('slow.list', { query: { limit: 50 } })
    for (const one of slow.filter(op => op.at_ms >= since).slice(0, 8)) console.error(one)
    const events = await api.call('event.list', { query: {} })
    const recent = events.filter(event => event.time_ms >= since)
    for (const { time_ms, code, message } of recent) console.error(`${time_ms} ${code} ${message}`)
  }
}

function peerPairOf(trial: number): [string, string] {
  return [storing[trial % 3]!, storing[(trial + 1) % 3]!]
}
