// The steps of the peer replacement tests. Peers are added, drained and removed while a client uses
// one volume. A second volume is written once at the start and verified at the end.
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { retry } from '../cluster/api.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { NetCluster } from '../cluster/net-cluster.ts'
import { sleep } from '../sleep.ts'
import { PartitionHarness } from './partition-harness.ts'

const limitMs = 180_000
const keptBytes = 64 * 2 ** 20

/** A cluster that starts with three peers, and the operations that replace them. */
export class PeerReplacementScenario {
  readonly net = new NetCluster({ peers: 3 })
  readonly removed = new Set<string>()
  readonly harness = new PartitionHarness(this.net, () => this.#remaining)

  /** Starts the cluster and the load. The client fails over after `failoverMs` without a reply. */
  async up(failoverMs = 4_000): Promise<void> {
    const { net, harness } = this
    await net.up()
    await harness.addClient('v0', failoverMs)
    const body = { name: 'kept', size: keptBytes, policy: 'default', block_size: 4096 } as const
    await retry(limitMs, () => net.peers[0]!.api.call('volume.create', { body }))
    await this.#runOnKeptVolume('p1', `write -P 0x5a 0 ${keptBytes}`)
    await net.waitHealthy(limitMs)
    harness.clients[0]!.start(0)
    await harness.waitForReplies(100)
  }

  /** Adds a new peer with a disk. */
  async grow(name: string): Promise<void> {
    const { net } = this
    const through = this.#remaining[0]!
    const peer = await net.addPeer(name)
    await net.join(peer, through)
    await net.addDisk(peer)
  }

  /** Moves the client from this peer to the next one, by deleting its export without a takeover. */
  async leave(name: string): Promise<void> {
    const { net, harness } = this
    const [client] = harness.clients
    const { api } = net.peer(name)
    await client!.stop()
    const held = (await api.call('export.list')).filter(one => one.peer === name)
    assert.equal(
      held.map(one => one.volume),
      ['v0'],
    )
    const params = { id: held[0]!.id }
    await retry(limitMs, () => api.call('export.delete', { params, query: { force: true } }))
    client!.start(1)
    await harness.waitForReplies(50)
  }

  /** Drains a peer and waits until it is a member of no PG. */
  async drain(name: string): Promise<void> {
    const { api } = this.#remaining.at(-1)!
    const change = { type: 'peer_state', peer: name, state: 'draining' } as const
    await retry(limitMs, () => api.call('placement.change', { body: { change } }))
    await until(`${name} is empty`, async () => {
      const shown = await api.call('peer.show', { params: { name } })
      return shown.groups === 0
    })
  }

  async remove(name: string, force: boolean): Promise<void> {
    const { api } = this.#remaining.at(-1)!
    const input = { params: { name }, query: { force } } as const
    await retry(limitMs, () => api.call('peer.remove', input))
    this.removed.add(name)
  }

  /** Asserts that removing the peer without force fails with this error code. */
  async refused(name: string, code: string): Promise<void> {
    const { api } = this.#remaining.at(-1)!
    const result = await outcome(() => api.call('peer.remove', { params: { name }, query: {} }))
    assert.ok(
      result instanceof ShoalError && result.code === code,
      `the removal was not refused: ${result}`,
    )
  }

  /** Waits until exactly these peers remain, all of them vote, and the cluster is healthy. */
  async settled(names: string[]): Promise<void> {
    const startedAt = Date.now()
    const { api } = this.net.peer(names.at(-1)!)
    await until(`only ${names} remain`, async () => {
      const [peers, cluster] = await Promise.all([api.call('peer.list'), api.call('cluster.show')])
      const isComplete = cluster.may_fail === 1 && cluster.disks === 3 && cluster.peers === 3
      return (
        isComplete &&
        `${cluster.voters}` === `${names}` &&
        `${peers.map(p => p.name)}` === `${names}`
      )
    })
    await this.net.waitHealthy(limitMs, names[0]!)
    await this.harness.waitForReplies(50)
    console.log(`      ${names}: ${Date.now() - startedAt} ms`)
  }

  /** Asserts that removed peers cannot export a volume, and that both volumes are intact. */
  async verifyData(names: string[]): Promise<void> {
    const { net, harness } = this
    for (const name of this.removed) {
      const { api } = net.peer(name)
      const body = { volume: 'kept', kind: 'nbd', takeover: true } as const
      const result = await outcome(() => api.call('export.create', { body }))
      assert.ok(result instanceof ShoalError, `${name} serves a volume`)
    }
    await this.#runOnKeptVolume(names.at(-1)!, `read -P 0x5a 0 ${keptBytes}`)
    await this.settled(names)
    await Promise.all(harness.clients.map(client => client.stop()))
    const { operations, unknown } = await harness.history.expectLinearizable()
    console.log(`      ${operations} operations, ${unknown} unknown`)
  }

  get #remaining() {
    return this.net.peers.filter(({ name }) => !this.removed.has(name))
  }

  async #runOnKeptVolume(at: string, command: string): Promise<void> {
    const { api } = this.net.peer(at)
    const body = { volume: 'kept', kind: 'nbd' } as const
    const { id, uri } = await retry(limitMs, () => api.call('export.create', { body }))
    const output = await tool('qemu-io', '-f', 'raw', '-c', command, uri)
    assert.not.match(output, /verification failed|error/)
    const query = { force: true }
    await retry(limitMs, () => api.call('export.delete', { params: { id }, query }))
  }
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + limitMs
  while (!(await retry(limitMs, isTrue))) {
    if (Date.now() > end) throw new Error(`timed out after ${limitMs} ms waiting until ${what}`)
    await sleep(200)
  }
}

async function outcome(request: () => Promise<unknown>): Promise<unknown> {
  return request().catch(thrown => thrown)
}
