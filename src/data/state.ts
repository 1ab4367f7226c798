// The cluster state as the data process reports it (docs/internals/formats/meta.md, section 6). The
// types are generated from Rust; this module re-exports them and adds lookups.
import { formatErasureCode } from '../common/erasure-code.ts'
import { memberPosition, needsFullRebuild } from '../common/shards.ts'
import type {
  AttachmentRecord,
  ClusterState,
  PeerRecord,
  PgRecord,
  PolicyRecord,
  Recycled,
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

/** Returns the bytes on disks for each byte of data, if the data fills whole rows. */
export function overheadOf(policy: Pick<PolicyRecord, 'redundancy'>): number {
  return width(policy) / dataShards(policy)
}

/** Returns the policy's erasure code as `K+M`, or null under replication. */
export function erasureCodeOf({ redundancy }: Pick<PolicyRecord, 'redundancy'>): string | null {
  return 'erasure' in redundancy ? formatErasureCode(redundancy.erasure) : null
}

/** Returns the policy's scheme for display: `3 replicas` or `4+2`. */
export function redundancyText(policy: Pick<PolicyRecord, 'redundancy'>): string {
  return erasureCodeOf(policy) ?? `${width(policy)} replica${width(policy) === 1 ? '' : 's'}`
}

/** Returns the word for what one member of the policy's PGs holds. */
export function memberNoun({ redundancy }: Pick<PolicyRecord, 'redundancy'>): 'replica' | 'shard' {
  return 'erasure' in redundancy ? 'shard' : 'replica'
}

/** The PGs over which a volume's layers are spread. */
export type VolumePlacement = Pick<VolumeRecord, 'policy' | 'lineage'>

/** Returns where the volume has data. While its policy changes, the other placement comes second. */
export function placementsOf(volume: VolumeRecord): VolumePlacement[] {
  const { conversion } = volume
  return conversion && conversion.phase !== 'draining' ? [volume, conversion] : [volume]
}

/** Whether the policy is the volume's own, or one that it is changing from or to. */
export function usesPolicy(volume: VolumeRecord, policy: number): boolean {
  return volume.policy === policy || volume.conversion?.policy === policy
}

/** Returns the IDs of the policies between which the volume is changing, or null if it is not. */
export function conversionOf(volume: VolumeRecord): { from: number; to: number } | null {
  const { conversion, policy } = volume
  if (!conversion) return null
  const awaitsSwitch =
    conversion.phase === 'draining' ||
    (conversion.phase === 'reversing' && conversion.step !== 'writing_back')
  return awaitsSwitch
    ? { from: policy, to: conversion.policy }
    : { from: conversion.policy, to: policy }
}

/** Whether the volume has not been deleted. */
export function isActive(volume: VolumeRecord): boolean {
  return volume.state === 'active' && !volume.recycled
}

/** A volume in the recycle bin. Its `name` has the form `NAME~ID`. */
export type RecycledVolume = VolumeRecord & { recycled: Recycled }

/** Whether the volume was deleted, and can still be restored. */
export function isRecycled(volume: VolumeRecord): volume is RecycledVolume {
  return volume.recycled !== null
}

/** Whether the volume has all its data: it is active or in the recycle bin. */
export function isIntact(volume: VolumeRecord): boolean {
  return volume.state === 'active'
}

/** Returns the volumes and the snapshot readers that are attached or exported on a peer. */
export function attachedOn(state: ClusterState, peer: number | null): VolumeRecord[] {
  const isHere = (one: VolumeRecord) => isAttached(one) && attachmentOn(one, peer)
  return state.volumes.filter(isHere).concat(state.readers.filter(isHere))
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
  return owner?.peer ?? volume.job ?? volume.attachments[0]?.peer ?? null
}

/** Returns the snapshots of a volume that can be used, oldest first. */
export function snapshotsOf(volume: VolumeRecord): SnapshotRecord[] {
  return volume.tree.snapshots.filter(one => one.state === 'sealed')
}

/**
 * Returns the time against which every deadline that protects data must be compared. It is the
 * cluster time `nowMs`, except that it stops while expiry is suspended.
 */
export function expiryTimeMs(state: ClusterState, nowMs: number): number {
  return state.clock.suspended_ms ?? Math.max(nowMs, state.time_ms)
}

/** Returns the name of a peer for messages, or a placeholder if the ID is null or unknown. */
export function peerName(state: ClusterState, id: number | null): string {
  return state.peers.find(peer => peer.id === id)?.name ?? (id === null ? 'no peer' : `peer ${id}`)
}

/** Returns the name of a policy for messages, or a placeholder if the ID is unknown. */
export function policyName(state: ClusterState, id: number): string {
  return state.policies.find(policy => policy.id === id)?.name ?? `policy ${id}`
}

/** Returns the policy with this ID, which must exist, as that of any volume does. */
export function policyById(state: ClusterState, id: number): PolicyRecord {
  return state.policies.find(policy => policy.id === id)!
}

/** Returns the PGs of a policy that have members; none if the policy is unknown. */
export function pgsOf(state: ClusterState, policy: number): PgRecord[] {
  return state.policies.find(one => one.id === policy)?.pgs ?? []
}

/** Whether the disk was added to the PG and has never been in sync, so its copy needs new space. */
export function isNewMember(pg: Pick<PgRecord, 'out' | 'in_sync'>, disk: number): boolean {
  const isNew = pg.out.some(one => one.disk === disk && one.full && one.out_at === 0)
  return isNew && !pg.in_sync.includes(disk)
}

/**
 * Returns the out-of-sync members whose position has no valid, available in-sync member. They
 * are ordered by how recent their data is, with the blank ones last.
 */
export function vacancyHolders(
  pg: PgRecord,
  isAvailable: (disk: number) => boolean = () => true,
): number[] {
  const usable = pg.in_sync.filter(disk => isAvailable(disk) && !needsFullRebuild(pg, disk))
  const held = new Set(usable.map(disk => memberPosition(pg, disk)))
  return pg.out
    .filter(({ disk }) => !pg.in_sync.includes(disk) && !held.has(memberPosition(pg, disk)))
    .sort((a, b) => Number(a.full) - Number(b.full) || b.out_at - a.out_at)
    .map(one => one.disk)
}

/** Whether the cluster was restored from its disks and still waits for a disk of this lost peer. */
export function hasMissingDisks(state: ClusterState, peerId: number): boolean {
  return state.disks.some(disk => disk.peer === peerId && state.missing.includes(disk.id))
}

/** Whether the volume's data is still stored: it is active, or retained for its clones. */
export function hasData({ state }: VolumeRecord): boolean {
  return typeof state === 'string' || !('deleting' in state)
}

/** Returns whether the volume's new data is encrypted. */
export function isEncrypted(volume: Pick<VolumeRecord, 'encryption'>): boolean {
  return volume.encryption.kind !== 'plain'
}

/** Returns whether the stores compress the volume's cold data. They leave out thick and encrypted volumes. */
export function isCompressed(volume: VolumeRecord): boolean {
  return volume.is_compressed && !volume.is_thick && !isEncrypted(volume)
}

/** Returns whether a peer's maintenance window is open at the cluster time `nowMs`. */
export function isInMaintenance(peer: PeerRecord, nowMs: number): boolean {
  return peer.maintenance_until_ms > nowMs
}
