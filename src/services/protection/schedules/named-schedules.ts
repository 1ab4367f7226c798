// Implements the `shoal schedule` operations (docs/operating/snapshots.md). They only change the records;
// `ScheduleRunner` takes the snapshots.

import type { Static } from 'typebox'
import { checkTiming, nextPeriodMs, type Timing, timingInUtc } from '../../../common/calendar.ts'
import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { withInterval } from '../../../common/retention.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, isActive } from '../../../data/state.ts'
import type { Decision } from '../../../data/transaction.ts'
import { findProject } from '../../../state/documents/projects.ts'
import { findVolume } from '../../../state/lookups.ts'
import { coverageOf, coverageStates } from '../../../state/schedules/coverage.ts'
import {
  type NamedSchedule,
  namedSchedules,
  obstacleOf,
  ownSchedules,
  removalWrites,
  scheduleWrites,
  selectedVolumes,
  skippedVolumes,
  titleOf,
  unitsOf,
} from '../../../state/schedules/records.ts'
import { resetSchedules } from '../../../state/schedules/resets.ts'
import { volumeById } from '../../../state/sites.ts'
import { refuseLongLock } from '../../volume/snapshots/guards.ts'
import { choosePolicy } from '../../volume/volumes.ts'
import { refuseUnfit } from '../backups/targets/target-checks.ts'
import { findTarget } from '../backups/targets/target-records.ts'
import { shortenedVolumes } from './losses.ts'
import type { CoverageSchema } from './schemas.ts'
import { refuseTooManySnapshots } from './snapshot-budget.ts'
import { checkSchedules } from './volume-schedules.ts'

/**
 * The longest name of a schedule. It leaves room for the time in the names of the schedule's
 * snapshots.
 */
const nameLengthMax = 40
const schedulesMax = 256

/** A schedule as the operator states it. With `only`, it selects none but the volumes of these names. */
export interface NewSchedule extends Omit<NamedSchedule, 'volume_ids' | 'owner'> {
  only?: string[]
}

/** A schedule with the volumes that it selects now. */
export interface NamedScheduleView extends NewSchedule {
  /** Set for the schedule of a single volume, or of a mirror. */
  kind?: 'own' | 'mirror'
  volumes: string[]
  /** The volumes that match, and that it leaves out because they belong to projects. */
  skipped?: string[]
  /** Null while the schedule waits for the end of an upgrade. */
  next_at: string | null
}

/** The settings of a schedule that can be changed one by one. */
export type ScheduleEdit = Partial<Pick<NewSchedule, 'every_ms' | 'at' | 'time_zone' | 'keep'>>

/** The effect of a change of a schedule. */
export interface ScheduleChange {
  changed: boolean
  /** The volumes whose existing snapshots or backups are deleted earlier than before. */
  shortens: string[]
}

/** The protection of one volume. Times are in ISO 8601. */
export type CoverageView = Static<typeof CoverageSchema>

/** The service for named schedules. */
export class NamedSchedules {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Lists the named schedules. `withAll` adds those of single volumes, and of the mirrors that send. */
  async list(withAll = false): Promise<NamedScheduleView[]> {
    const [state, nowMs] = await Promise.all([this.#cluster.state(), this.#cluster.nowMs()])
    const named = namedSchedules(state).map(one => viewOf(state, one, nowMs))
    return withAll ? [...named, ...ownViews(state, nowMs), ...mirrorViews(state, nowMs)] : named
  }

  /**
   * Adds or replaces a schedule, and says whether that changes anything. Idempotent.
   * @throws ShoalError `usage`; `not_found` for its target, policy or project;
   *   `refused` if it could not capture the volumes that it selects now.
   */
  async set(wanted: NewSchedule, isDryRun: boolean): Promise<NamedScheduleView & ScheduleChange> {
    return this.#cluster.change(async state => {
      const old = namedSchedules(state).find(one => one.name === wanted.name)
      const schedule = normalized(withProject(withIds(state, wanted), old))
      return this.#replace(state, { old, schedule }, isDryRun)
    })
  }

  /**
   * Changes only the given settings of a named schedule, or of the backups `TARGET/VOLUME`. A retention
   * keeps covering its times when the interval changes. Idempotent.
   * @throws ShoalError `not_found`, and as `set` does.
   */
  async change(
    name: string,
    changes: ScheduleEdit,
    isDryRun: boolean,
  ): Promise<NamedScheduleView & ScheduleChange> {
    return this.#cluster.change(async state => {
      const old = findSchedule(state, name)
      const merged = { ...old, ...changes }
      const isRetimed = changes.keep !== undefined || merged.every_ms !== old.every_ms
      const keep = isRetimed ? withInterval(merged.keep, merged.every_ms) : old.keep
      return this.#replace(state, { old, schedule: normalized({ ...merged, keep }) }, isDryRun)
    })
  }

  async #replace(
    state: ClusterState,
    { old, schedule }: { old: NamedSchedule | undefined; schedule: NamedSchedule },
    isDryRun: boolean,
  ): Promise<Decision<NamedScheduleView & ScheduleChange>> {
    const isOwn = schedule.owner !== undefined
    const changed = JSON.stringify(old && normalized(old)) !== JSON.stringify(schedule)
    if (changed) (isOwn ? checkOwnBackups : checkSchedule)(state, schedule)
    const shortens = changed ? shortenedVolumes(state, schedule, old) : []
    const nowMs = await this.#cluster.nowMs()
    const view = isOwn ? ownViewOf : viewOf
    return {
      writes: changed && !isDryRun ? scheduleWrites(state, schedule) : [],
      reply: after => ({ ...view(after.state, schedule, nowMs), changed, shortens }),
    }
  }

  /** Removes a schedule if it exists, and keeps its snapshots and backups. */
  async remove(name: string): Promise<{ changed: boolean }> {
    // A volume's own schedule has its own routes, which also settle what the volume is owed.
    if (name.includes('/')) return { changed: false }
    return { changed: (await this.#cluster.change(state => removalWrites(state, name))) !== null }
  }

  /** Lists the protection of all volumes, worst first, or only of the one called `name`. */
  async coverage(name?: string): Promise<CoverageView[]> {
    const [state, nowMs] = await Promise.all([this.#cluster.state(), this.#cluster.nowMs()])
    const isoTime = (ms: number | null) => (ms === null ? null : new Date(ms).toISOString())
    const wanted = coverageOf(state, nowMs).filter(
      one => name === undefined || one.volume.name === name,
    )
    const views = wanted.map(({ volume, protections, ...coverage }) => {
      const worst = protections.find(one => one.state === coverage.state)
      return {
        volume: volume.name,
        state: coverage.state,
        schedules: protections.map(one => one.name),
        last_snapshot_at: isoTime(coverage.snapshotMs),
        last_backup_at: isoTime(coverage.backupMs),
        why: worst?.why ? `${worst.name}: ${worst.why}` : null,
      }
    })
    const rankOf = (one: CoverageView) => coverageStates.indexOf(one.state)
    return views.sort((a, b) => rankOf(a) - rankOf(b) || a.volume.localeCompare(b.volume))
  }
}

function viewOf(state: ClusterState, schedule: NamedSchedule, nowMs: number): NamedScheduleView {
  const { volume_ids: ids, kept_ids: _, ...fields } = schedule
  const listed = ids && state.volumes.filter(one => isActive(one) && ids.includes(one.id))
  return {
    ...fields,
    ...(listed && { only: listed.map(one => one.name) }),
    project: schedule.project ?? null,
    volumes: selectedVolumes(state, schedule).map(one => one.name),
    skipped: skippedVolumes(state, schedule).map(one => one.name),
    next_at: nextAt(schedule, nowMs),
  }
}

function nextAt(timing: Timing, nowMs: number): string {
  return new Date(nextPeriodMs(timing, nowMs)).toISOString()
}

function ownViews(state: ClusterState, nowMs: number): NamedScheduleView[] {
  const all = state.volumes.filter(isActive).flatMap(volume => ownSchedules(state, volume.id))
  return all.map(schedule => ownViewOf(state, schedule, nowMs))
}

function ownViewOf(state: ClusterState, schedule: NamedSchedule, nowMs: number): NamedScheduleView {
  const { owner, volume_ids: _, ...fields } = schedule
  const volumes = [volumeById(state, owner!).name]
  const names = { name: titleOf(state, schedule), only: volumes, volumes }
  return { ...fields, kind: 'own', ...names, next_at: nextAt(fields, nowMs) }
}

/** Returns a named schedule, or the own backup schedule `TARGET/VOLUME`. @throws ShoalError `not_found`. */
function findSchedule(state: ClusterState, name: string): NamedSchedule {
  const [first, volume] = name.split('/')
  const found =
    volume === undefined
      ? namedSchedules(state).find(one => one.name === name)
      : ownSchedules(state, findVolume(state, volume).id).find(one => one.target === first)
  if (found) return found
  throw new ShoalError('not_found', `schedule ${name} does not exist`, {
    next: 'list the schedules: shoal schedule list',
  })
}

function checkOwnBackups(state: ClusterState, schedule: NamedSchedule): void {
  if (schedule.at !== null || schedule.time_zone !== 'UTC')
    throw new ShoalError('usage', 'only a named schedule has a time of day or a time zone', {
      next: 'add a named schedule, and remove this one',
    })
  checkTiming(schedule)
  refuseUnfit(findTarget(state, schedule.target!), schedule.every_ms)
}

/**
 * Describes each sending mirror as if it were a schedule. Its `target` is the other cluster, which
 * decides how long it keeps the points.
 */
function mirrorViews(state: ClusterState, nowMs: number): NamedScheduleView[] {
  const sending = state.sites.mirrors.filter(one => one.state.role === 'primary')
  return sending.map(({ name, partner_name, volumes: ids, settings: { every_ms, limit } }) => {
    const volumes = ids.map(id => volumeById(state, id).name)
    const timing = timingInUtc(every_ms)
    return {
      ...{ name, kind: 'mirror', labels: [], policy: null, only: volumes, volumes, ...timing },
      ...{ keep: [], group: ids.length > 1, freeze: false, lock_ms: null, target: partner_name },
      ...{ keep_min: null, full_every_ms: null, limit, decrypt: false },
      next_at: nextAt(timing, nowMs),
    }
  })
}

function withIds(state: ClusterState, { only, ...fields }: NewSchedule): NamedSchedule {
  if (!only) return fields
  const ids = new Set(only.map(name => findVolume(state, name).id))
  return { ...fields, volume_ids: [...ids].sort((one, other) => one - other) }
}

/**
 * Returns the schedule to store in place of `old`. It keeps the tenants' volumes that `old` had when the
 * cluster was upgraded, unless it names a project.
 */
function withProject(
  { project = null, ...rest }: NamedSchedule,
  old?: NamedSchedule,
): NamedSchedule {
  const kept = project === null && old?.kept_ids && { kept_ids: old.kept_ids }
  return { ...rest, project, ...kept }
}

/** Orders the fields and the selectors, so that equal schedules have equal JSON. */
function normalized(wanted: NamedSchedule): NamedSchedule {
  const keep = wanted.keep.map(({ period_ms, count }) => ({ period_ms, count }))
  const fields = Object.entries({ ...wanted, labels: [...new Set(wanted.labels)].sort(), keep })
  return Object.fromEntries(fields.sort(([a], [b]) => (a < b ? -1 : 1))) as unknown as NamedSchedule
}

function checkSchedule(state: ClusterState, schedule: NamedSchedule): void {
  const { name, every_ms, keep, lock_ms, target, policy } = schedule
  checkFields(schedule)
  checkTiming(schedule)
  refuseAnotherSchedule(namedSchedules(state).filter(one => one.name !== name).length)
  if (resetSchedules.get(state, name))
    throw new ShoalError('exists', `schedule ${name} resets clones`, {
      next: 'choose another name',
    })
  if (policy !== null) choosePolicy(state, policy, '')
  if (schedule.project) findProject(state, schedule.project)
  if (target === null) {
    refuseLongLock(state, lock_ms)
    checkSchedules([{ every_ms, keep: keep.map(one => [one.period_ms, one.count]), lock_ms }])
    refuseTooManySnapshots(state, schedule)
  } else {
    refuseUnfit(findTarget(state, target), every_ms)
  }
  const [why] = unitsOf(state, schedule).flatMap(unit => obstacleOf(state, schedule, unit) ?? [])
  if (why === undefined) return
  throw new ShoalError('refused', `schedule ${name} could not protect its volumes`, {
    why,
    next: 'select other volumes; for encrypted ones, use a target with a key, or add --decrypt',
  })
}

/** @throws ShoalError `conflict` if the cluster has no room for another schedule beside `count`. */
export function refuseAnotherSchedule(count: number): void {
  if (count < schedulesMax) return
  throw new ShoalError('conflict', `a cluster has at most ${schedulesMax} named schedules`, {
    next: 'let one schedule select more volumes: shoal schedule list',
  })
}

/** Checks the name of a schedule and the keys of its labels. @throws ShoalError `usage`. */
export function checkNames({ name, labels }: Pick<NamedSchedule, 'name' | 'labels'>): void {
  if (checkName('schedule', name).length > nameLengthMax || name.startsWith('auto-')) {
    throw new ShoalError('usage', `invalid schedule name "${name}"`, {
      next: `use at most ${nameLengthMax} characters, which do not begin with auto-`,
    })
  }
  for (const selector of labels) checkName('label', selector.split('=')[0]!)
}

function checkFields(schedule: NamedSchedule): void {
  const { keep, every_ms, target, lock_ms } = schedule
  const invalid = (message: string, next: string) => new ShoalError('usage', message, { next })
  checkNames(schedule)
  if (keep.length === 0) throw invalid('the retention is missing', 'add --keep, such as --keep 7d')
  if (keep[0]!.period_ms !== every_ms || keep.some(one => one.period_ms < every_ms))
    throw invalid(
      'invalid retention',
      'give the first tier the interval, and no tier a shorter one',
    )
  if (schedule.all_projects && (schedule.group || schedule.project))
    throw invalid(
      '--all-projects goes with neither --group nor --project',
      'give each project a group of its own, with --project',
    )
  if (target !== null && lock_ms !== null)
    throw invalid('only snapshots can be locked', 'for backups, use a target with --immutable-for')
  const { keep_min, full_every_ms, limit, decrypt } = schedule
  if (target === null && (decrypt || (keep_min ?? full_every_ms ?? limit) !== null))
    throw invalid('--keep-min, --full-every, --limit and --decrypt apply to backups', 'add --to')
}
