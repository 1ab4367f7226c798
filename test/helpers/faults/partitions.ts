// The network partitions that the partition tests apply. Each is defined relative to `head`, the
// peer at which the volume is in use.
import type { NetCluster } from '../cluster/net-cluster.ts'

/** One way to partition the network. */
export interface Partition {
  name: string
  cut: (net: NetCluster, head: string, others: string[]) => void
  /** Place the head on the leader, because the outcome depends on which side the leader is on. */
  headLeads?: boolean
  /** Returns exactly the peers whose replicas must go out of sync in the steady phase. */
  out?: (head: string, others: string[]) => string[]
}

/** Symmetric, one-way and partial partitions. */
export const partitions: Partition[] = [
  {
    name: 'head isolated',
    cut: (net, head, others) => net.split([head], others),
  },
  {
    name: 'member isolated',
    cut: (net, head, [member, ...others]) => net.split([member!], [head, ...others]),
  },
  {
    name: 'two halves',
    cut: (net, head, [near, ...far]) => net.split([head, near!], far),
  },
  {
    name: 'packets from head to one member dropped',
    cut: (net, head, [member]) => net.cut(head, member!),
  },
  {
    name: 'packets from one member to head dropped',
    cut: (net, head, [member]) => net.cut(member!, head),
  },
  {
    name: 'link between head and one member cut',
    cut: (net, head, [member]) => net.cutBoth(head, member!),
    headLeads: true,
    // Another peer relays the link.
    out: () => [],
  },
  {
    name: 'all packets to head dropped',
    cut: (net, head, others) => {
      for (const other of others) net.cut(other, head)
    },
  },
  {
    name: 'all packets from head dropped',
    cut: (net, head, others) => {
      for (const other of others) net.cut(head, other)
    },
  },
  {
    name: 'head cut off from all peers but one',
    cut: (net, head, [, ...others]) => net.split([head], others),
  },
  {
    name: 'one peer bridges the two sides',
    cut: (net, head, [, ...far]) => {
      // The first of the other peers is the bridge: it still reaches every peer.
      for (const other of far) net.cutBoth(head, other)
      if (far.length > 2) net.split([far[0]!], far.slice(1))
    },
  },
]

/**
 * Partitions for a cluster in which most voters have no disk. The head still reaches all members,
 * so no replica goes out of sync.
 */
export const fromVoters: Partition[] = [
  {
    name: 'head cut off from the voters',
    cut: (net, head) => net.split([head], net.diskless),
    out: () => [],
  },
  {
    name: 'head and members cut off from the voters',
    cut: (net, head, others) => {
      const members = others.filter(name => !net.diskless.includes(name))
      net.split([head, ...members], net.diskless)
    },
    out: () => [],
  },
]
