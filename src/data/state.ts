// The cluster state as the data process reports it (docs/internals/formats/meta.md, section 6). The
// types are generated from Rust; this module re-exports them and adds lookups.
import type {
  AttachmentRecord,
  ClusterState,
  PgRecord,
  PolicyRecord,
  SnapshotRecord,
  VolumeRecord,
} from './generated/state.ts'

export type * from './generated/state.ts'

/** Returns the number of members of a complete PG of the policy. */
export function width(policy: Pick<PolicyRecord, 'redundancy'>): number {
  const { redundancy } = policy
  return 'replicas' in redundancy
    ? redundancy.replicas.copies
    : redundancy.erasure.data + redundancy.erasure.parity
}

/** Returns the number of members over which a PG's data is striped: 1 under replication. */
export function dataShards({ redundancy }: Pick<PolicyRecord, 'redundancy'>): number {
  return 'replicas' in redundancy ? 1 : redundancy.erasure.data
}

/** Whether the volume has not been deleted. */
export function isActive(volume: VolumeRecord): boolean {
  return volume.state === 'active'
}

/** Returns the volumes and the snapshot readers that are attached or exported on a peer. */
export function attachedOn(state: ClusterState, peer: number | null): VolumeRecord[] {
  return [...state.volumes, ...state.readers].filter(one => attachmentOn(one, peer))
}

/** Returns the attachment of a volume on one peer, if there is one. */
export function attachmentOn(
  volume: VolumeRecord,
  peer: number | null,
): AttachmentRecord | undefined {
  return volume.attachments.find(one => one.peer === peer)
}

/** Whether any peer has attached or exported the volume. */
export function isAttached(volume: VolumeRecord): boolean {
  return volume.attachments.length > 0
}

/** Returns the peer that runs the head of a volume or is expected to take it, if there is one. */
export function headPeer(volume: VolumeRecord): number | null {
  const owner = attachmentOn(volume, volume.head.owner?.peer ?? null)
  return (owner ?? volume.attachments[0])?.peer ?? volume.job
}

/** Returns the snapshots of a volume that can be used, oldest first. */
export function snapshotsOf(volume: VolumeRecord): SnapshotRecord[] {
  return volume.tree.snapshots.filter(one => one.state === 'sealed')
}

/** Returns the name of a peer for messages, or a placeholder if the ID is null or unknown. */
export function peerName(state: ClusterState, id: number | null): string {
  return state.peers.find(peer => peer.id === id)?.name ?? (id === null ? 'no peer' : `peer ${id}`)
}

/** Returns the name of a policy for messages, or a placeholder if the ID is unknown. */
export function policyName(state: ClusterState, id: number): string {
  return state.policies.find(policy => policy.id === id)?.name ?? `policy ${id}`
}

/** Returns the PGs of a policy that have members; none if the policy is unknown. */
export function pgsOf(state: ClusterState, policy: number): PgRecord[] {
  return state.policies.find(one => one.id === policy)?.pgs ?? []
}

/**
 * Whether the disk's replica is invalid and must be rebuilt in full. This can be true even of the
 * last in-sync member, if its store lost writes.
 */
export function needsFullRebuild(pg: Pick<PgRecord, 'out'>, disk: number): boolean {
  return pg.out.some(one => one.disk === disk && one.full)
}

/** Whether the disk was added to the PG and has never been in sync, so its copy needs new space. */
export function isNewMember(pg: Pick<PgRecord, 'out' | 'in_sync'>, disk: number): boolean {
  const isNew = pg.out.some(one => one.disk === disk && one.full && one.out_at === 0)
  return isNew && !pg.in_sync.includes(disk)
}

/** Whether the cluster was restored from its disks and still waits for a disk of this lost peer. */
export function hasMissingDisks(state: ClusterState, peerId: number): boolean {
  return state.disks.some(disk => disk.peer === peerId && state.missing.includes(disk.id))
}
