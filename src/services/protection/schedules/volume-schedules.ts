// Implements the routes for the own snapshot schedules of one volume, which a token with a prefix may
// use too. Such a schedule is identified by its interval. `ScheduleRunner` runs it like any other.

import { formatInterval } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { DocumentWrite } from '../../../data/command.ts'
import { writeCommands } from '../../../data/documents.ts'
import type { ScheduleRecord, VolumeRecord } from '../../../data/state.ts'
import { type ClusterState, isActive } from '../../../data/state.ts'
import { findVolume } from '../../../state/lookups.ts'
import {
  ownScheduleName,
  removalWrites,
  scheduleKey,
  scheduleWrites,
} from '../../../state/schedules/records.ts'
import {
  ownSnapshotSchedule,
  shortSnapshotSchedules,
} from '../../../state/schedules/short-forms.ts'
import { refuseProjectLock } from '../../cluster/projects/limits.ts'
import { refuseLongLock } from '../../volume/snapshots/guards.ts'
import { type ScheduleView, scheduleViews } from '../../volume/snapshots/snapshot-view.ts'

/**
 * The most snapshots that a volume's schedules may keep. It leaves room below the limit of 4,096,
 * so that the next one can always be taken.
 */
const retainedMax = 4_000
const schedulesMax = 8

/** The schedule service. Methods throw `not_found` for an unknown volume. */
export class Schedules {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Lists the schedules of one volume, or of all. */
  async list(volume: string | null): Promise<ScheduleView[]> {
    const state = await this.#cluster.state()
    const volumes = volume === null ? state.volumes.filter(isActive) : [findVolume(state, volume)]
    return volumes.flatMap(one => scheduleViews(state, one))
  }

  /**
   * Adds a schedule. Idempotent.
   * @throws ShoalError `exists` if the interval has a schedule with another retention or lock, unless
   *   `mayReplace`; `bad_request` for an invalid schedule; `refused` if the lock is too long.
   */
  async add(
    name: string,
    wanted: Omit<ScheduleView, 'volume'>,
    mayReplace = false,
  ): Promise<ScheduleView> {
    const { every_ms, keep: tiers, lock_ms } = wanted
    const keep = tiers.map((one): [number, number] => [one.period_ms, one.count])
    await this.#change(name, ({ id }, state) => {
      const schedules = shortSnapshotSchedules(state, id)
      const existing = schedules.find(one => one.every_ms === every_ms)
      if (existing?.keep.join() === keep.join() && existing.lock_ms === lock_ms) return []
      if (existing && !mayReplace) {
        const every = formatInterval(every_ms)
        throw new ShoalError('exists', `${name} already has a schedule for every ${every}`, {
          next: 'to change its retention or its lock, repeat the command with --replace',
        })
      }
      refuseLongLock(state, lock_ms)
      // A limit that was lowered later must not prevent a change of the retention.
      if (existing?.lock_ms !== lock_ms) refuseProjectLock(state, name, lock_ms)
      const added = { every_ms, keep, lock_ms }
      checkSchedules([...schedules.filter(one => one !== existing), added])
      return scheduleWrites(state, ownSnapshotSchedule(id, added))
    })
    return { volume: name, ...wanted }
  }

  /**
   * Removes the schedule with this interval, or all if it is null, and returns them. Their snapshots
   * are kept.
   */
  async remove(name: string, everyMs: number | null): Promise<ScheduleView[]> {
    const isRemoved = (one: { every_ms: number }) => everyMs === null || one.every_ms === everyMs
    let removed: ScheduleView[] = []
    await this.#change(name, (volume, state) => {
      removed = scheduleViews(state, volume).filter(isRemoved)
      const keys = removed.map(one =>
        scheduleKey({ name: ownScheduleName(one.every_ms, null), owner: volume.id }),
      )
      if (keys.length > 0) return keys.flatMap(key => removalWrites(state, key))
      const which = everyMs === null ? '' : ` for every ${formatInterval(everyMs)}`
      throw new ShoalError('not_found', `${name} has no schedule${which}`, {
        next: 'list the schedules: shoal schedule list',
      })
    })
    return removed
  }

  #change(
    name: string,
    decide: (volume: VolumeRecord, state: ClusterState) => DocumentWrite[],
  ): Promise<unknown> {
    return this.#cluster.change(state => {
      return writeCommands(decide(findVolume(state, name), state))
    })
  }
}

/**
 * Checks the intervals and retentions of a volume's own schedules.
 * @throws ShoalError `bad_request` if a volume cannot have these schedules.
 */
export function checkSchedules(all: ScheduleRecord[]): void {
  const invalid = (message: string, next: string) =>
    new ShoalError('bad_request', message, { next })
  if (all.some(one => one.every_ms < 1_000 || one.every_ms % 1_000 !== 0))
    throw invalid('the interval must be a whole number of seconds', 'for example --every 1h')
  if (all.some(one => one.keep.some(([periodMs]) => periodMs < one.every_ms)))
    throw invalid('invalid retention', 'give no tier a shorter period than the interval')
  if (all.length > schedulesMax) {
    const next = 'remove one of them: shoal schedule list'
    throw invalid(`a volume has at most ${schedulesMax} schedules`, next)
  }
  const retained = all.reduce((sum, one) => sum + countRetained(one), 0)
  if (retained <= retainedMax) return
  throw invalid(
    `the volume's schedules would keep ${retained} snapshots, but the limit is ${retainedMax}`,
    'thin them out sooner, for example with --keep 24h,7d,4w, or lock them for a shorter time',
  )
}

/**
 * Returns the most snapshots that a schedule can retain. Every locked snapshot is retained,
 * whatever the tiers say.
 */
export function countRetained({ every_ms, keep, lock_ms }: ScheduleRecord): number {
  const locked = Math.ceil((lock_ms ?? 0) / every_ms)
  const counts = keep.map(([periodMs, count]) =>
    periodMs === every_ms ? Math.max(count, locked) : count,
  )
  const hasFullTier = keep.some(([periodMs]) => periodMs === every_ms)
  return counts.reduce((sum, count) => sum + count, hasFullTier ? 0 : locked)
}
