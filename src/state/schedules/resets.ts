// The records of the schedules that reset clones, and the clones that each of them selects. They share
// their names with the schedules of snapshots and backups, but owe a volume nothing.

import type { Timing } from '../../common/calendar.ts'
import { matchesLabels } from '../../common/labels.ts'
import { Collection } from '../../data/documents.ts'
import { type ClusterState, policyName, type VolumeRecord } from '../../data/state.ts'
import { isMarkedDisposable } from '../documents/disposable.ts'
import { activeClones } from '../volume-subsets.ts'
import { reaches } from './project-reach.ts'

/** A schedule that resets clones. The selectors mean what those of a `NamedSchedule` do. */
export interface ResetSchedule extends Timing {
  name: string
  labels: string[]
  policy: string | null
  project: string | null
  volume_ids?: number[]
  /** Whether its clones are reset all or none. */
  group: boolean
  /** The number of the last period that needs no more reset, from `periodAt`. */
  period: number
  /** The clones that its last run has left alone. A reset gives a clone another `root` layer. */
  skipped: { volume: number; root: number; why: string }[]
}

/** The schedules by name. */
export const resetSchedules = new Collection<ResetSchedule>('reset-schedule', schedule => {
  const { name, policy, project } = schedule
  const holder = () => ({ name: `schedule ${name}`, next: `shoal schedule remove ${name}` })
  const named = [
    ['policy name', policy],
    ['project', project],
  ] as const
  return named.flatMap(([kind, key]) => (key ? [{ to: { kind, key }, holder }] : []))
})

/** Returns the clones of a schedule. A policy alone selects them only while it is disposable. */
export function selectedClones(state: ClusterState, schedule: ResetSchedule): VolumeRecord[] {
  const { labels, policy, project, volume_ids } = schedule
  const listed = volume_ids && new Set(volume_ids)
  const isByPolicyAlone = labels.length === 0 && project === null && !listed
  return activeClones(state).filter(
    clone =>
      (listed?.has(clone.id) ?? true) &&
      (policy === null || policy === policyName(state, clone.policy)) &&
      (!isByPolicyAlone || isMarkedDisposable(state, clone.policy)) &&
      matchesLabels(clone.labels, labels) &&
      reaches(state, { ...schedule, target: null }, clone),
  )
}
