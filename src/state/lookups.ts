// Finds volumes, snapshots and policies by name, and explains a name that matches nothing. A peer attaches
// a snapshot through a *reader*: a hidden, read-only volume record that is named `VOLUME@SNAPSHOT`.
import { ShoalError } from '../common/errors.ts'
import { isSnapshotName, parseSnapshotHandle } from '../common/names.ts'
import { lookUp, rowsOf } from '../data/read-tracking.ts'
import {
  type ClusterState,
  type ExportRecord,
  isActive,
  isRecycled,
  type PolicyRecord,
  placementsOf,
  type RecycledVolume,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../data/state.ts'
import { volumeNamed } from '../data/state-delta.ts'
import { checkExpectedId } from './id-precondition.ts'

/** A snapshot with the volume that owns it. */
export interface OwnedSnapshot {
  volume: VolumeRecord
  snapshot: SnapshotRecord
}

/** Returns `VOLUME@SNAPSHOT`. */
export function fullName({ volume, snapshot }: OwnedSnapshot): string {
  return `${volume.name}@${snapshot.name}`
}

/**
 * Looks up an active volume by name.
 * @throws ShoalError `not_found`; `usage` for the name of a snapshot.
 */
export function findVolume(state: ClusterState, name: string): VolumeRecord {
  const volume = volumeNamed(state, name)
  if (volume) {
    checkExpectedId(name, volume.id)
    return volume
  }
  if (isSnapshotName(name)) {
    throw new ShoalError('usage', `${name} names a snapshot, but a volume is required`, {
      why: 'a snapshot never changes; shoal snapshot --help lists the commands for snapshots',
      next: `for a writable volume with its data: shoal volume clone ${name} NEW`,
    })
  }
  const deleted = recycledNamed(state, name).at(-1)
  if (deleted) {
    throw new ShoalError('not_found', `volume ${name} was deleted, and is in the recycle bin`, {
      next: `get it back: shoal volume restore ${deleted.name}; or free its space: shoal volume purge ${deleted.name}`,
    })
  }
  throw new ShoalError('not_found', `volume ${name} does not exist`, {
    next: 'list the volumes: shoal volume list',
    data: { concerns: 'volume' },
  })
}

/** Returns the volume `name`. With the form `NAME~ID`, it also finds one in the recycle bin. */
export function findIntactVolume(state: ClusterState, name: string): VolumeRecord {
  const deleted = name.includes('~') ? recycledNamed(state, name)[0] : undefined
  return deleted ?? findVolume(state, name)
}

/** Returns the volumes in the recycle bin that have or had this name, by ascending ID. */
export function recycledNamed(state: ClusterState, name: string): RecycledVolume[] {
  const bin = state.volumes.filter(isRecycled)
  return bin.filter(one => one.name === name || one.recycled.name === name)
}

/**
 * Looks up a sealed snapshot by its name `VOLUME@SNAPSHOT`. The form `VOLUME~ID@SNAPSHOT` stays valid
 * if the volume is deleted without its snapshots.
 * @throws ShoalError `not_found`; `usage` for a malformed name.
 */
export function findSnapshot(state: ClusterState, name: string): OwnedSnapshot {
  const parts = parseSnapshotHandle(name)
  const volume = findSnapshotOwner(state, parts.volume)
  const snapshot = snapshotsOf(volume).find(one => one.name === parts.snapshot)
  if (snapshot) {
    checkExpectedId(name, snapshot.id)
    return { volume, snapshot }
  }
  throw new ShoalError('not_found', `snapshot ${name} does not exist`, {
    next: `list the snapshots: shoal snapshot list ${volume.name}`,
  })
}

/**
 * Returns the volume to which the name of a snapshot refers. The form `NAME~ID` selects an active
 * volume, or a deleted one that keeps snapshots.
 */
export function findSnapshotOwner(state: ClusterState, name: string): VolumeRecord {
  if (!name.includes('~')) return findVolume(state, name)
  const active = volumeNamed(state, name.split('~')[0]!)
  if (active && `${active.name}~${active.id}` === name) return active
  return (
    state.volumes.find(one => hasKeptSnapshots(one) && one.name === name) ?? findVolume(state, name)
  )
}

/** Whether the volume was deleted, and has snapshots that can still be cloned. */
export function hasKeptSnapshots(volume: VolumeRecord): boolean {
  return volume.keeps_snapshots && !isActive(volume) && snapshotsOf(volume).length > 0
}

/** Returns the snapshot that a clone or a reader depends on. It may have been deleted. */
export function parentOf(state: ClusterState, { parent }: VolumeRecord): OwnedSnapshot | null {
  const volume = parent && volumeWithId(state, parent.volume)
  const snapshot = volume?.tree.snapshots.find(one => one.id === parent?.snapshot)
  return volume && snapshot ? { volume, snapshot } : null
}

/** Returns the IDs of the policies that a volume reads from: its own, then its ancestors'. */
export function policiesReadBy(state: ClusterState, volume: VolumeRecord): number[] {
  const parent = volume.parent && volumeWithId(state, volume.parent.volume)
  const own = placementsOf(volume).map(one => one.policy)
  return [...own, ...(parent ? policiesReadBy(state, parent) : [])]
}

/** Finds a volume by its ID. It bisects, because a list of clones looks up the parent of each. */
export function volumeWithId({ volumes }: ClusterState, id: number): VolumeRecord | undefined {
  return lookUp(volumes, `volumes/${id}`, rows => bisect(rows, id))
}

/** A volume and the state that has it, for a reply. A later state may lack the volume. */
export interface VolumeInState {
  state: ClusterState
  volume: VolumeRecord
}

/** Returns the exports of the volume or reader with this ID. */
export function exportsOfVolume(state: ClusterState, id: number): ExportRecord[] {
  return rowsOf(state.exports, `exports/${id}`).filter(one => one.volume === id)
}

function bisect(volumes: VolumeRecord[], id: number): VolumeRecord | undefined {
  let low = 0
  let high = volumes.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (volumes[middle]!.id < id) low = middle + 1
    else high = middle
  }
  // The data process lists the volumes in the order of their IDs, but the type does not promise it.
  return volumes[low]?.id === id ? volumes[low] : volumes.find(one => one.id === id)
}

/**
 * Looks up a policy by name.
 * @throws ShoalError `not_found`.
 */
export function findPolicy(state: ClusterState, name: string): PolicyRecord {
  const policy = state.policies.find(one => one.name === name)
  if (policy) return policy
  throw unknownPolicy(name)
}

/** Returns the error for a policy that does not exist, or that the caller may not see. */
export function unknownPolicy(name: string): ShoalError {
  return new ShoalError('not_found', `policy ${name} does not exist`, {
    next: 'list the policies: shoal policy list',
    data: { concerns: 'policy' },
  })
}
