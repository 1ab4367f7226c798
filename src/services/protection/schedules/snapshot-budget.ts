// Compares the snapshots that all schedules together would keep with the limit of the cluster.
// An excess would work for months, and then stop the snapshots and backups of every volume.

import { ShoalError } from '../../../common/errors.ts'
import type { Finding } from '../../../common/finding.ts'
import type { ClusterState } from '../../../data/state.ts'
import {
  allSchedules,
  type NamedSchedule,
  scheduleKey,
  selectedVolumes,
} from '../../../state/schedules/records.ts'
import { countRetained } from './volume-schedules.ts'

/** `SNAPSHOTS_MAX` of the cluster state. */
const snapshotsMax = 100_000
const remedy = 'thin them out sooner, for example with --keep 24h,7d,4w, or select fewer volumes'

function countSnapshots(state: ClusterState, schedules: readonly NamedSchedule[]): number {
  const counts = schedules
    .filter(one => one.target === null)
    .map(one => {
      const keep = one.keep.map((tier): [number, number] => [tier.period_ms, tier.count])
      const volumes = one.owner === undefined ? selectedVolumes(state, one).length : 1
      return volumes * countRetained({ every_ms: one.every_ms, keep, lock_ms: one.lock_ms })
    })
  return counts.reduce((sum, count) => sum + count, 0)
}

function describeExcess(count: number): string {
  return `the schedules would keep ${count} snapshots, but a cluster has at most ${snapshotsMax}`
}

/**
 * Checks a schedule that is added or replaced. One that lowers an existing excess is accepted.
 * @throws ShoalError `refused` if the snapshots of all schedules would not fit.
 */
export function refuseTooManySnapshots(state: ClusterState, schedule: NamedSchedule): void {
  const present = allSchedules(state)
  const others = present.filter(one => scheduleKey(one) !== scheduleKey(schedule))
  const count = countSnapshots(state, [...others, schedule])
  if (count > snapshotsMax && count > countSnapshots(state, present))
    throw new ShoalError('refused', describeExcess(count), { next: remedy })
}

/** Reports an excess that has arisen later, because the schedules have come to select more volumes. */
export function snapshotBudgetFindings(state: ClusterState): Finding[] {
  const count = countSnapshots(state, allSchedules(state))
  if (count <= snapshotsMax) return []
  return [{ health: 'warn', code: 'schedule_failed', message: describeExcess(count), next: remedy }]
}
