// The task that keeps the outcome of the check, the repair or the trim of a share. The share's owner does the
// work (servers/share-maintenance.ts), and the share itself keeps only the last result.
import { ShoalError } from '../../../common/errors.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import { type Ending, newTaskId, startTask, toTaskError } from '../../../state/documents/tasks.ts'
import { reportOf, serviceName } from '../../../state/exports/services.ts'
import { type Share, type ShareTask, sharesOf } from '../../../state/exports/shares.ts'
import { defineTask, type Wait } from '../../tasks/task-kind.ts'
import { settleFollowers } from '../../tasks/task-steps.ts'

/** The data of the task's record: the identity and the name of the share, and the ID of its `ShareTask`. */
interface Request {
  share: string
  name: string
  id: string
  kind: ShareTask['kind']
}

/** The kind of task. */
export const maintenanceTask = defineTask<Request>({
  name: 'maintain_share',
  steps: [{ title: 'finishing', waitsFor }],
  ending,
  cancellation: (_, { name }) => {
    throw new ShoalError(
      'refused',
      `the maintenance of share ${name} cannot be cancelled as a task`,
      {
        next: `it ends with the share: shoal share set ${name} --disable`,
      },
    )
  },
})

/** Returns the ID of the task for some maintenance, and the writes for the commit that requests it. */
export function trackMaintenance(
  state: ClusterState,
  share: Share,
  { id, kind }: ShareTask,
  peer: number,
): { task: string; writes: Write[] } {
  const isMeant = (one: Request) => one.share === share.identity
  const { waiting, writes } = settleFollowers(state, maintenanceTask, isMeant)
  const same = waiting.find(one => one.data.id === id)
  if (same) return { task: same.id, writes: [] }
  const name = serviceName(state, share)
  const task = newTaskId(`${kind}-${name}`)
  const [title, data] = [`the ${kind} of share ${name}`, { share: share.identity, name, id, kind }]
  const start = startTask(state, {
    id: task,
    kind: maintenanceTask,
    title,
    data,
    peer,
    destinations: [],
  })
  return { task, writes: [...writes, start] }
}

function shareOf(state: ClusterState, { share }: Request): Share | undefined {
  return sharesOf(state).find(one => one.identity === share)
}

function waitsFor(state: ClusterState, request: Request): Wait | undefined {
  const share = shareOf(state, request)
  if (share?.maintenance?.task?.id !== request.id) return undefined
  const error = reportOf(share, share.owner)?.error
  if (error) return { state: 'blocked', message: `${peerName(state, share.owner)}: ${error}` }
  return { message: `waiting for the serving peer: shoal share show ${request.name}` }
}

function ending(state: ClusterState, request: Request): Ending {
  const { last_check, last_trim } = shareOf(state, request)?.maintenance ?? {}
  const outcome = [last_check, last_trim].find(one => one?.id === request.id)
  if (!outcome) return { state: 'cancelled' }
  const { result, message, peer } = outcome
  if (result !== 'failed' && result !== 'damaged')
    return { state: 'done', result: { result, message, peer } }
  const { name, kind } = request
  const next =
    kind === 'repair'
      ? 'repeat the repair, or roll back to a snapshot'
      : `shoal share check ${name} --repair`
  const error =
    result === 'damaged'
      ? new ShoalError('io', `share ${name} is damaged`, { why: `on ${peer}, ${message}`, next })
      : new ShoalError('io', `the maintenance of share ${name} failed on ${peer}`, { why: message })
  return { state: 'failed', error: toTaskError(error), result: { result, message, peer } }
}
