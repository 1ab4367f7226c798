// Peers that are replaced by new ones while somebody writes to a volume. Another volume keeps what
// was written to it at the beginning.
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { retried } from '../cluster/api.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { NetCluster } from '../cluster/net-cluster.ts'
import { sleep } from '../sleep.ts'
import { PartitionBench } from './partition-harness.ts'

const limitMs = 180_000
const keptBytes = 64 * 2 ** 20

export class ReplacedPeers {
  readonly net = new NetCluster({ peers: 3 })
  readonly removed = new Set<string>()
  readonly bench = new PartitionBench(this.net, () => this.#left)

  /** Starts the cluster and the load. The client fails over after `failoverMs` without a reply. */
  async up(failoverMs = 4_000): Promise<void> {
    const { net, bench } = this
    await net.up()
    await bench.addUser('v0', failoverMs)
    const body = { name: 'kept', size: keptBytes, policy: 'default', block_size: 4096 } as const
    await retried(limitMs, () => net.peers[0]!.api.call('volume.create', { body }))
    await this.#kept('p1', `write -P 0x5a 0 ${keptBytes}`)
    await net.waitHealthy(limitMs)
    bench.users[0]!.start(0)
    await bench.untilAnswered(100)
  }

  /** A new peer with a disk. */
  async grow(name: string): Promise<void> {
    const { net } = this
    const through = this.#left[0]!
    const peer = await net.addPeer(name)
    await net.join(peer, through)
    await net.addDisk(peer)
  }

  /** The user goes to the next peer, which is removed next: an orderly move. */
  async leave(name: string): Promise<void> {
    const { net, bench } = this
    const [user] = bench.users
    const { api } = net.peer(name)
    await user!.stop()
    const held = (await api.call('export.list')).filter(one => one.peer === name)
    assert.equal(
      held.map(one => one.volume),
      ['v0'],
    )
    const params = { id: held[0]!.id }
    await retried(limitMs, () => api.call('export.delete', { params, query: { force: true } }))
    user!.start(1)
    await bench.untilAnswered(50)
  }

  /** Until nothing of the data is left there. */
  async drain(name: string): Promise<void> {
    const { api } = this.#left.at(-1)!
    const change = { type: 'peer_state', peer: name, state: 'draining' } as const
    await retried(limitMs, () => api.call('placement.change', { body: { change } }))
    await until(`${name} is empty`, async () => {
      const shown = await api.call('peer.show', { params: { name } })
      return shown.groups === 0
    })
  }

  async remove(name: string, force: boolean): Promise<void> {
    const { api } = this.#left.at(-1)!
    const input = { params: { name }, query: { force } } as const
    await retried(limitMs, () => api.call('peer.remove', input))
    this.removed.add(name)
  }

  async refused(name: string, code: string): Promise<void> {
    const { api } = this.#left.at(-1)!
    const asked = await outcome(() => api.call('peer.remove', { params: { name }, query: {} }))
    assert.ok(asked instanceof ShoalError && asked.code === code, `it was not refused: ${asked}`)
  }

  /** These and nobody else, all of them vote, and everything is whole. */
  async settled(names: string[]): Promise<void> {
    const begun = Date.now()
    const { api } = this.net.peer(names.at(-1)!)
    await until(`${names} are what is left`, async () => {
      const [peers, cluster] = await Promise.all([api.call('peer.list'), api.call('cluster.show')])
      const isWhole = cluster.may_fail === 1 && cluster.disks === 3 && cluster.peers === 3
      return (
        isWhole && `${cluster.voters}` === `${names}` && `${peers.map(p => p.name)}` === `${names}`
      )
    })
    await this.net.waitHealthy(limitMs, names[0]!)
    await this.bench.untilAnswered(50)
    console.log(`      ${names}: ${Date.now() - begun} ms`)
  }

  /** Who was removed gets no volume to serve, and both volumes hold what was written to them. */
  async expectRight(names: string[]): Promise<void> {
    const { net, bench } = this
    for (const name of this.removed) {
      const { api } = net.peer(name)
      const body = { volume: 'kept', kind: 'nbd', takeover: true } as const
      const asked = await outcome(() => api.call('export.create', { body }))
      assert.ok(asked instanceof ShoalError, `${name} serves a volume`)
    }
    await this.#kept(names.at(-1)!, `read -P 0x5a 0 ${keptBytes}`)
    await this.settled(names)
    await Promise.all(bench.users.map(user => user.stop()))
    const { operations, unknown } = await bench.history.expectLinearizable()
    console.log(`      ${operations} operations, ${unknown} unknown`)
  }

  get #left() {
    return this.net.peers.filter(({ name }) => !this.removed.has(name))
  }

  async #kept(at: string, command: string): Promise<void> {
    const { api } = this.net.peer(at)
    const body = { volume: 'kept', kind: 'nbd' } as const
    const { id, uri } = await retried(limitMs, () => api.call('export.create', { body }))
    const said = await tool('qemu-io', '-f', 'raw', '-c', command, uri)
    assert.not.match(said, /verification failed|error/)
    const query = { force: true }
    await retried(limitMs, () => api.call('export.delete', { params: { id }, query }))
  }
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + limitMs
  while (!(await retried(limitMs, isTrue))) {
    if (Date.now() > end) throw new Error(`not true after ${limitMs} ms: ${what}`)
    await sleep(200)
  }
}

async function outcome(ask: () => Promise<unknown>): Promise<unknown> {
  return ask().catch(thrown => thrown)
}
