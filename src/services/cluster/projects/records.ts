// What the volumes of a project use (docs/decisions/0093). This module only reads the cluster state;
// admission.ts enforces the limits.
import { Collection } from '../../../data/documents.ts'
import { type ClusterState, hasData, isIntact, type VolumeRecord } from '../../../data/state.ts'
import { type Project, projectLookup } from '../../../state/documents/projects.ts'

/** What the leader has measured, in bytes. `snapshots` and `recycled` are separate parts of `used`. */
export interface ProjectSpace {
  used: number
  snapshots: number
  recycled: number
}

/** What the cluster state shows exactly. `size` is in bytes. */
export interface ProjectCounts {
  size: number
  volumes: number
  snapshots: number
}

/** By the name of the project. */
export const projectSpaces = new Collection<ProjectSpace>('project-space')

/** Returns the volumes of a project that hold data, including deleted ones. They keep their prefix. */
export function volumesOfProject(state: ClusterState, { prefix }: Project): VolumeRecord[] {
  return state.volumes.filter(one => one.name.startsWith(prefix) && hasData(one))
}

/** Adds up volumes. One in the recycle bin counts like any other, because it has all its data. */
export function countVolumes(volumes: readonly VolumeRecord[]): ProjectCounts {
  const intact = volumes.filter(isIntact)
  return {
    size: intact.reduce((sum, one) => sum + one.size_bytes, 0),
    volumes: intact.length,
    snapshots: volumes.flatMap(one => one.tree.snapshots).filter(one => one.state !== 'deleted')
      .length,
  }
}

/** Returns the longest lock in ms that the cluster and their projects allow for snapshots of `volumes`. */
export function longestLockMs(state: ClusterState, volumes: readonly VolumeRecord[]): number {
  const projectOf = projectLookup(state)
  const limits = volumes.map(one => projectOf(one.name)?.lock_max_ms ?? Infinity)
  return Math.min(state.settings.longest_lock_ms, ...limits)
}

/** Whether the project used more than its limit when it was last measured. */
export function isOutOfSpace(state: ClusterState, { name, used_max }: Project): boolean {
  return used_max !== null && (projectSpaces.get(state, name)?.used ?? 0) > used_max
}
