// Checks a request to remove a project with everything in it, says what that would destroy, and starts the
// task (removal-task.ts).

import { hash } from 'node:crypto'
import { type Consequences, requireConfirmation } from '../../../common/confirmation.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, isIntact } from '../../../data/state.ts'
import { projectIo } from '../../../state/documents/project-io.ts'
import { findProject, type Project } from '../../../state/documents/projects.ts'
import {
  cancelTask,
  newTaskId,
  startTask,
  tasksOfKind,
  tasksWritingInto,
} from '../../../state/documents/tasks.ts'
import { formerNamesOf } from '../../../state/schedules/obligations.ts'
import { probeSteps, type TaskKind } from '../../tasks/task-kind.ts'
import { contentsOf, dependentClones } from './contents.ts'
import { volumesOfProject } from './records.ts'
import {
  inventoryOf,
  type ProjectRemoval,
  projectRemovalTask,
  type RemovalContext,
} from './removal-task.ts'

/** A request to remove a project. `confirm` must be the project's name. */
export interface RemovalRequest {
  with_backups?: boolean
  confirm?: string
  /** The `plan` of the dry run that the operator has seen. */
  accept?: string
  dry_run?: boolean
}

/** The service that starts the removal of projects. */
export class ProjectRemovals {
  readonly kind: TaskKind<ProjectRemoval>
  readonly #cluster: ClusterPort
  readonly #selfId: () => number | null

  constructor(context: RemovalContext, selfId: () => number | null) {
    this.kind = projectRemovalTask(context)
    this.#cluster = context.cluster
    this.#selfId = selfId
  }

  /**
   * Suspends a project, cancels the tasks that write into it, and starts its removal. The ID of the task is
   * null for a dry run.
   * @throws ShoalError `not_found`; `confirmation_required`; `busy` or `refused` for an object that the
   *   operator must end first; `conflict` if the project no longer matches the accepted plan.
   */
  async begin(name: string, request: RemovalRequest) {
    const { with_backups = false } = request
    const id = newTaskId(`remove-${name}`)
    await probeSteps(this.kind, dataOf(await this.#cluster.state(), name, with_backups))
    return this.#cluster.change(state => {
      const project = findProject(state, name)
      refuseIfRemoving(state, name)
      const start = startTask(state, {
        id,
        kind: this.kind,
        title: `the removal of project ${name}`,
        data: dataOf(state, name, with_backups),
        peer: this.#selfId()!,
        destinations: [],
      })
      const consequences = {
        effects: effectsOf(state, project, with_backups),
        confirmation: name,
      } satisfies Consequences
      const plan = planOf(state, project, request.accept)
      const reply = () => ({ task: request.dry_run ? null : id, plan, ...consequences })
      if (request.dry_run) return { writes: [], reply }
      requireConfirmation(consequences, request.confirm)
      const { prefix } = project
      const writes = [
        projectIo.write(state, prefix, { ...projectIo.get(state, prefix), suspended: true }),
        ...tasksWritingInto(state, project).flatMap(({ record }) => cancelTask(state, record)),
        start,
      ]
      return { writes, reply }
    })
  }
}

function dataOf(state: ClusterState, name: string, with_backups: boolean): ProjectRemoval {
  const project = findProject(state, name)
  const renamed = volumesOfProject(state, project)
    .filter(one => formerNamesOf(state, one.id, one.name).length > 0)
    .map(one => one.id)
  const inventory = inventoryOf(state, project)
  return { name, prefix: project.prefix, with_backups, renamed, inventory }
}

/** Refuses a change of a project that is being removed. @throws ShoalError `busy`. */
export function refuseIfRemoving(state: ClusterState, name: string): void {
  const running = tasksOfKind<ProjectRemoval>(state, 'remove_project').find(
    one => one.data.name === name,
  )
  if (!running) return
  throw new ShoalError('busy', `project ${name} is being removed`, {
    next: `shoal task show ${running.id}`,
    data: { task: running.id },
  })
}

/**
 * Returns a digest of what the removal destroys. It omits the snapshots and the attachments, which
 * schedules and backups change at any time.
 * @throws ShoalError `conflict` if it differs from `accepted`.
 */
function planOf(state: ClusterState, project: Project, accepted: string | undefined): string {
  const volumes = volumesOfProject(state, project).filter(isIntact)
  const contents = { ...contentsOf(state, project, []), in_use: [] }
  const described = [volumes.map(one => one.id), contents]
  const plan = hash('sha256', JSON.stringify(described)).slice(0, 16)
  if (accepted === undefined || accepted === plan) return plan
  const message = `the content of project ${project.name} is not the one that you were shown`
  throw new ShoalError('conflict', message, {
    why: 'it has changed while you were asked; nothing was deleted',
    next: 'start over, to see what it holds now',
  })
}

function effectsOf(state: ClusterState, project: Project, withBackups: boolean): string[] {
  const contents = contentsOf(state, project, [])
  const listed = (what: string, names: string[]) => {
    const more = names.length > 5 ? ` and ${names.length - 5} more` : ''
    return names.length > 0 ? [`${what} ${names.slice(0, 5).join(', ')}${more}`] : []
  }
  return [
    ...listed(
      'cancel',
      tasksWritingInto(state, project).map(({ record }) => record.title),
    ),
    ...listed('cut off the clients of', contents.in_use),
    ...listed('permanently destroy, with their snapshots,', [
      ...contents.volumes,
      ...contents.deleted_volumes,
    ]),
    ...listed(
      'keep the data that clones outside the project read, until they are flattened or purged:',
      dependentClones(state, volumesOfProject(state, project)).map(one => one.name),
    ),
    ...listed('revoke the tokens', contents.tokens),
    ...listed('withdraw the grants of', contents.clients),
    ...listed('remove the schedules', contents.schedules),
    ...listed('delete the hosts', contents.hosts),
    withBackups
      ? 'delete its backups'
      : 'keep its backups, which only an administrator can then restore or delete',
    `delete project ${project.name}`,
  ]
}
