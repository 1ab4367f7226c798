// Reports the background tasks of the control processes that are failing. Each peer knows its own,
// and receives those of the others by gossip.
import type { LoopFailure } from '../../../common/loop.ts'
import type { ClusterState } from '../../../data/state.ts'
import type { PresenceOf } from '../views.ts'
import type { Finding } from './status.ts'

/** The failing tasks by peer ID. */
export type LoopFailures = ReadonlyMap<number | null, readonly LoopFailure[]>

/** Returns one finding for each failing task. The last report of a peer that is down is obsolete. */
export function loopFindings(
  state: ClusterState,
  failures: LoopFailures,
  presenceOf: PresenceOf,
): Finding[] {
  return state.peers
    .filter(peer => presenceOf(peer.id) !== 'down')
    .flatMap(({ id, name }) =>
      (failures.get(id) ?? []).map(({ task, message }) => ({
        health: 'warn' as const,
        code: 'loop_failed',
        message: `peer ${name} fails to ${task}: ${message}`,
        next: `check the daemon log on ${name}; if its machine is not the cause, report the bug`,
      })),
    )
}
