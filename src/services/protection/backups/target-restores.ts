// Implements `shoal backup restore --all`. Its task starts a restore for each volume of a target, and waits
// for them. Each is a task of its own, so one that fails stops no other (docs/internals/tasks.md).

import type { Static } from 'typebox'
import { isOutage, ShoalError, toShoalError } from '../../../common/errors.ts'
import { isSameHistory, unrelatedNamesake } from '../../../common/lineage.ts'
import type { ClusterState } from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { awaitVolumes } from '../../../state/documents/awaited-volumes.ts'
import { destinationsOf } from '../../../state/documents/task-destinations.ts'
import {
  newTaskId,
  startTask,
  type TaskRecord,
  taskOutcomes,
  taskRecords,
  tasksOfKind,
} from '../../../state/documents/tasks.ts'
import type { RunningTask, TaskKind, Wait } from '../../tasks/task-kind.ts'
import type { SiteContext } from '../jobs/job.ts'
import { originOfVolume } from './history/lineages.ts'
import { restoreView } from './job-views.ts'
import {
  type Backup,
  type Choice,
  candidatesOf,
  chooseAll,
  chooseOne,
  writersOf,
} from './restore-choice.ts'
import type { Restores } from './restores.ts'
import { noteRemark, type Remarks, withRemark } from './restoring/restore-remarks.ts'
import type { RestoreOptions, RestoreRequest } from './restoring/restore-task.ts'
import type { VolumeRestoreSchema } from './restoring/schemas.ts'
import type { StoredBackups } from './stored-backups.ts'

/** How long a request waits for its task to start all restores. */
const startMs = 600_000

/** A request. */
export interface NewTargetRestore extends Omit<RestoreOptions, 'snapshot'> {
  /** Limits the choice to the backups of the cluster with this name or ID. */
  cluster: string | null
  /** Limits the choice to the backups of this time or earlier, in ms since the Unix epoch. */
  at_ms?: number | undefined
  /** Is appended to the name of each original volume. */
  suffix: string
}

/** A choice, with the backups whose original or restored volume makes a restore unnecessary. */
type Wanted = Choice & { satisfiedBy: Backup[] }

type VolumeRestore = Static<typeof VolumeRestoreSchema>

/** The data of the task's record. */
interface TargetRestore extends Remarks {
  request: NewTargetRestore
}

/** The service for the restores of whole targets. */
export class TargetRestores {
  readonly #context: SiteContext
  readonly #stored: StoredBackups
  readonly #restores: Restores

  /** The kind of task. */
  readonly kind: TaskKind<TargetRestore> = {
    name: 'restore_all',
    steps: [
      {
        title: 'starting the restores',
        run: task => this.#startEach(task),
        undo: ({ id }) => this.#cancelEach(id),
      },
      { title: 'restoring', waitsFor, run: async ({ data }) => refuseErrors(data) },
    ],
    cancellation: () =>
      'the volumes that are complete or have been used stay, and the others are deleted',
    result: remarksOf,
    partialResult: remarksOf,
  }

  constructor(context: SiteContext, stored: StoredBackups, restores: Restores) {
    this.#context = context
    this.#stored = stored
    this.#restores = restores
  }

  /**
   * Starts to restore the newest backup of each volume in a target, unless its name is taken. It returns
   * when the task has started them, or is delayed by an outage.
   * @throws ShoalError `not_found` if the target has no backups; the errors of `writtenBy`.
   */
  async start(request: NewTargetRestore): Promise<{ task: string; volumes: VolumeRestore[] }> {
    const { cluster, selfId } = this.#context
    const arrival = await cluster.state()
    const { choices } = await this.#choose(request)
    const before = await cluster.state()
    const planned = choices.map(choice => planOf(before, choice, request.suffix))
    let data: TargetRestore = { request, errors: {}, warnings: {} }
    for (const { volume, state, backup, error } of planned)
      if (state === 'failed' && !backup) data = withRemark(data, 'errors', volume, error!)
    const names = planned.filter(one => one.backup !== null).map(one => one.volume)
    const destinations = destinationsOf(arrival, names)
    const id = newTaskId(`restore-all-${request.target}`)
    const title = `the restore of all volumes from ${request.target}`
    await cluster.change(state => {
      const starter = { peer: selfId()!, prefix: request.prefix, destinations }
      return [
        startTask(state, { id, kind: this.kind, title, data, ...starter }),
        ...awaitVolumes(state, id, names),
      ]
    })
    await cluster.until(startMs, async () => {
      const task = taskRecords.get(await cluster.state(), id)
      return !task || task.step > 0 || task.error ? true : undefined
    })
    const state = await cluster.state()
    return { task: id, volumes: planned.map(row => presentRow(state, id, row)) }
  }

  async #choose(request: NewTargetRestore) {
    const all = await this.#stored.list(request.target, null, request.prefix)
    const backups = candidatesOf(all, request)
    const byName = Map.groupBy(backups, one => one.volume)
    const choices = chooseAll(backups).map((choice): Wanted => {
      const { backup, skip } = choice
      // If the newest backup is in doubt or damaged, the operator restores another one by its name.
      const isUsable = !skip && backup.lineage !== null
      return { ...choice, satisfiedBy: isUsable ? [backup] : byName.get(backup.volume)! }
    })
    return { choices, writers: writersOf(backups) }
  }

  /** Chooses again, because the record has no room for the backups. The volumes of earlier attempts exist. */
  async #startEach({ id, data, signal }: RunningTask<TargetRestore>): Promise<void> {
    const { cluster } = this.#context
    const { suffix, cluster: writer, ...options } = data.request
    const { choices, writers } = await this.#choose(data.request)
    for (const { backup, skip, satisfiedBy } of choices) {
      signal.throwIfAborted()
      const name = backup.volume + suffix
      if (skip || Object.hasOwn(data.errors, name)) continue
      const note = (kind: keyof Remarks, text: string) =>
        cluster.change(now => noteRemark(now, id, kind, name, text))
      const state = await cluster.state()
      if (volumeNamed(state, name)) {
        if (!runningRow(state, name) && !continuesAny(state, name, satisfiedBy))
          await note('errors', unrelatedNamesake(backup.name, name))
        continue
      }
      // Unless the operator has named a cluster, the restore checks that its backup is certainly the newest.
      const selector = { volume: backup.volume, snapshot: writer === null ? null : backup.snapshot }
      try {
        const { warning } = await this.#restores.start({
          ...options,
          ...selector,
          name,
          parent: id,
        })
        if (warning) await note('warnings', warning)
      } catch (thrown) {
        if (isOutage(thrown)) throw thrown
        const { code, message, why } = toShoalError(thrown)
        const detail = code === 'conflict' && writers.size > 1 ? chooseOne(writers) : why
        await note('errors', [message, detail].filter(Boolean).join(': '))
      }
    }
  }

  async #cancelEach(id: string): Promise<void> {
    const { cluster } = this.#context
    for (const child of childrenOf(await cluster.state(), id))
      await cluster.change(
        taskRecords.edit(child.id, old => old && { ending: { state: 'cancelled' }, ...old }),
      )
  }
}

function childrenOf(state: ClusterState, id: string): TaskRecord<RestoreRequest>[] {
  return tasksOfKind<RestoreRequest>(state, 'restore').filter(one => one.data.parent === id)
}

function waitsFor(state: ClusterState, _: TargetRestore, id: string): Wait | undefined {
  const { length } = childrenOf(state, id)
  return length > 0 ? { message: `restoring; volumes left: ${length}` } : undefined
}

function remarksOf({ errors, warnings }: TargetRestore): Remarks {
  return { errors, warnings }
}

function refuseErrors({ errors }: TargetRestore): void {
  const [first, ...others] = Object.entries(errors)
  if (!first) return
  const which = others.length > 0 ? `${first[0]} and others were` : `${first[0]} was`
  throw new ShoalError('io', `${which} not restored completely`, {
    why: first[1],
    next: 'correct the causes and repeat the request, or restore those volumes one by one',
  })
}

/** Returns the row of the restore into the volume `name`, if that has a record. */
function runningRow(state: ClusterState, name: string): VolumeRestore | undefined {
  const id = volumeNamed(state, name)?.id
  const job = state.sites.restores.find(one => one.volume === id)
  if (!job) return undefined
  const { backup, state: shown, error, task } = restoreView(state, job)
  const row = { volume: name, backup, error: error?.message ?? null, ...(task && { task }) }
  if (shown === 'on_demand')
    return {
      ...row,
      state: 'failed',
      error: `to complete it: shoal backup restore ${name} --resume`,
    }
  return { ...row, state: shown === 'waiting' ? 'running' : shown }
}

/** Returns whether the volume `name` is the original of one of `backups`, or was restored from its history. */
function continuesAny(state: ClusterState, name: string, backups: readonly Backup[]): boolean {
  const origin = originOfVolume(state, volumeNamed(state, name)!)
  return backups.some(one => isSameHistory(one, origin))
}

/** Returns what the task will do about one volume. */
function planOf(state: ClusterState, choice: Wanted, suffix: string): VolumeRestore {
  const { backup, skip, warning } = choice
  const volume = backup.volume + suffix
  const running = runningRow(state, volume)
  if (running) return running
  // The volume of that name may be the new one, and empty.
  const isSuspect = skip?.state === 'renamed' || (skip?.isDisplacing && suffix === '')
  if (volumeNamed(state, volume) && !isSuspect) {
    if (continuesAny(state, volume, choice.satisfiedBy))
      return { volume, backup: null, state: 'exists', error: null }
    const error = skip?.why ?? unrelatedNamesake(backup.name, volume)
    return { volume, backup: null, state: 'failed', error }
  }
  if (skip) return { volume, backup: null, state: skip.state, error: skip.why }
  return { volume, backup: backup.name, state: 'running', error: null, ...(warning && { warning }) }
}

/** Returns a planned row with what the task `id` has done about it. */
function presentRow(state: ClusterState, id: string, planned: VolumeRestore): VolumeRestore {
  const { volume, backup } = planned
  if (backup === null) return planned
  const task = taskRecords.get(state, id)
  const remarks = (task?.data ?? taskOutcomes.get(state, id)?.result) as Remarks | undefined
  const textOf = (kind: keyof Remarks) => new Map(Object.entries(remarks?.[kind] ?? {})).get(volume)
  const warning = [textOf('warnings'), planned.warning].filter(Boolean).join('; ')
  const running = runningRow(state, volume)
  if (running || (volumeNamed(state, volume) && textOf('errors') === undefined))
    return { ...planned, ...running, ...(warning && { warning }) }
  const delay = `it has not begun${task?.error ? `: ${task.error.message}` : ''}`
  const error = textOf('errors') ?? `${delay}; see: shoal task show ${id}`
  return { volume, backup: null, state: 'failed', error }
}
