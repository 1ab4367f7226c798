// Finds the volumes whose snapshots or backups a change of a named schedule would delete early, as a pure
// function of the cluster state. The commands have such a change confirmed.
import { defaultKeepMin, keepsLess, tiersOf } from '../../../common/retention.ts'
import type { BackupSchedule, ClusterState, VolumeRecord } from '../../../data/state.ts'
import {
  backupSchedulesIn,
  type NamedSchedule,
  namedSchedules,
  selects,
  unitsOf,
} from '../../../state/schedules/records.ts'
import { volumeById } from '../../../state/sites.ts'
import { jobScheduleOf } from '../backups/history/retention.ts'
import { surplusSnapshots } from './plan.ts'

/**
 * Returns the names of the volumes whose snapshots or backups would be deleted earlier if `next`
 * replaced the schedule `old`, which by default is the named one of its name.
 */
export function shortenedVolumes(
  state: ClusterState,
  next: NamedSchedule,
  old = namedSchedules(state).find(one => one.name === next.name),
): string[] {
  if (next.target === null) return losingSnapshots(state, old, next).map(one => one.name)
  return old?.target === next.target ? losingBackups(state, old, next).map(one => one.name) : []
}

/**
 * Returns the volumes that would lose snapshots early if `next` replaced the schedule `old`. A new
 * schedule also takes over the snapshots of a removed one with its name.
 */
function losingSnapshots(
  state: ClusterState,
  old: NamedSchedule | undefined,
  next: NamedSchedule,
): VolumeRecord[] {
  return unitsOf(state, next).flatMap(unit => {
    const expired = new Set(old?.target === null ? surplusSnapshots(old, unit).flat() : [])
    const surplus = surplusSnapshots(next, unit)
    return unit.filter((_, at) => surplus[at]!.some(one => !expired.has(one)))
  })
}

/**
 * Returns the volumes that would lose backups early if `next` replaced the schedule `old`. A backup
 * stays while any schedule keeps it, so the others may make up for a shorter retention.
 */
function losingBackups(
  state: ClusterState,
  old: NamedSchedule,
  next: NamedSchedule,
): VolumeRecord[] {
  const schedulesOf = backupSchedulesIn(state)
  return state.sites.backups.flatMap(job => {
    const volume = volumeById(state, job.volume)
    const schedules = schedulesOf(job)
    const isCovered = schedules.some(one => one.name === old.name) && selects(state, next, volume)
    if (!job.base || !isCovered) return []
    const remaining: BackupSchedule[] = schedules.map(one =>
      jobScheduleOf(one.name === old.name ? next : one),
    )
    const hasLowerMin = remaining.every(one => keepMinOf(one) < keepMinOf(old))
    return hasLowerMin || keepsLess(old.keep, remaining.flatMap(tiersOf)) ? [volume] : []
  })
}

function keepMinOf({ keep_min }: Pick<BackupSchedule, 'keep_min'>): number {
  return keep_min ?? defaultKeepMin
}
