// Shapes of broken networks, for a head that is used at `head`.
import type { NetCluster } from '../cluster/net-cluster.ts'

export interface Partition {
  name: string
  cut: (net: NetCluster, head: string, others: string[]) => void
  /** The head is where the leader is: who leads decides which side of the cut counts. */
  headLeads?: boolean
  /** Whose copies go out of sync when nothing else happens, and nobody else's. */
  out?: (head: string, others: string[]) => string[]
}

export const partitions: Partition[] = [
  {
    name: "the head's peer is alone",
    cut: (net, head, others) => net.split([head], others),
  },
  {
    name: 'a member is alone',
    cut: (net, head, [member, ...others]) => net.split([member!], [head, ...others]),
  },
  {
    name: 'half and half',
    cut: (net, head, [near, ...far]) => net.split([head, near!], far),
  },
  {
    name: 'head does not reach a member',
    cut: (net, head, [member]) => net.cut(head, member!),
  },
  {
    name: 'head does not hear a member',
    cut: (net, head, [member]) => net.cut(member!, head),
  },
  {
    name: 'head from one member, both ways',
    cut: (net, head, [member]) => net.cutBoth(head, member!),
    headLeads: true,
    out: (_, [member]) => [member!],
  },
  {
    name: 'head hears nobody',
    cut: (net, head, others) => {
      for (const other of others) net.cut(other, head)
    },
  },
  {
    name: 'nobody hears the head',
    cut: (net, head, others) => {
      for (const other of others) net.cut(head, other)
    },
  },
  {
    name: 'head from all but one',
    cut: (net, head, [, ...others]) => net.split([head], others),
  },
  {
    name: 'one peer is the bridge between the halves',
    cut: (net, head, [, ...far]) => {
      // `head` and the bridge see each other, and the bridge sees all.
      for (const other of far) net.cutBoth(head, other)
      if (far.length > 2) net.split([far[0]!], far.slice(1))
    },
  },
]

/** For a cluster in which most voters have no disk. No copy goes out of sync: no head misses one. */
export const fromVoters: Partition[] = [
  {
    name: 'head from the voters',
    cut: (net, head) => net.split([head], net.diskless),
    out: () => [],
  },
  {
    name: 'head and members from the voters',
    cut: (net, head, others) => {
      const members = others.filter(name => !net.diskless.includes(name))
      net.split([head, ...members], net.diskless)
    },
    out: () => [],
  },
]
