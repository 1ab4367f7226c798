// Decides what a cluster below the newest level may do. No other module compares cluster levels. At the
// previous level everything works but the new features: such a request calls `requireLevel`, and such a job
// waits until `hasLevel`. A cluster of a still older level only opens, so that its level can be raised.
import { ShoalError } from '../common/errors.ts'
import { Collection } from './documents.ts'
import type { ClusterState } from './state.ts'

/** The next step after a refusal because of the cluster level. */
export const levelAdvice = 'upgrade every peer, then: shoal cluster upgrade'

/** The lowest level whose records the control plane works with. Those of lower levels are converted. */
export const lowestWorkingLevel = 5

/**
 * The collection that tracks an unfinished upgrade. Its document `unfinishedUpgrade` holds the first level
 * whose old records are still to be converted. It is written before the level is raised, and the leader
 * deletes it after the last conversion.
 */
export const upgrades = new Collection<number>('upgrade')
/** The name of the only document in `upgrades`. */
export const unfinishedUpgrade = 'unfinished'

/** Returns whether the cluster has reached `level`, and the leader has converted its records for it. */
export function hasLevel(state: ClusterState, level: number): boolean {
  return state.level >= level && level < (upgrades.get(state, unfinishedUpgrade) ?? Infinity)
}

/** Returns whether the level has been raised, and the leader has yet to convert old records. */
export function hasOldRecords(state: ClusterState): boolean {
  return !hasLevel(state, state.level)
}

/** Returns whether the cluster can check what a transaction has read. */
export function hasTransactions(state: ClusterState): boolean {
  return state.level >= lowestWorkingLevel
}

/**
 * Returns whether the cluster has records of a level that this release only converts. The API then refuses
 * changes, and a loop must not act on records that it would misread.
 */
export function isOnlyOpened(state: ClusterState): boolean {
  return !hasLevel(state, lowestWorkingLevel)
}

/**
 * Refuses a request until `hasLevel`. `what` is a singular, such as "changing the failure domain".
 * @throws ShoalError `unsupported`, whose next step is `shoal cluster upgrade`.
 */
export function requireLevel(state: ClusterState, level: number, what: string): void {
  if (hasLevel(state, level)) return
  throw new ShoalError('unsupported', `${what} needs cluster level ${level}`, {
    why: hasOldRecords(state)
      ? 'the leader is still converting the records of an earlier level'
      : `the cluster is at level ${state.level}`,
    next: levelAdvice,
  })
}
