// Dumps and plans cluster files, and applies one as a task (docs/internals/commands.md). It reads and changes
// the cluster only through the API, as the caller that has sent the file.

import type { Api } from '../../api/client.ts'
import { routes } from '../../api/contract.ts'
import { validateBody } from '../../api/request-validation.ts'
import type { ClusterFiles, FilePlan, FileRequest } from '../../api/routes/cluster-file.ts'
import type { Change } from '../../clients/apply/plan.ts'
import { isOutage, ShoalError, toShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import { checkPlannedVolumes } from '../../services/cluster/projects/planned-limits.ts'
import type { Secrets } from '../../services/credentials/secrets.ts'
import type { RunningTask, TaskKind } from '../../services/tasks/task-kind.ts'
import { projects } from '../../state/documents/projects.ts'
import { destinationsOf } from '../../state/documents/task-destinations.ts'
import {
  endTask,
  newTaskId,
  startTask,
  taskRecords,
  tasksOfKind,
  toTaskError,
} from '../../state/documents/tasks.ts'
import { AppliedSecrets } from './applied-secrets.ts'
import { fileDeletion, fileWrites, readFile } from './stored-file.ts'

/** The record of a task that applies a file. */
interface Application {
  /** The token or the local user that has sent the file. */
  sender: string
  /** The number of changes that the first attempt has found. */
  total?: number
  made?: number
  /** The titles of the first changes that were made, such as "create volume db". */
  applied?: string[]
  /** The title of the change that has begun, and not ended. */
  unfinished?: string | undefined
}

/** The most titles in an outcome, of which the cluster keeps a thousand. */
const titlesMax = 50

/** How often a task is tried while a peer or another service that a change needs is unreachable. */
const attemptsMax = 5

/** A peer that never gets a cluster file does not load these modules. */
const loadPlanning = () => import('../../clients/apply/file-plan.ts')

/** The service for cluster files. */
export class ClusterFileService implements ClusterFiles {
  readonly #cluster: ClusterPort
  readonly #secrets: Secrets
  readonly #applied: AppliedSecrets
  readonly #selfId: () => number | null
  readonly #clients = Promise.withResolvers<(caller: Caller) => Api>()
  /** How often an outage has interrupted each task on this peer. */
  readonly #outages = new Map<string, number>()

  /** The task that applies a file. It undoes no change, because the file says what is wanted. */
  readonly taskKind: TaskKind<Application> = {
    name: 'apply',
    steps: [
      {
        title: 'making the changes',
        run: task => this.#run(task),
        undo: ({ id }) => this.#cluster.change(state => fileDeletion(state, id)),
      },
    ],
    cancellation: () => 'the changes that it has made so far stay',
    result: ({ total = 0 }) => ({ made: total, total }),
    partialResult,
  }

  constructor(cluster: ClusterPort, secrets: Secrets, selfId: () => number | null) {
    this.#cluster = cluster
    this.#secrets = secrets
    this.#applied = new AppliedSecrets(cluster, secrets)
    this.#selfId = selfId
  }

  connect(clientOf: (caller: Caller) => Api): void {
    this.#clients.resolve(clientOf)
  }

  async dump(caller: Caller, format: 'toml' | 'json'): Promise<string> {
    return (await loadPlanning()).dumpFile((await this.#clients.promise)(caller), format)
  }

  async plan(caller: Caller, request: FileRequest): Promise<FilePlan> {
    const { changes, describe } = await this.#plan(caller, request)
    checkProjectLimits(await this.#cluster.state(), changes, caller)
    return describe({ needsForecast: true })
  }

  /**
   * Starts the task that applies a file, unless there is nothing to change.
   * @throws ShoalError `busy` with `data.task` while another file is being applied; `confirmation_required`
   *   with `data.risks` and `data.confirm`; the errors of planning.
   */
  async apply(caller: Caller, request: FileRequest): Promise<FilePlan> {
    const arrival = await this.#cluster.state()
    refuseSecondRun(arrival, caller)
    const planned = await this.#plan(caller, request)
    const plan = await planned.describe({ needsForecast: false })
    if (plan.changes.length === 0) return plan
    requireConfirmation(plan, request)
    const id = newTaskId('apply')
    // A secret that was set just before a crash is set again, which can be a risk.
    const accepted = planned.changes.filter(one => one.risk ?? one.secret).map(keyOf)
    const { risks: _, ...kept } = request
    const writesOfFile = await fileWrites(this.#secrets, id, { caller, request: kept, accepted })
    const data: Application = { sender: caller.user ?? `token ${caller.token}` }
    const title = 'the application of a cluster file'
    const destinations = destinationsOf(arrival, changedNames(arrival, planned.changes, caller))
    const task = { id, kind: this.taskKind, title, data, destinations }
    await this.#cluster.change(state => {
      refuseSecondRun(state, caller)
      const start = startTask(state, { ...task, peer: this.#selfId()!, prefix: caller.prefix })
      return [start, ...writesOfFile(state)]
    })
    return { ...plan, task: id }
  }

  async #plan(caller: Caller, request: FileRequest) {
    const api = (await this.#clients.promise)(caller)
    // Anyone else could find a secret by trying.
    const isSecretNew =
      caller.role === 'admin' ? this.#applied.isNew.bind(this.#applied) : undefined
    return (await loadPlanning()).planFile(api, request, { isSecretNew, checkBody })
  }

  /** Plans again, so that an attempt continues where the one before has stopped. */
  async #run(task: RunningTask<Application>): Promise<void> {
    const cluster = this.#cluster
    const { caller, request, accepted } = await readFile(
      this.#secrets,
      await cluster.state(),
      task.id,
    )
    try {
      const { changes } = await this.#plan(caller, request)
      refuseNewRisks(changes, new Set(accepted))
      const { makeChange, titleOfChange } = await loadPlanning()
      const { unfinished, applied = [] } = task.data
      const total = Math.max(task.data.total ?? 0, changes.length)
      // An earlier attempt may have made its last change, without noting that.
      if (unfinished && changes.every(one => titleOfChange(one) !== unfinished))
        applied.push(unfinished)
      for (const [at, change] of changes.entries()) {
        task.signal.throwIfAborted()
        const made = total - changes.length + at
        const noted = { total, made, applied: applied.slice(0, titlesMax) }
        await cluster.change(state =>
          task.note(state, { ...noted, unfinished: titleOfChange(change) }),
        )
        task.report({ message: 'making the changes', done: made, total, unit: 'items' })
        await makeChange(change, task.signal)
        if (change.secret) await this.#applied.record({ ...change, secret: change.secret })
        applied.push(titleOfChange(change))
      }
    } catch (thrown) {
      const attempts = (this.#outages.get(task.id) ?? 0) + 1
      this.#outages.set(task.id, attempts)
      if (task.signal.aborted || (isOutage(thrown) && attempts < attemptsMax)) throw thrown
      const error = toTaskError(toShoalError(thrown))
      await cluster.change(state => {
        const record = taskRecords.get(state, task.id)!
        const result = partialResult(record.data as Application)
        const ending = endTask(state, record, { state: 'failed', error, result })
        return [...fileDeletion(state, task.id), ...ending]
      })
      return
    }
    await cluster.change(state => [...fileDeletion(state, task.id), ...task.complete(state)])
  }
}

function checkBody(name: keyof typeof routes, body: unknown): void {
  const { body: schema } = routes[name]
  if (schema) validateBody(schema, body)
}

/** Says what a task that has stopped has changed. Its `unfinished` change may have been made in part. */
function partialResult({ total = 0, made = 0, applied = [], unfinished }: Application) {
  return { made, total, applied, ...(unfinished && { unfinished }) }
}

/**
 * Returns the names that a file writes to. A project that it deletes is left out, or its own task
 * would keep it.
 */
function changedNames(state: ClusterState, changes: Change[], { prefix }: Caller): string[] {
  const prefixOf = ({ name }: Change) => projects.get(state, name)?.prefix ?? name
  const deleted = changes
    .filter(one => one.kind === 'project' && one.action === 'delete')
    .map(prefixOf)
  const names = changes.map(one => (one.kind === 'project' ? prefixOf(one) : one.name))
  const kept = names.filter(name => !deleted.some(one => name.startsWith(one)))
  // A tenant's task acts with the rights of its token, whatever it changes.
  return prefix === null ? kept : [prefix, ...kept.filter(name => name.startsWith(prefix))]
}

/** A token with a prefix can change no project, and must not learn the limits of another. */
function checkProjectLimits(state: ClusterState, changes: Change[], { prefix }: Caller): void {
  const limits = prefix === null ? changes.flatMap(one => one.project ?? []) : []
  const volumes = changes.flatMap(one => one.volume ?? [])
  const own = volumes.filter(one => one.name.startsWith(prefix ?? ''))
  checkPlannedVolumes(state, limits, own)
}

/** Two files at once would leave a mixture. A tenant waits only for its own, so it cannot block others. */
function refuseSecondRun(state: ClusterState, { prefix }: Caller): void {
  const all = tasksOfKind<Application>(state, 'apply')
  const other = all.find(one => (one.owner?.prefix ?? null) === prefix)
  if (!other) return
  throw new ShoalError('busy', `${other.data.sender} is applying another file`, {
    next: `repeat the request when that task has ended: shoal task show ${other.id}`,
    data: { task: other.id },
  })
}

function requireConfirmation({ risks, confirm, notes, changes }: FilePlan, request: FileRequest) {
  const shown = new Set(request.risks ?? risks)
  if (risks.length === 0 || (request.confirm === confirm && risks.every(one => shown.has(one))))
    return
  throw new ShoalError('confirmation_required', `this will ${risks.join('; ')}`, {
    why: 'nothing was changed',
    next: `to continue, repeat the request with "confirm": "${confirm}"`,
    data: { risks, confirm, notes: [...notes, ...changes.flatMap(one => one.note ?? [])] },
  })
}

function keyOf({ kind, name, id }: Change): string {
  return JSON.stringify([kind, name, id])
}

function refuseNewRisks(changes: Change[], accepted: ReadonlySet<string>): void {
  const risky = changes.find(one => one.risk && !accepted.has(keyOf(one)))
  if (!risky) return
  throw new ShoalError('conflict', `the file would now ${risky.risk}`, {
    why: 'the cluster has changed since the file was sent, and that was not confirmed',
    next: 'apply the file again',
  })
}
