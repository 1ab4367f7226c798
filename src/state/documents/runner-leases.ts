// The lease of each peer's task runner (docs/internals/tasks.md). `RunnerLeases` renews them, and marks those
// that have lapsed.
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'

/** The lease of one peer. Only its changes matter, so it has no time. */
export interface RunnerLease {
  renewals: number
  /** Set by a voter that has seen no renewal. The peer's next renewal clears it. */
  has_lapsed?: true
}

/** The leases, by the ID of their peer. A peer has none before its first long work. */
export const runnerLeases = new Collection<RunnerLease>('runner-lease')

/** Returns whether a peer's control process has stopped doing its work, so that others do it. */
export function hasLapsed(state: ClusterState, peer: number): boolean {
  return runnerLeases.get(state, `${peer}`)?.has_lapsed === true
}
