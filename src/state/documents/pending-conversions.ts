// The changes of key or policy that wait until the snapshots of their volume are gone
// (docs/internals/backups.md). While one waits, no snapshot of the volume is taken. `ConversionStarter`
// does the work on the leader.

import { Collection } from '../../data/documents.ts'
import { type ClusterState, expiryTimeMs, isActive, type VolumeRecord } from '../../data/state.ts'
import { backupsOfVolume } from '../backup-queue.ts'
import { readersOf } from '../exports/readers.ts'
import { isTransferExport } from '../exports/transfer-exports.ts'
import { isLocked } from '../locks.ts'
import { exportsOfVolume, fullName, volumeWithId } from '../lookups.ts'
import { reservedVolumes } from '../sites.ts'

/**
 * A change of a volume that waits until its snapshots are deleted: to the policy with this ID, or
 * else to a new key.
 */
export interface PendingConversion {
  policy: number | null
}

/**
 * The changes of policy or key that wait for snapshots to be deleted, by the decimal ID of their
 * volume.
 */
export const pendingConversions = new Collection<PendingConversion>(
  'pending-conversion',
  ({ policy }, id, state) => {
    const holder = () => {
      const task = `convert-${volumeWithId(state, Number(id))?.name}`
      return { name: `the task ${task}`, next: `shoal task cancel ${task}` }
    }
    return policy === null ? [] : [{ to: { kind: 'policy', key: policy }, holder }]
  },
)

/** Returns the change that a volume waits for. Once it has started, the record no longer counts. */
export function pendingConversionOf(
  state: ClusterState,
  volume: VolumeRecord,
): PendingConversion | undefined {
  return volume.conversion ? undefined : pendingConversions.get(state, String(volume.id))
}

/** Returns the volumes that wait for a change. None does in the recycle bin. */
export function waitingVolumes(state: ClusterState): VolumeRecord[] {
  const all = pendingConversions.all(state)
  if (all.size === 0) return []
  return state.volumes.filter(one => all.has(String(one.id)) && isActive(one) && !one.conversion)
}

/** Returns why the snapshots of a volume cannot all be deleted at the cluster time `nowMs`, or null. */
export function snapshotObstacle(
  state: ClusterState,
  volume: VolumeRecord,
  nowMs: number,
): { why: string; next: string } | null {
  const mirror = state.sites.mirrors.find(one => one.volumes.includes(volume.id))
  if (mirror && (mirror.state.role !== 'primary' || mirror.state.is_diverged)) {
    const why = `it is not the only primary of mirror ${mirror.name}`
    return { why, next: `switch over first: shoal mirror list ${mirror.name}` }
  }
  if (reservedVolumes(state).has(volume.id))
    return { why: 'it is being restored', next: 'wait for that: shoal backup status' }
  if (state.damage.some(one => one.volume === volume.id))
    return {
      why: 'it has lost blocks, of which a snapshot may have the last good version',
      next: `repair them first: shoal volume show ${volume.name} --damage`,
    }
  const awaited = backupsOfVolume(state, volume.id)
    .filter(
      ({ task, snapshot }) => task.data.group_size > 1 && snapshot?.name === task.data.snapshot,
    )
    .map(one => one.member.identity)
  const isRead = (id: number) => exportsOfVolume(state, id).some(isTransferExport)
  for (const snapshot of volume.tree.snapshots) {
    const name = fullName({ volume, snapshot })
    if (awaited.includes(snapshot.identity))
      return {
        why: `${name} is being backed up, and the backups of its group need it`,
        next: `wait for that, or abandon it: shoal backup cancel ${volume.name}`,
      }
    if (isLocked(snapshot, expiryTimeMs(state, nowMs)))
      return {
        why: `${name} is locked`,
        next: `wait until the lock ends: shoal snapshot list ${name}`,
      }
    if (state.volumes.some(one => one.parent?.snapshot === snapshot.id))
      return {
        why: `${name} has clones`,
        next: `flatten or delete them: shoal snapshot list ${volume.name} --all`,
      }
    // The reader of a mirror or a backup ends with its job.
    if (readersOf(state, snapshot).some(reader => !isRead(reader.id)))
      return {
        why: `${name} is attached or exported`,
        next: `release it: shoal snapshot list ${name}`,
      }
  }
  return null
}
