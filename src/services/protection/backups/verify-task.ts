// The task of `shoal backup verify`. Its request does the work, because the reply has more results than an
// outcome has room for, and because a verification needs no leader. The work continues if the client leaves.

import { ShoalError, toShoalError } from '../../../common/errors.ts'
import {
  type Ending,
  endTask,
  newTaskId,
  startTask,
  type TaskProgress,
  taskRecords,
  toTaskError,
} from '../../../state/documents/tasks.ts'
import type { RunningTask, TaskKind } from '../../tasks/task-kind.ts'
import type { SiteContext } from '../jobs/job.ts'
import type { VerifyView } from './verifier.ts'

/** What is verified, and for whom. The work keeps `progress` current. */
interface Subject {
  target: string
  volume: string
  prefix: string | null
  progress: TaskProgress
}

/** Owns the verifications whose requests run in this process. */
export class VerifyTasks {
  readonly #context: SiteContext
  readonly #running = new Map<string, (task: RunningTask<object>) => Promise<void>>()

  /** The kind of task. Its only step follows the request, and fails without one. */
  readonly kind: TaskKind<object> = {
    name: 'verify',
    steps: [
      {
        title: 'reading',
        run: async task => {
          await this.#running.get(task.id)?.(task)
          throw new ShoalError('conflict', 'its request was interrupted', {
            next: 'repeat the command',
          })
        },
      },
    ],
    cancellation: () => 'the damage that has been found stays on record',
  }

  constructor(context: SiteContext) {
    this.#context = context
  }

  /**
   * Runs `work` as a task, whose cancellation aborts its signal. If no task can be recorded, nothing else
   * could end the work or keep its outcome, so it ends with its `request`.
   */
  async run(
    subject: Subject,
    request: AbortSignal,
    work: (signal: AbortSignal) => Promise<VerifyView[]>,
  ): Promise<{ task: string | null; views: VerifyView[] }> {
    const id = newTaskId(`verify-${subject.volume}@${subject.target}`)
    const [stop, ended] = [new AbortController(), Promise.withResolvers<void>()]
    this.#running.set(id, task => {
      task.report(subject.progress)
      task.signal.addEventListener('abort', () => stop.abort())
      return ended.promise
    })
    const isRecorded = await this.#start(id, subject).catch(() => false)
    const signal = isRecorded ? stop.signal : AbortSignal.any([request, stop.signal])
    let ending: Ending = { state: 'cancelled' }
    try {
      const views = await work(signal)
      ending = endingOf(subject, views)
      return { task: isRecorded ? id : null, views }
    } catch (thrown) {
      if (stop.signal.aborted) throw new ShoalError('conflict', `${id} was cancelled`)
      ending = { state: 'failed', error: toTaskError(toShoalError(thrown)) }
      throw thrown
    } finally {
      // If this fails, the step ends the task.
      if (isRecorded) await this.#end(id, ending).catch(() => undefined)
      this.#running.delete(id)
      ended.resolve()
    }
  }

  async #start(id: string, { target, volume, prefix }: Subject): Promise<boolean> {
    const { cluster, selfId } = this.#context
    if (!(await cluster.state()).reachable) return false
    const title = `the verification of ${volume} in ${target}`
    const task = { id, kind: this.kind, title, data: {}, peer: selfId()!, prefix, destinations: [] }
    await cluster.change(state => startTask(state, task))
    return true
  }

  async #end(id: string, ending: Ending): Promise<void> {
    await this.#context.cluster.change(state => {
      const record = taskRecords.get(state, id)
      return record ? endTask(state, record, ending) : []
    })
  }
}

function endingOf({ target, volume }: Subject, views: readonly VerifyView[]): Ending {
  const damaged = views.filter(one => !one.ok || !one.base_listed)
  const result = { backups: views.length, damaged: damaged.length }
  if (damaged.length === 0) return { state: 'done', result }
  const error = new ShoalError(
    'would_lose_data',
    `${damaged[0]!.name} cannot be restored completely`,
    {
      next: `take a new one: shoal backup create ${volume} --to ${target} --full`,
    },
  )
  return { state: 'failed', error: toTaskError(error), result }
}
