// Decides what a cluster below the newest level may do. No other module compares cluster levels. At the
// previous level everything works but the new features: such a request calls `requireUpgrade`, and such a job
// waits until `isUpgraded`. A cluster of a still older level only opens, so that its level can be raised.
import { ShoalError } from '../common/errors.ts'
import { Collection } from './documents.ts'
import type { ClusterState } from './state.ts'

/** The next step after a refusal because of the cluster level. */
export const levelAdvice = 'upgrade every peer, then: shoal cluster upgrade'

/** The lowest level whose records the control plane works with. Those of lower levels are converted. */
export const lowestWorkingLevel = 4

/**
 * The collection that tracks an unfinished upgrade. Its document `unfinishedUpgrade` holds the first level
 * whose old records are still to be converted. It is written before the level is raised, and the leader
 * deletes it after the last conversion.
 */
export const upgrades = new Collection<number>('upgrade')
/** The name of the only document in `upgrades`. */
export const unfinishedUpgrade = 'unfinished'

/** Returns whether the level has been raised, and the leader has yet to convert old records. */
export function hasOldRecords(state: ClusterState): boolean {
  const level = upgrades.get(state, unfinishedUpgrade)
  return level !== undefined && state.level >= level
}

/** Returns whether the cluster is at the newest level of this release, and all its records are converted. */
export function isUpgraded(state: ClusterState): boolean {
  return state.level >= state.level_newest && !hasOldRecords(state)
}

/**
 * Returns whether the cluster checks what a transaction has read. The previous level does not.
 */
export function hasTransactions(state: ClusterState): boolean {
  return state.level > lowestWorkingLevel
}

/** Returns whether the cluster has records of a level that this release only converts. */
export function isOnlyOpened(state: ClusterState): boolean {
  const unconverted = upgrades.get(state, unfinishedUpgrade) ?? Infinity
  return state.level < lowestWorkingLevel || unconverted <= lowestWorkingLevel
}

/**
 * Refuses a request until `isUpgraded`. `what` is a singular, such as "changing the failure domain".
 * @throws ShoalError `unsupported`, whose next step is `shoal cluster upgrade`.
 */
export function requireUpgrade(state: ClusterState, what: string): void {
  if (isUpgraded(state)) return
  throw new ShoalError('unsupported', `${what} needs cluster level ${state.level_newest}`, {
    why: hasOldRecords(state)
      ? 'the leader is still converting the records of the previous level'
      : `the cluster is at level ${state.level}`,
    next: levelAdvice,
  })
}
