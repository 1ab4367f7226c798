// The task that keeps the outcome of a peer's replacement. The leader does the work (replacements.ts).

import type { ClusterState } from '../../../data/state.ts'
import { replacements } from '../../../state/documents/replacements.ts'
import { taskName } from '../../../state/documents/tasks.ts'
import { CancelledElsewhere, type TaskKind, type Wait } from '../../tasks/task-kind.ts'
import { progressOf } from './plan.ts'
import type { PeerReplacement, Replacements } from './replacements.ts'

/** Returns the kind of task that follows the replacement of a peer. */
export function peerReplacementTask(service: Replacements): TaskKind<PeerReplacement> {
  return {
    name: 'replace',
    listedAs: (_, __, id) => [taskName(id)],
    steps: [
      {
        title: 'removing the old peer',
        waitsFor,
        run: async ({ data }) => {
          if (await service.isMember(data.old)) throw new CancelledElsewhere()
        },
        undo: ({ data }) => service.abandon(data.old),
      },
    ],
    cancellation: (state, { old }) => service.effectOfCancellation(state, old),
  }
}

function waitsFor(state: ClusterState, { old }: PeerReplacement): Wait | undefined {
  const replacement = replacements.get(state, `${old}`)
  const progress = replacement && progressOf(state, replacement)
  if (!progress) return undefined
  const { step, left } = progress
  const total = Math.max(replacement.replicas, left)
  const amounts = { done: total - left, total, unit: 'items' } as const
  return step.type === 'wait'
    ? { ...amounts, state: 'blocked', message: `${step.why}; ${step.next}` }
    : { ...amounts, message: 'copying the replicas' }
}
