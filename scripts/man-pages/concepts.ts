// The text of shoal-concepts(7), which introduces Shoal to an operator who has only the manual pages.
// docs/GLOSSARY.md defines the same terms for the other documents.
import { escapeText, list, renderPage, section, sentences } from './mdoc.ts'

/** A paragraph, or a list of terms with their explanations. */
type Block = string | Record<string, string>

const sections: Record<string, Block[]> = {
  DESCRIPTION: [
    `Shoal turns the disks of several Linux servers into one pool, from which it provides replicated
    block devices. The same daemon runs on every server, and any of them accepts commands.`,
    {
      peer: `One server that runs the daemon. Its control process serves the API and plans data
        movement. Its data process handles I/O and consensus, and continues if the control process
        fails.`,
      disk: 'A drive, partition or file on a peer, which Shoal formats and uses exclusively.',
      policy: `The number of replicas or the erasure code, the failure domain that separates the
        replicas or shards, and the disks that are eligible for them.`,
      volume: `A virtual disk with a size and a policy. It uses space only for the data that has
        been written to it and not discarded.`,
      attachment: `The use of a volume by one peer, as the block device /dev/shoal/NAME or as an NBD
        export. A volume has at most one attachment, unless it is shared.`,
    },
  ],
  PLACEMENT: [
    `A volume is divided into extents of 4 MiB. A hash assigns each extent to a placement group of
    the volume's policy, and a table lists the disks of each group. One volume is therefore spread
    over many disks, and many disks share the work of repairing a failure.`,
    `A failure domain is a disk, a peer, a rack or a zone. By default, a policy keeps three replicas
    on three different peers. When disks are added or drained, Shoal rebalances the groups while the
    volumes stay in use.`,
    `A policy with the erasure code K+M adds M parity blocks to every K blocks of data, and stores
    these shards in K+M failure domains. Any K of them restore the data. What this page says of
    replicas also applies to shards, except that K must be available instead of one.`,
  ],
  'READS AND WRITES': [
    `The peer that holds the attachment runs the volume's head, which orders all of its I/O. The head
    sends each write to all in-sync replicas, and acknowledges it when all of them have it on stable
    media. After an error or a timeout, a write may or may not have taken effect.`,
    `A read is served by one in-sync replica. Every block of 4 KiB has a checksum. A corrupt block is
    read from another replica and repaired; if no good replica is left, the read fails. A scrub
    verifies the data that clients do not read.`,
  ],
  VOTERS: [
    `The list of peers, disks, policies and volumes is the cluster state, which the voters replicate
    with Raft. One voter is the leader. Shoal selects one voter in a cluster of one or two peers,
    three with three or four peers, and five with five or more. With a tie-breaker, two peers both
    vote (shoal cluster tie-breaker). A witness is a peer that votes but
    stores no data. A client is a peer that only uses volumes: it stores no data and never votes.`,
    `Every change of the cluster state needs a majority of the voters, and so does continuing without
    a failed replica. A cluster therefore needs three peers to survive the loss of any one.`,
  ],
  FAILURES: [
    'When a disk or a peer fails, Shoal takes these steps by itself:',
    {
      evict: `The leader removes the failed replicas from their in-sync sets. Writes stall until then,
        and continue afterwards on the remaining replicas.`,
      resync: 'If the replicas return, they receive the blocks that changed meanwhile.',
      rebuild: `If they stay down, by default for 10 minutes, they are recreated on other eligible
        disks.`,
    },
    `A volume does not move by itself if the peer that holds its attachment fails. The operator or a
    cluster manager attaches it on another peer. This takeover fences the old attachment, whose
    writes are rejected from then on.`,
  ],
  STATES: [
    'A volume is in one of these states:',
    {
      ok: 'All replicas are in sync.',
      degraded: 'Some replicas are missing. I/O continues.',
      blocked: `Writes wait, usually because fewer replicas are in sync than the policy's min_in_sync.
        Reads continue, unless no replica is available or the majority of voters is lost as well.`,
      empty: 'The policy has no disks to place data on.',
      deleted: 'The volume is in the recycle bin, and can be restored.',
      deleting: 'The volume was purged, and its space is being freed.',
    },
    `The health of the cluster is ok, warn or error. The command shoal status prints each problem with
    a stable code and the next step.`,
  ],
  CAPACITY: [
    `The sizes of all volumes may add up to more than the pool holds. The space that is available to a
    policy ends when its first disk is full. Shoal warns when a disk is 80% full, and stops moving
    data to it at 90%. On a full disk, writes of new blocks fail with ENOSPC, while reads, discards
    and deletes still work.`,
  ],
  ACCESS: [
    `Any user who can open a peer's unix socket administers the whole cluster. The remote API and the web
    console require a token, whose role is viewer, operator or admin. Peers authenticate one another
    and encrypt their traffic, but each peer is fully trusted.`,
  ],
}

const related = ['', '-attach', '-df', '-policy-create', '-status', '-token-create']

/** Returns the mdoc source of the page. */
export function conceptsPage(version: string): string {
  return renderPage({
    title: 'shoal-concepts',
    section: 7,
    version,
    body: [
      ...section('NAME', [
        `.Nm ${escapeText('shoal-concepts')}`,
        '.Nd how Shoal stores, replicates and repairs data',
      ]),
      ...Object.entries(sections).flatMap(([name, blocks]) =>
        section(name, blocks.flatMap(renderBlock)),
      ),
      ...section('SEE ALSO', [
        ...related.map(suffix => `.Xr ${escapeText(`shoal${suffix}`)} 1 ,`),
        '.Xr shoal.toml 5',
      ]),
    ],
  })
}

function renderBlock(block: Block, index: number): string[] {
  const lines = (text: string) => sentences(text.replace(/\s+/g, ' '))
  if (typeof block === 'string') return [...(index > 0 ? ['.Pp'] : []), ...lines(block)]
  return list(
    Object.entries(block).map(([term, text]) => ({ tag: `Sy ${term}`, text: lines(text) })),
  )
}
