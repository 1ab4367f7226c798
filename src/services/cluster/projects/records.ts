// What the volumes of a project use (docs/internals/access.md). This module only reads the cluster state;
// admission.ts enforces the limits.
import { Collection } from '../../../data/documents.ts'
import {
  type ClusterState,
  hasData,
  isActive,
  isIntact,
  isRecycled,
  type VolumeRecord,
} from '../../../data/state.ts'
import { keepsDeleted, type Project, projectLookup } from '../../../state/documents/projects.ts'

/**
 * The space of one project as the leader has measured it, in bytes. `snapshots` and `recycled` are
 * separate parts of `used`.
 */
export interface ProjectSpace {
  used: number
  snapshots: number
  recycled: number
  /** The part of `used` that is written within the reservations of thick volumes. */
  in_reservations?: number
  /** The largest parts of `recycled`, by the ID of their volume. */
  bin?: Record<string, number>
}

/**
 * The totals of a project that follow exactly from the cluster state, without a measurement. `size`
 * is in bytes.
 */
export interface ProjectCounts {
  size: number
  volumes: number
  snapshots: number
  /** The bytes that thick volumes reserve. */
  reserved?: number
}

/** All the space that a project holds, in bytes. The other fields are separate parts of `used`. */
export interface ProjectAccount extends Pick<ProjectSpace, 'used' | 'snapshots' | 'recycled'> {
  /** What thick volumes have reserved, and not written yet. */
  unwritten: number
}

/** The measured space of each project. The key is the project's name. */
export const projectSpaces = new Collection<ProjectSpace>('project-space').ownedBy('project')

/** Returns the volumes of a project that hold data, including deleted ones. They keep their prefix. */
export function volumesOfProject(state: ClusterState, { prefix }: Project): VolumeRecord[] {
  return state.volumes.filter(one => one.name.startsWith(prefix) && hasData(one))
}

/** Adds up volumes, including those in the recycle bin. */
export function countVolumes(volumes: readonly VolumeRecord[]): ProjectCounts {
  const intact = volumes.filter(isIntact)
  return {
    size: intact.reduce((sum, one) => sum + one.size_bytes, 0),
    volumes: intact.length,
    snapshots: volumes.flatMap(one => one.tree.snapshots).filter(one => one.state !== 'deleted')
      .length,
  }
}

/**
 * Adds up what `volumes` take of the limits of `project` on sizes and numbers. A volume in the recycle bin
 * takes nothing, so that a job can create and delete one volume after another, unless the project has
 * `keep_deleted`. Snapshots that stay usable after the deletion of their volume always count.
 */
export function countInProject(project: Project, volumes: readonly VolumeRecord[]): ProjectCounts {
  if (keepsDeleted(project)) return countVolumes(volumes)
  const { size, volumes: count } = countVolumes(volumes.filter(isActive))
  const { snapshots } = countVolumes(volumes.filter(one => !isRecycled(one) || one.keeps_snapshots))
  return { size, volumes: count, snapshots }
}

/** The bytes that a project can still add; null where it has no limit. */
export interface ProjectRoom {
  /**
   * The bytes that the project may add to the sum of its volumes' sizes. It is 0 if the project can
   * get no further volume.
   */
  size: number | null
  /** The bytes that the project may add to its used space. */
  used: number | null
}

/** Returns what is left of a project's limits on space. */
export function roomOf(state: ClusterState, project: Project): ProjectRoom {
  const { size, volumes } = countInProject(project, volumesOfProject(state, project))
  const { used } = accountOf(state, project)
  const left = (max: number | null, taken: number) =>
    max === null ? null : Math.max(0, max - taken)
  const isFull = volumes >= (project.volumes_max ?? Infinity) || isOutOfSpace(state, project)
  return { size: isFull ? 0 : left(project.size_max, size), used: left(project.used_max, used) }
}

/** Returns the bytes that the stores hold back for a volume at the cluster time `nowMs`, written or not. */
export function reservedBytes(volume: VolumeRecord, nowMs: number): number {
  const { plan, is_thick, size_bytes } = volume
  const planned = plan && nowMs < plan.until_ms ? plan.need.size_bytes : 0
  return Math.max(planned, is_thick && isActive(volume) ? size_bytes : 0)
}

/**
 * Returns all the space that a project holds. It combines the leader's last measurement with what
 * the cluster state shows exactly, so a reservation counts from its plan on, and a deleted volume
 * until its purge.
 */
export function accountOf(state: ClusterState, project: Project): ProjectAccount {
  const space = projectSpaces.get(state, project.name) ?? { used: 0, snapshots: 0, recycled: 0 }
  const volumes = volumesOfProject(state, project)
  const remaining = new Set(volumes.map(one => `${one.id}`))
  const purged = sum(Object.entries(space.bin ?? {}), ([id, bytes]) =>
    remaining.has(id) ? 0 : bytes,
  )
  const reserved = sum(volumes, one => reservedBytes(one, state.time_ms))
  const unwritten = Math.max(0, reserved - (space.in_reservations ?? 0))
  const used = space.used - purged + unwritten
  return { used, snapshots: space.snapshots, recycled: space.recycled - purged, unwritten }
}

function sum<T>(items: readonly T[], bytesOf: (item: T) => number): number {
  return items.reduce((all, one) => all + bytesOf(one), 0)
}

/** Returns the longest lock in ms that the cluster and their projects allow for snapshots of `volumes`. */
export function longestLockMs(state: ClusterState, volumes: readonly VolumeRecord[]): number {
  const projectOf = projectLookup(state)
  const limits = volumes.map(one => projectOf(one.name)?.lock_max_ms ?? Infinity)
  return Math.min(state.settings.longest_lock_ms, ...limits)
}

/** Whether the project holds more than its limit. */
export function isOutOfSpace(state: ClusterState, project: Project): boolean {
  return project.used_max !== null && accountOf(state, project).used > project.used_max
}
