// Projects: prefixes of volume names with limits, and what their volumes use. Both are documents in the
// cluster state (docs/decisions/0093). This module only reads them; project-admission.ts enforces the limits.
import { ShoalError } from '../../../common/errors.ts'
import { Collection } from '../../../data/documents.ts'
import { type ClusterState, hasData, isIntact, type VolumeRecord } from '../../../data/state.ts'

/** The limits of a project. Null means that there is none. */
export interface ProjectLimits {
  /** The sum of the sizes of its volumes, in bytes. */
  size_max: number | null
  /** The space of its volumes and snapshots without redundancy, in bytes. */
  used_max: number | null
  volumes_max: number | null
  snapshots_max: number | null
  /** The longest lock of a snapshot. */
  lock_max_ms: number | null
  /** The IDs of the policies that its volumes may get. */
  policies: number[] | null
}

/** The volumes whose names begin with `prefix`. No project's prefix begins with that of another. */
export interface Project extends ProjectLimits {
  name: string
  prefix: string
}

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
export const projects = new Collection<Project>('project')
/** By the name of the project. */
export const projectSpaces = new Collection<ProjectSpace>('project-space')

/** @throws ShoalError `not_found`. */
export function findProject(state: ClusterState, name: string): Project {
  const found = projects.get(state, name)
  if (found) return found
  throw new ShoalError('not_found', `project ${name} does not exist`, {
    next: 'list the projects: shoal project list',
  })
}

/** Returns a lookup of the project to which the name of a volume, or a longer prefix, belongs. */
export function projectLookup(state: ClusterState): (name: string) => Project | undefined {
  const all = [...projects.all(state).values()]
  return name => all.find(one => name.startsWith(one.prefix))
}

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
