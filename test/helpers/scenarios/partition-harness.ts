// Runs clients against a `NetCluster` and records their history. Its `runCase` is one case of the
// partition matrix: it starts a phase, cuts the network and restores it. Every client must then
// make progress, the cluster must become healthy, and the history must be linearizable.
import * as assert from 'uvu/assert'
import { FailoverClient } from '../clients/failover-client.ts'
import { History, type Verdict } from '../clients/history.ts'
import { retry } from '../cluster/api.ts'
import type { NetCluster, NetPeer } from '../cluster/net-cluster.ts'
import type { Partition } from '../faults/partitions.ts'
import { sleep } from '../sleep.ts'

const limitMs = 180_000
const blocksBetween = 1_000

/** An activity of the cluster during which the network is cut. */
export interface Phase {
  name: string
  /** Starts the activity. If it returns a function, that function is called after the cut. */
  begin: (head: string, others: string[]) => Promise<(() => void) | undefined>
  /** Cleans up after the network has been restored. */
  end?: (others: string[]) => Promise<unknown>
}

/** The phase without other activity, in which the effect of a partition is predictable. */
export const steady: Phase = { name: 'steady', begin: async () => undefined }

/** The clients of a cluster, each with its own volume, and their shared history. */
export class PartitionHarness {
  readonly net: NetCluster
  readonly history = new History()
  readonly clients: FailoverClient[] = []
  readonly #peers: () => readonly NetPeer[]

  /** `peers` returns the peers to which clients may connect. */
  constructor(net: NetCluster, peers: () => readonly NetPeer[] = () => net.peers) {
    this.net = net
    this.#peers = peers
  }

  /** Creates a volume and a client for it. The client is not started yet. */
  async addClient(volume: string, failoverMs?: number): Promise<void> {
    const { net, history } = this
    const body = { name: volume, size: 2 ** 24, policy: 'default', block_size: 4096 } as const
    await retry(limitMs, () => net.peers[0]!.api.call('volume.create', { body }))
    const base = this.clients.length * blocksBetween
    const peers = () => this.#peers().map(peer => peer.api)
    this.clients.push(new FailoverClient({ history, volume, base, peers, failoverMs }))
  }

  /** Waits until each client in turn has completed `more` further requests. */
  async waitForReplies(more: number): Promise<void> {
    for (const client of this.clients) await client.waitForReplies(more, limitMs)
  }

  /** Applies `partition` during `phase` for `partitionMs`, and checks the recovery. */
  async runCase(partition: Partition, phase: Phase, partitionMs: number): Promise<Verdict> {
    const { net, clients } = this
    const head = partition.headLeads ? await net.leader() : net.names[0]!
    const others = net.names.filter(name => name !== head)
    const startedAt = Date.now()
    for (const client of clients) client.start(net.names.indexOf(head))
    await this.waitForReplies(100)
    const afterCut = await phase.begin(head, others)
    partition.cut(net, head, others)
    afterCut?.()
    const out = phase === steady ? partition.out?.(head, others) : undefined
    try {
      if (out) await this.#expectOut(out, partitionMs)
      else await sleep(partitionMs)
    } finally {
      // Otherwise the next cases would begin within this partition, and hide which one has failed.
      net.heal()
    }
    await this.waitForReplies(100)
    await phase.end?.(others)
    await net.waitHealthy(limitMs)
    await Promise.all(clients.map(client => client.stop()))
    const verdict = await this.history.expectLinearizable()
    const seconds = Math.round((Date.now() - startedAt) / 1000)
    const stalls = clients.map(client => client.longestStallMs).join(' and ')
    const { operations, unknown } = verdict
    console.log(
      `      ${partition.name}, ${phase.name}: ${seconds} s, longest stall ${stalls} ms, ` +
        `${operations} operations, ${unknown} unknown`,
    )
    return verdict
  }

  /**
   * Asserts that exactly the peers in `wanted` go out of sync, and that clients then make progress.
   * It watches for `ms`, or longer if a peer is still missing.
   */
  async #expectOut(wanted: string[], ms: number): Promise<void> {
    const [startedAt, seen] = [Date.now(), new Set<string>()]
    const isOver = () => Date.now() - startedAt > (seen.size < wanted.length ? limitMs : ms)
    while (!isOver()) {
      // Ask every peer, because each knows only the decisions made on its side of the partition.
      for (const at of this.net.names)
        for (const name of await this.net.outOfSync('v0', at)) seen.add(name)
      await sleep(100)
    }
    assert.equal([...seen], wanted, 'peers that went out of sync')
    await this.waitForReplies(100)
  }
}
