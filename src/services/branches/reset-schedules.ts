// Implements `shoal schedule add --reset`. It only changes the records; `ResetRunner` resets the clones.

import { isDeepStrictEqual } from 'node:util'
import { checkTiming, nextPeriodMs, periodAt } from '../../common/calendar.ts'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { requireLevel } from '../../data/level.ts'
import { type ClusterState, isActive } from '../../data/state.ts'
import { isMarkedDisposable } from '../../state/documents/disposable.ts'
import { findProject } from '../../state/documents/projects.ts'
import { findPolicy, findVolume, volumeWithId } from '../../state/lookups.ts'
import { namedSchedules } from '../../state/schedules/records.ts'
import { type ResetSchedule, resetSchedules, selectedClones } from '../../state/schedules/resets.ts'
import {
  checkNames,
  type NamedScheduleView,
  type NewSchedule,
  refuseAnotherSchedule,
  type ScheduleChange,
  type ScheduleEdit,
} from '../protection/schedules/named-schedules.ts'

/** The fields that only a schedule of snapshots or backups has, with the values of any other. */
const withoutCopies = {
  keep: [],
  freeze: false,
  lock_ms: null,
  target: null,
  keep_min: null,
  full_every_ms: null,
  limit: null,
  decrypt: false,
} satisfies Partial<NewSchedule>

/** The view of a schedule of resets, in the form of the other named schedules. */
export type ResetScheduleView = NamedScheduleView & { reset: true }

/** The service for the schedules that reset clones. `NamedSchedules.remove` removes them too. */
export class ResetSchedules {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  async list(): Promise<ResetScheduleView[]> {
    const [state, nowMs] = await Promise.all([this.#cluster.state(), this.#cluster.nowMs()])
    return [...resetSchedules.all(state).values()].map(one => viewOf(state, one, nowMs))
  }

  /**
   * Adds or replaces a schedule. Its first run is at the start of the next interval. Idempotent.
   * @throws ShoalError `usage`; `exists` if a schedule of copies has the name; `refused` if it would
   *   select all clones of a policy that is not disposable.
   */
  async set(wanted: NewSchedule, isDryRun: boolean): Promise<ResetScheduleView & ScheduleChange> {
    checkFields(wanted)
    return this.#cluster.change(async state => {
      requireLevel(state, 6, 'a schedule of resets')
      const nowMs = await this.#cluster.nowMs()
      const old = resetSchedules.get(state, wanted.name)
      const schedule = recordOf(state, wanted, nowMs)
      const changed = !isDeepStrictEqual(old && { ...old, period: 0, skipped: [] }, {
        ...schedule,
        period: 0,
      })
      if (changed) checkSelectors(state, schedule)
      if (!old) refuseAnotherSchedule(resetSchedules.all(state).size)
      return {
        writes: changed && !isDryRun ? resetSchedules.write(state, schedule.name, schedule) : [],
        reply: after => ({ ...viewOf(after.state, schedule, nowMs), changed, shortens: [] }),
      }
    })
  }

  /** Returns whether `name` is a schedule of resets. */
  async has(name: string): Promise<boolean> {
    return resetSchedules.get(await this.#cluster.state(0), name) !== undefined
  }

  /**
   * Changes only the given parts of a schedule's timing. Its next run is at the start of the next interval.
   * @throws ShoalError `not_found`; `usage`.
   */
  async change(
    name: string,
    { keep, ...timing }: ScheduleEdit,
    isDryRun: boolean,
  ): Promise<ResetScheduleView & ScheduleChange> {
    if (keep !== undefined) throw noCopiesError()
    return this.#cluster.change(async state => {
      const old = resetSchedules.get(state, name)
      if (!old) throw new ShoalError('not_found', `schedule ${name} does not exist`)
      const wanted = { ...old, ...timing }
      checkTiming(wanted)
      const changed = !isDeepStrictEqual(old, wanted)
      const nowMs = await this.#cluster.nowMs()
      const schedule = { ...wanted, period: periodAt(wanted, nowMs) }
      return {
        writes: changed && !isDryRun ? resetSchedules.write(state, name, schedule) : [],
        reply: after => ({ ...viewOf(after.state, schedule, nowMs), changed, shortens: [] }),
      }
    })
  }
}

function checkFields(wanted: NewSchedule): void {
  checkNames(wanted)
  checkTiming(wanted)
  const fields = Object.entries(withoutCopies) as [keyof NewSchedule, unknown][]
  if (wanted.all_projects || fields.some(([key, value]) => !isDeepStrictEqual(wanted[key], value)))
    throw noCopiesError()
}

function noCopiesError(): ShoalError {
  return new ShoalError('usage', 'a schedule of resets takes no snapshots or backups', {
    next: 'omit --keep, --to and their options; add another schedule for the source',
  })
}

function recordOf(state: ClusterState, wanted: NewSchedule, nowMs: number): ResetSchedule {
  const { name, policy, project = null, only, every_ms, at, time_zone, group } = wanted
  const ids = only && [...new Set(only.map(one => findVolume(state, one).id))]
  return {
    ...{ name, labels: [...new Set(wanted.labels)].sort(), policy, project, group },
    ...(ids && { volume_ids: ids.sort((one, other) => one - other) }),
    ...{ every_ms, at, time_zone, period: periodAt(wanted, nowMs), skipped: [] },
  }
}

/** Virtual machines are often clones of an image, so no selector may reach every clone by default. */
function checkSelectors(state: ClusterState, schedule: ResetSchedule): void {
  const { name, labels, policy, project, volume_ids } = schedule
  if (namedSchedules(state).some(one => one.name === name))
    throw new ShoalError('exists', `schedule ${name} takes snapshots or backups`, {
      next: 'choose another name',
    })
  const policyId = policy === null ? null : findPolicy(state, policy).id
  if (project) findProject(state, project)
  const original = volume_ids?.map(id => volumeWithId(state, id)!).find(one => !one.parent)
  if (original) throw new ShoalError('usage', `${original.name} is not a clone`)
  if (labels.length > 0 || project || volume_ids) return
  if (policyId !== null && isMarkedDisposable(state, policyId)) return
  const all = policy === null ? 'the cluster' : `policy ${policy}, which is not disposable`
  throw new ShoalError('refused', `this would erase every clone of ${all}`, {
    next: 'select the clones with --label, --project or --volume',
  })
}

function viewOf(state: ClusterState, schedule: ResetSchedule, nowMs: number): ResetScheduleView {
  const { volume_ids, period: _, skipped: __, ...fields } = schedule
  const listed = volume_ids?.flatMap(id => volumeWithId(state, id) ?? []).filter(isActive)
  return {
    ...fields,
    ...withoutCopies,
    ...(listed && { only: listed.map(one => one.name) }),
    reset: true,
    volumes: selectedClones(state, schedule).map(one => one.name),
    next_at: new Date(nextPeriodMs(schedule, nowMs)).toISOString(),
  }
}
