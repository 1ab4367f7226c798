// Decides what one run of a schedule of resets writes, as pure functions of the cluster state and the time.
// A clone that cannot be reset is left until the next run. Resetting it as soon as its user stops would
// discard a morning's work.

import { periodAt } from '../../common/calendar.ts'
import { mutant } from '../../common/mutants.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import { projectLookup, readableWith } from '../../state/documents/projects.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { tokenPrefixOf } from '../../state/schedules/project-reach.ts'
import { type ResetSchedule, resetSchedules, selectedClones } from '../../state/schedules/resets.ts'
import { planSchedules } from '../protection/schedules/plan.ts'
import { obstacleOf } from './obstacles.ts'
import {
  checkResets,
  chooseParents,
  type Reset,
  resetCommands,
  restartableServiceOf,
} from './reset-plan.ts'
import { beginResets } from './reset-task.ts'

const skippedMax = 100
const textLengthMax = 200

/** The circumstances of a run. */
export interface Run {
  /** The cluster time. */
  nowMs: number
  /** The ID of the peer that runs the tasks. */
  peer: number
}

/** A clone that a run has left alone, with the reason. */
export interface Skip {
  clone: VolumeRecord
  why: string
}

/** Returns whether a new period of the schedule has begun. */
export function isDue(schedule: ResetSchedule, nowMs: number): boolean {
  return periodAt(schedule, nowMs) > schedule.period
}

/** Returns whether a correction has set the time back to before the schedule's last run. */
export function isAhead(schedule: ResetSchedule, nowMs: number): boolean {
  // The end of daylight saving time repeats at most one period.
  return schedule.period > periodAt(schedule, nowMs) + 1
}

/** Returns whether a source is about to get a snapshot, as it is if both schedules have the same time. */
export function awaitsSnapshot(state: ClusterState, schedule: ResetSchedule, nowMs: number) {
  const sources = new Set(selectedClones(state, schedule).map(one => one.parent!.volume))
  const isTaking = (id: number) =>
    volumeWithId(state, id)!.tree.snapshots.at(-1)?.state === 'pending'
  const { captures } = planSchedules(state, nowMs)
  return (
    [...sources].some(isTaking) ||
    captures.some(({ volumes }) => volumes.some(one => sources.has(one.id)))
  )
}

/** Returns the resets of a run, in the sets that succeed or fail together. */
export function unitsOf(state: ClusterState, schedule: ResetSchedule, nowMs: number): Reset[][] {
  // A run can be late, and a clone that was made after its time is fresh.
  const isOlder = (one: VolumeRecord) =>
    periodAt(schedule, one.created_ms) < periodAt(schedule, nowMs)
  const clones = selectedClones(state, schedule).filter(isOlder)
  const projectOf = projectLookup(state)
  // A tenant chooses its labels, and must not get a snapshot by them that it could not clone.
  const prefixOf = ({ name }: VolumeRecord) => {
    if (mutant('ResetIgnoresGrant')) return null
    if (schedule.volume_ids) return null
    return projectOf(name)?.prefix ?? tokenPrefixOf(state, name) ?? null
  }
  const resets = [...Map.groupBy(clones, prefixOf)].flatMap(([prefix, own]) =>
    chooseParents(state, own, { mayRead: readableWith(state, prefix) }),
  )
  const unitOf = ({ clone }: Reset) =>
    schedule.group ? 'all' : (restartableServiceOf(state, clone.id)?.identity ?? clone.id)
  return [...Map.groupBy(resets, unitOf).values()]
}

/** Returns the writes that reset the units which nothing holds, and the clones of the others. */
export function runWrites(
  state: ClusterState,
  units: readonly Reset[][],
  { nowMs, peer }: Run,
): { writes: Write[]; skips: Skip[] } {
  const discard = { nowMs, deletesSnapshots: false }
  const requester = { peer, is_automatic: true, deletesSnapshots: false } as const
  const idle: Reset[] = []
  const restarts: Write[] = []
  const skips: Skip[] = []
  for (const unit of units) {
    const obstacle = obstacleOf(() => {
      const services = checkResets(state, unit, discard)
      if (services.length === 0) idle.push(...unit)
      else restarts.push(...beginResets(state, unit, services, requester).writes)
    })
    if (obstacle) skips.push(...unit.map(({ clone }) => ({ clone, why: obstacle.message })))
  }
  return { writes: [...resetCommands(idle), ...restarts], skips }
}

/** Returns the write that ends the present period of a schedule. */
export function recordRun(
  state: ClusterState,
  schedule: ResetSchedule,
  skips: readonly Skip[],
  nowMs: number,
): Write {
  const skipped = skips.slice(0, skippedMax).map(({ clone, why }) => ({
    volume: clone.id,
    root: clone.tree.layers[0]!.id,
    why: why.slice(0, textLengthMax).toWellFormed(),
  }))
  let period = periodAt(schedule, nowMs)
  if (mutant('ResetRepeats')) period = schedule.period
  return resetSchedules.write(state, schedule.name, { ...schedule, period, skipped })
}
