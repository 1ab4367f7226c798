// Defines the space of a disk as its store reports it, and the thresholds that apply to it. Every
// threshold is a fraction of the disk's data capacity: its size without the logs and the store's
// reserve. The other modules in this folder build on these figures.
import {
  absentDisks,
  closedDisks,
  type Observations,
  unrecordedAbsences,
} from '../../../data/presence.ts'
import type { ClusterState } from '../../../data/state.ts'

/** The space of one disk, in bytes. The sum of both fields is its data capacity. */
export interface DiskSpace {
  used: number
  /** What clients may still write before they get ENOSPC. */
  free: number
}

/** The last reported space by disk ID. Disks without a report are absent. */
export type DiskSpaces = ReadonlyMap<number, DiskSpace>

/** The fill at which `shoal status` warns. */
export const nearlyFullRatio = 0.8
/** The fill beyond which no replica is moved to a disk. The rest of the disk is left to clients. */
export const movementFullRatio = 0.9
/**
 * The fill at which even the copies that were already assigned to a disk are suspended. Reports lag,
 * so the store itself stops them at 95 %. This is lower, so that such a copy is not started again.
 */
export const suspendRatio = 0.94

/** Returns the space that a store reported, or null if it is not open and has reported none. */
export function reportedSpace(used = 0, free = 0): DiskSpace | null {
  return used + free > 0 ? { used, free } : null
}

/** Returns the used fraction of the data capacity, from 0 to 1. Writes fail at 1. */
export function fillOf({ used, free }: DiskSpace): number {
  return used / (used + free)
}

/** Returns the bytes that background movement may still add to a disk; negative if it is fuller. */
export function roomOf({ used, free }: DiskSpace): number {
  return movementFullRatio * (used + free) - used
}

/** Returns the used bytes by disk ID. */
export function usedBytesOf(spaces: DiskSpaces): Map<number, number> {
  return new Map([...spaces].map(([disk, space]) => [disk, space.used]))
}

/** Returns the disks whose space does not count, because they are absent or serve no I/O. */
export function deadDisks(state: ClusterState, observed: Observations): ReadonlySet<number> {
  const absent = [...absentDisks(state, observed), ...unrecordedAbsences(state, observed)]
  return new Set([...absent, ...closedDisks(state, observed)])
}

/** Drops the reports of dead disks, which gossip retains, and of disks that were removed. */
export function liveSpaces(
  state: ClusterState,
  spaces: DiskSpaces,
  isLive: (disk: number) => boolean,
): DiskSpaces {
  const live = new Set(state.disks.map(disk => disk.id).filter(isLive))
  return new Map([...spaces].filter(([id]) => live.has(id)))
}
