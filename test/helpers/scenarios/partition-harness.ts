// One cell of the partition matrix: users work, something begins, the network breaks, is whole
// again, and all must be well: every user goes on, the cluster heals, one history explains all.
import * as assert from 'uvu/assert'
import { RoamingUser } from '../clients/failover-client.ts'
import { History, type Verdict } from '../clients/history.ts'
import { retried } from '../cluster/api.ts'
import type { NetCluster, NetPeer } from '../cluster/net-cluster.ts'
import type { Partition } from '../faults/partitions.ts'
import { sleep } from '../sleep.ts'

const limitMs = 180_000
const blocksBetween = 1_000

export interface Moment {
  name: string
  /** Begins something that the cut falls into; what it gives is called after the cut. */
  begin: (head: string, others: string[]) => Promise<(() => void) | undefined>
  /** After the network is whole again. */
  end?: (others: string[]) => Promise<unknown>
}

/** Nothing else goes on, so that it is known what the cut has to do. */
export const steady: Moment = { name: 'steady', begin: async () => undefined }

export class PartitionBench {
  readonly net: NetCluster
  readonly history = new History()
  readonly users: RoamingUser[] = []
  readonly #peers: () => readonly NetPeer[]

  /** `peers`: where users may go. */
  constructor(net: NetCluster, peers: () => readonly NetPeer[] = () => net.peers) {
    this.net = net
    this.#peers = peers
  }

  /** A volume, with a user of its own. */
  async addUser(volume: string, patienceMs?: number): Promise<void> {
    const { net, history } = this
    const body = { name: volume, size: 2 ** 24, policy: 'default', block_size: 4096 } as const
    await retried(limitMs, () => net.peers[0]!.api.call('volume.create', { body }))
    const base = this.users.length * blocksBetween
    const peers = () => this.#peers().map(peer => peer.api)
    this.users.push(new RoamingUser({ history, volume, base, peers, patienceMs }))
  }

  async untilAnswered(more: number): Promise<void> {
    for (const user of this.users) await user.untilAnswered(more, limitMs)
  }

  async cell(partition: Partition, moment: Moment, brokenMs: number): Promise<Verdict> {
    const { net, users } = this
    const head = partition.headLeads ? await net.leader() : net.names[0]!
    const others = net.names.filter(name => name !== head)
    const begun = Date.now()
    for (const user of users) user.start(net.names.indexOf(head))
    await this.untilAnswered(100)
    const goOn = await moment.begin(head, others)
    partition.cut(net, head, others)
    goOn?.()
    const out = moment === steady ? partition.out?.(head, others) : undefined
    if (out) await this.#expectOut(out, brokenMs)
    else await sleep(brokenMs)
    net.heal()
    await this.untilAnswered(100)
    await moment.end?.(others)
    await net.waitHealthy(limitMs)
    await Promise.all(users.map(user => user.stop()))
    const verdict = await this.history.expectLinearizable()
    const seconds = Math.round((Date.now() - begun) / 1000)
    const silence = users.map(user => user.longestMs).join(' and ')
    const { operations, unknown } = verdict
    console.log(
      `      ${partition.name}, ${moment.name}: ${seconds} s, longest silence ${silence} ms, ` +
        `${operations} operations, ${unknown} unknown`,
    )
    return verdict
  }

  /** In `ms`, or later on a busy machine, these go out of sync and nobody else; others answer the users. */
  async #expectOut(wanted: string[], ms: number): Promise<void> {
    const [begun, seen] = [Date.now(), new Set<string>()]
    const isOver = () => Date.now() - begun > (seen.size < wanted.length ? limitMs : ms)
    while (!isOver()) {
      // Each knows what its side of the cut decided.
      for (const at of this.net.names)
        for (const name of await this.net.outOfSync('v0', at)) seen.add(name)
      await sleep(100)
    }
    assert.equal([...seen], wanted, 'who went out of sync')
    await this.untilAnswered(100)
  }
}
