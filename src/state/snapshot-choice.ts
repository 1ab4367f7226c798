// Chooses snapshots by their time, and finds those that were taken together. Clones, resets and rollbacks
// share this, so that `--at` means the same for each of them.
import { ShoalError } from '../common/errors.ts'
import { groupSizeLabel, undoLabel } from '../common/labels.ts'
import { isSnapshotName } from '../common/names.ts'
import {
  type ClusterState,
  isActive,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../data/state.ts'
import { findVolume, type OwnedSnapshot } from './lookups.ts'
import { snapshottedVolumes } from './volume-subsets.ts'

/** Returns whether a snapshot holds the content that a rollback or a restore has replaced. */
export function isUndoSnapshot({ name, labels }: SnapshotRecord): boolean {
  // Restores, and the rollbacks of release 3.0, set no label.
  return undoLabel in labels || /^before-(rollback|restore)-\d{8}-\d{6}-[0-9a-f]{4}$/.test(name)
}

/**
 * Returns the snapshots that can stand for a volume at the time `atMs`, oldest first. An undo snapshot
 * cannot, because it has the content that was rejected.
 */
export function snapshotsUntil(volume: VolumeRecord, atMs: number): SnapshotRecord[] {
  return snapshotsOf(volume).filter(one => one.created_ms <= atMs && !isUndoSnapshot(one))
}

/** Returns the error for a volume of which `snapshotsUntil` has found no snapshot. */
export function noSnapshotError(volume: VolumeRecord, atMs: number): ShoalError {
  const [oldest] = snapshotsUntil(volume, Infinity)
  if (!oldest) {
    return new ShoalError('not_found', `${volume.name} has no snapshot`, {
      next: `take one: shoal snapshot create ${volume.name}@NAME`,
    })
  }
  const time = new Date(atMs).toISOString()
  return new ShoalError('not_found', `${volume.name} has no snapshot from ${time} or earlier`, {
    why: `its oldest was taken at ${new Date(oldest.created_ms).toISOString()}`,
    next: `list the snapshots: shoal snapshot list ${volume.name}`,
  })
}

/**
 * Chooses the newest snapshot from each list of candidates, which is oldest first and not empty. If a
 * chosen snapshot was taken together with a candidate of another list, that list goes back to the same
 * instant. A database and its log therefore never get snapshots of different groups.
 */
export function newestInStep(candidates: readonly (readonly SnapshotRecord[])[]): SnapshotRecord[] {
  const chosen = candidates.map(list => list.at(-1)!)
  for (let hasMoved = true; hasMoved;) {
    hasMoved = false
    const groups = new Set(chosen.map(one => one.group))
    for (const [index, list] of candidates.entries()) {
      const { id, group } = chosen[index]!
      const isInGroupOfOther = (one: SnapshotRecord) =>
        one.id < id && one.group !== group && groups.has(one.group)
      const earlier = list.find(isInGroupOfOther)
      if (!earlier) continue
      chosen[index] = earlier
      hasMoved = true
    }
  }
  return chosen
}

/**
 * Returns the newest snapshot of each named volume that was taken until `atMs`, as `newestInStep` chooses them.
 * @throws ShoalError `not_found` if a volume has none; `usage` for the name of a snapshot.
 */
export function findSnapshotsAt(
  state: ClusterState,
  names: readonly string[],
  atMs: number,
): OwnedSnapshot[] {
  const named = names.find(isSnapshotName)
  if (named !== undefined)
    throw new ShoalError('usage', `${named} names a snapshot, so no time can select one`, {
      next: 'name only the volume, or omit --at',
    })
  const volumes = names.map(name => findVolume(state, name))
  const candidates = volumes.map(volume => {
    const all = snapshotsUntil(volume, atMs)
    if (all.length === 0) throw noSnapshotError(volume, atMs)
    return all
  })
  return newestInStep(candidates).map((snapshot, index) => ({ volume: volumes[index]!, snapshot }))
}

/** Returns one snapshot of each further volume that was captured together with any of `snapshots`. */
export function otherMembers(
  state: ClusterState,
  snapshots: readonly OwnedSnapshot[],
): OwnedSnapshot[] {
  const groups = new Set(snapshots.map(one => one.snapshot.group))
  const included = new Set(snapshots.map(one => one.volume.id))
  return snapshottedVolumes(state)
    .filter(volume => !included.has(volume.id) && isActive(volume))
    .flatMap(volume => {
      const snapshot = snapshotsOf(volume).find(one => groups.has(one.group))
      return snapshot ? [{ volume, snapshot }] : []
    })
}

/** A group that has lost members, because they have expired, or they or their volumes were deleted. */
export interface BrokenGroup {
  /** One of the members that are left. */
  member: OwnedSnapshot
  /** The number of volumes that were captured. */
  size: number
  /** The number of those that no longer have their snapshot. */
  lost: number
}

/** Returns whether a snapshot records the size of its group, without which a lost member goes unnoticed. */
export function hasGroupSize({ snapshot }: OwnedSnapshot): boolean {
  return Number(snapshot.labels[groupSizeLabel]) > 0
}

/** Returns those groups of `snapshots` that are known to have lost members. */
export function brokenGroups(
  state: ClusterState,
  snapshots: readonly OwnedSnapshot[],
): BrokenGroup[] {
  const members = new Map(snapshots.map(one => [one.snapshot.group, one]))
  const left = new Map<number, number>()
  for (const volume of snapshottedVolumes(state).filter(isActive)) {
    const groups = new Set(snapshotsOf(volume).map(one => one.group))
    for (const group of groups) left.set(group, (left.get(group) ?? 0) + 1)
  }
  return [...members].flatMap(([group, member]) => {
    const size = Number(member.snapshot.labels[groupSizeLabel] ?? 0)
    const lost = size - (left.get(group) ?? 0)
    return lost > 0 ? [{ member, size, lost }] : []
  })
}
