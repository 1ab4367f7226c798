// Checks a request to remove a project with everything in it, says what that would destroy, and starts the
// task (removal-task.ts).
import { hash } from 'node:crypto'
import { type Consequences, requireConfirmation } from '../../../common/confirmation.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, isIntact, peerName, snapshotsOf } from '../../../data/state.ts'
import { projectIo } from '../../../state/documents/project-io.ts'
import { findProject, type Project } from '../../../state/documents/projects.ts'
import { newTaskId, startTask, tasksOfKind } from '../../../state/documents/tasks.ts'
import { isWorkload, serviceCommand, serviceTitle } from '../../../state/exports/services.ts'
import { isShare } from '../../../state/exports/workloads.ts'
import { isLocked } from '../../../state/locks.ts'
import { formerNamesOf } from '../../../state/schedules/obligations.ts'
import { contentsOf, dependentClones, hasGrant, servicesOf } from './contents.ts'
import { volumesOfProject } from './records.ts'
import type { ProjectRemoval } from './removal-task.ts'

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
  readonly #cluster: ClusterPort
  readonly #selfId: () => number | null

  constructor(cluster: ClusterPort, selfId: () => number | null) {
    this.#cluster = cluster
    this.#selfId = selfId
  }

  /**
   * Suspends a project and starts its removal. The ID of the task is null for a dry run.
   * @throws ShoalError `not_found`; `confirmation_required`; `busy` or `refused` for an object that the
   *   operator must end first; `conflict` if the project no longer matches the accepted plan.
   */
  begin(name: string, request: RemovalRequest) {
    const { with_backups = false } = request
    const id = newTaskId(`remove-${name}`)
    return this.#cluster.change(state => {
      const project = findProject(state, name)
      refuseObstacles(state, project)
      const consequences = {
        effects: effectsOf(state, project, with_backups),
        confirmation: name,
      } satisfies Consequences
      const plan = planOf(state, project, request.accept)
      const reply = () => ({ task: request.dry_run ? null : id, plan, ...consequences })
      if (request.dry_run) return { writes: [], reply }
      requireConfirmation(consequences, request.confirm)
      const renamed = volumesOfProject(state, project)
        .filter(one => formerNamesOf(state, one.id, one.name).length > 0)
        .map(one => one.id)
      const { prefix } = project
      const data: ProjectRemoval = { name, prefix, with_backups, renamed }
      const task = { id, kind: 'remove_project', title: `the removal of project ${name}`, data }
      const writes = [
        projectIo.write(state, prefix, { ...projectIo.get(state, prefix), suspended: true }),
        startTask(state, { ...task, peer: this.#selfId()! }),
      ]
      return { writes, reply }
    })
  }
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

/** Refuses to start while a project has something that the task may not end, so that it deletes nothing. */
function refuseObstacles(state: ClusterState, project: Project): void {
  const refuse = (code: 'busy' | 'refused', message: string, next: string) => {
    throw new ShoalError(code, message, { why: 'nothing was deleted', next })
  }
  refuseIfRemoving(state, project.name)
  const [mirror] = contentsOf(state, project, []).mirrors
  if (mirror)
    refuse('busy', `mirror ${mirror} has a volume of the project`, `shoal mirror delete ${mirror}`)
  const services = servicesOf(state, project)
  for (const service of services.filter(one => isWorkload(one) && !isShare(one)))
    refuse(
      'busy',
      `${serviceTitle(state, service)} uses a volume of the project`,
      serviceCommand(state, service, 'delete'),
    )
  const volumes = volumesOfProject(state, project)
  const readers = state.readers.filter(one => one.name.startsWith(project.prefix))
  for (const { id, name, attachments } of [...volumes, ...readers]) {
    const device = attachments.find(one => one.via !== 'export')
    if (!device || services.some(one => one.volume === id)) continue
    const peer = peerName(state, device.peer)
    refuse(
      'busy',
      `${name} is attached on ${peer}`,
      `stop what uses it; then on ${peer}: shoal detach ${name}`,
    )
  }
  for (const volume of volumes) {
    const { name } = volume
    if (volume.protected)
      refuse(
        'refused',
        `${name} is protected from deletion`,
        `shoal volume set ${name} --no-protect`,
      )
    const locked = snapshotsOf(volume).find(one => isLocked(one, state.time_ms))
    if (locked)
      refuse(
        'refused',
        `${name}@${locked.name} is locked`,
        `until its lock ends: shoal project suspend ${project.name}`,
      )
  }
  const isOpen = (one: ClusterState['tokens'][number]) =>
    one.used_by === null && one.expires_ms > state.time_ms
  if (state.tokens.some(one => isOpen(one) && hasGrant(one, project)))
    refuse(
      'busy',
      'a join token grants the project',
      'revoke that token: shoal cluster token --list',
    )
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
