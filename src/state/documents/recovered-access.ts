// Records whether the leader has withdrawn the grants that a recovery of the cluster has brought back
// (docs/internals/access.md). Until then, no peer serves those grants, or creates an export.
import type { Command } from '../../data/command.ts'
import { Collection, writeCommands } from '../../data/documents.ts'
import { isOnlyOpened } from '../../data/level.ts'
import type { ClusterState } from '../../data/state.ts'
import { isClientView } from '../grants.ts'

/**
 * Its only document, `last`, is the newest incarnation of the cluster whose grants have been withdrawn. The
 * data process reads it too, and admits no NBD host while it is outdated.
 */
const settled = new Collection<number>('services-recovered')
const firstIncarnation = 1

/** Returns whether the leader has grants to withdraw. A restricted client has lost its own already. */
export function hasUnsettledRecovery(state: ClusterState): boolean {
  return !isSettled(state) && !isOnlyOpened(state) && !isClientView(state)
}

/** Returns the batch after which no past recovery withdraws a grant. An upgrade uses it too. */
export function settleRecoveries(state: ClusterState): Command[] {
  return isSettled(state) ? [] : writeCommands([settled.write(state, 'last', state.incarnation)])
}

function isSettled(state: ClusterState): boolean {
  return state.incarnation === firstIncarnation || settled.get(state, 'last') === state.incarnation
}
