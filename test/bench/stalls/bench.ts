// The cluster under test and what can be done to it, while a client waits.
import { exportAt, retried } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { pause, wake } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'
import type { Sample } from './cases.ts'
import { fio, readBlock, writeBlock } from './client.ts'

const volume = 'load'
const limitMs = 120_000
const secondsUsual = 9
const settleMs = 2_000
/** A data process that ends sooner after its start is started again with a growing delay. */
const steadyMs = 3_000
/** The first peer: it votes and stores nothing. */
const bare = 'p1'
const storing = ['p2', 'p3', 'p4']

export class StallBench {
  readonly #explainMs: number
  readonly #net = new NetCluster({ peers: 4, diskless: [bare], groups: 32 })

  /** Trials that waited for so long are explained on stderr. */
  constructor({ explainMs = Number.POSITIVE_INFINITY } = {}) {
    this.#explainMs = explainMs
  }

  async up(): Promise<void> {
    await this.#net.up()
    const body = { name: volume, size: 2 ** 28, policy: 'default', block_size: 4096 } as const
    await retried(limitMs, () => this.#api(bare).call('volume.create', { body }))
    await this.#whole()
    // What was never written is no measure: the first write of a block is another one.
    await this.#fio('p2', ['--rw=write', '--bs=256k', '--size=64M'])
  }

  down(): Promise<void> {
    return this.#net.down()
  }

  /** One that stores and does not lead, nor is `other`. */
  async member(other?: string): Promise<string> {
    const leader = await this.#whole()
    return storing.find(name => name !== leader && name !== other)!
  }

  async leaderWithCopy(): Promise<string> {
    return this.#leaderAmong(name => storing.includes(name))
  }

  async leaderWithoutCopy(): Promise<string> {
    return this.#leaderAmong(name => name === bare)
  }

  /** A leader that stops in order hands on; whoever starts anew is behind the others for a while. */
  async #leaderAmong(isWanted: (name: string) => boolean): Promise<string> {
    for (;;) {
      const leader = await this.#whole()
      if (isWanted(leader)) return leader
      await this.#net.stop(leader)
      await this.#net.start(leader)
    }
  }

  kill(name: string, part?: 'control'): Promise<void> {
    return this.#net.kill(name, part)
  }

  /** Neither a word nor a reset from it any more. */
  async vanish(name: string): Promise<void> {
    const others = this.#net.names.filter(other => other !== name)
    this.#net.split([name], others)
  }

  async restart(name: string): Promise<void> {
    await this.#net.stop(name)
    await this.#net.start(name)
  }

  async freezeControl(name: string, ms: number): Promise<void> {
    const { control } = this.#net.pids(name)
    await pause([control!])
    await sleep(ms)
    wake([control!])
  }

  /** The longest write while `act` happens, served by `user`, or by a member that is not `away`. */
  async loaded(
    act: () => Promise<unknown>,
    more: { user?: string; away?: string; seconds?: number } = {},
  ): Promise<Sample> {
    const user = more.user ?? (await this.member(more.away))
    const settings = [
      ...['--rw=randwrite', '--bs=4k', '--iodepth=4', '--size=64M'],
      ...['--time_based=1', `--runtime=${more.seconds ?? secondsUsual}`],
    ]
    return this.#fio(user, settings, async () => {
      await sleep(settleMs)
      await act()
    })
  }

  async takeOver(trial: number): Promise<Sample> {
    await this.#whole()
    const [from, to] = turn(trial)
    const old = await this.#serve(from)
    await writeBlock(old.uri)
    const begun = performance.now()
    await this.#net.kill(from)
    const made = await exportAt(this.#api(to), volume, { limitMs })
    await writeBlock(made.uri)
    const longestMs = performance.now() - begun
    await this.#release(to, made.id)
    await this.#net.start(from)
    return { longestMs }
  }

  /** Given back by one peer and asked for at the next, while the client has neither. */
  async moveHead(trial: number): Promise<Sample> {
    await this.#whole()
    const [from, to] = turn(trial)
    const old = await this.#serve(from)
    await writeBlock(old.uri)
    const begun = performance.now()
    await this.#release(from, old.id)
    const released = performance.now()
    const made = await exportAt(this.#api(to), volume, { limitMs })
    const created = performance.now()
    await writeBlock(made.uri)
    const answered = performance.now()
    await this.#release(to, made.id)
    const parts = {
      release: released - begun,
      export: created - released,
      write: answered - created,
    }
    return { longestMs: answered - begun, parts }
  }

  /** The data process alone: the control process beside it starts the next one. */
  async restartData(name: string): Promise<Sample> {
    const { id, uri } = await this.#serve(name)
    await readBlock(uri)
    await sleep(steadyMs)
    const begun = performance.now()
    await this.#net.kill(name, 'data')
    await readBlock(uri)
    const longestMs = performance.now() - begun
    await this.#release(name, id)
    return { longestMs }
  }

  /** Once nothing is missing anywhere, and a voter may fail; gives the leader. */
  async #whole(): Promise<string> {
    const end = Date.now() + limitMs
    await this.#net.waitHealthy(limitMs)
    for (;;) {
      const cluster = await retried(limitMs, () => this.#api(bare).call('cluster.show'))
      if (cluster.may_fail > 0) return this.#net.leader()
      if (Date.now() > end) throw new Error(`no voter may fail after ${limitMs} ms`)
      await sleep(200)
    }
  }

  #api(name: string) {
    return this.#net.peer(name).api
  }

  #serve(name: string): Promise<{ id: number; uri: string }> {
    return exportAt(this.#api(name), volume, { limitMs })
  }

  async #release(name: string, id: number): Promise<void> {
    const input = { params: { id }, query: { force: true } }
    await retried(limitMs, () => this.#api(name).call('export.delete', input))
  }

  /** What fio waited for at a volume that `user` serves, while `act` happens. */
  async #fio(user: string, more: string[], act = async () => {}): Promise<Sample> {
    const { id, uri } = await this.#serve(user)
    const begun = Date.now()
    const [sample] = await Promise.all([fio(uri, more), act()])
    await this.#mend()
    if (sample.longestMs >= this.#explainMs) await this.#explain(user, begun)
    await this.#release(user, id)
    return sample
  }

  /** Whoever was cut off or killed comes back. */
  async #mend(): Promise<void> {
    this.#net.heal()
    for (const name of this.#net.names)
      if (this.#net.pids(name).control === null) await this.#net.start(name)
  }

  /** What the head saw of the slowest operations since then, and what the cluster said. */
  async #explain(user: string, since: number): Promise<void> {
    const api = this.#api(user)
    const slow = await api.call('slow.list', { query: { limit: 50 } })
    for (const one of slow.filter(op => op.at_ms >= since).slice(0, 8)) console.error(one)
    const events = await api.call('event.list', { query: {} })
    const news = events.filter(event => event.time_ms >= since)
    for (const { time_ms, code, message } of news) console.error(`${time_ms} ${code} ${message}`)
  }
}

function turn(trial: number): [string, string] {
  return [storing[trial % 3]!, storing[(trial + 1) % 3]!]
}
