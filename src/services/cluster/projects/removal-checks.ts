// The checks of the steps that remove a project (removal-task.ts). Each refuses what its step may not
// end, and all of them run before anything is deleted.

import { ShoalError } from '../../../common/errors.ts'
import { type ClusterState, peerName, snapshotsOf } from '../../../data/state.ts'
import { backupExports } from '../../../state/documents/backup-exports.ts'
import type { Project } from '../../../state/documents/projects.ts'
import { tasksWritingInto } from '../../../state/documents/tasks.ts'
import { isWorkload, serviceCommand, serviceTitle } from '../../../state/exports/services.ts'
import { isShare } from '../../../state/exports/workloads.ts'
import { isLocked } from '../../../state/locks.ts'
import { endRestoreAdvice } from '../../../state/restore-advice.ts'
import { formerNamesOf } from '../../../state/schedules/obligations.ts'
import { volumeById } from '../../../state/sites.ts'
import { contentsOf, hasGrant, servicesOf } from './contents.ts'
import { volumesOfProject } from './records.ts'

/** Refuses a join token that grants the project, and a task that also writes outside it. */
export function checkAccess(state: ClusterState, project: Project): void {
  const open = state.tokens.filter(one => one.used_by === null && one.expires_ms > state.time_ms)
  if (open.some(one => hasGrant(one, project))) {
    const next = 'revoke that token: shoal cluster token --list'
    throw obstacle('busy', 'a join token grants the project', next)
  }
  const shared = tasksWritingInto(state, project).find(one => one.reach === 'also')?.record
  if (!shared) return
  const next = `wait for it, or: shoal task cancel ${shared.id}`
  throw obstacle('busy', `${shared.title} writes into the project and elsewhere`, next)
}

/** Refuses a service other than a share, and a volume that is attached as a device. */
export function checkExports(state: ClusterState, project: Project): void {
  const services = servicesOf(state, project)
  const workload = services.find(one => isWorkload(one) && !isShare(one))
  if (workload) {
    const message = `${serviceTitle(state, workload)} uses a volume of the project`
    throw obstacle('busy', message, serviceCommand(state, workload, 'delete'))
  }
  const readers = state.readers.filter(one => one.name.startsWith(project.prefix))
  for (const { id, name, attachments } of [...volumesOfProject(state, project), ...readers]) {
    const device = attachments.find(one => one.via !== 'export')
    if (!device || services.some(one => one.volume === id)) continue
    const peer = peerName(state, device.peer)
    const next = `stop what uses it; then on ${peer}: shoal detach ${name}`
    throw obstacle('busy', `${name} is attached on ${peer}`, next)
  }
}

/** Refuses a volume that is mirrored or protected, or has a locked snapshot. */
export function checkVolumes(state: ClusterState, project: Project): void {
  const [mirror] = contentsOf(state, project, []).mirrors
  if (mirror) {
    const next = `shoal mirror delete ${mirror}`
    throw obstacle('busy', `mirror ${mirror} has a volume of the project`, next)
  }
  for (const volume of volumesOfProject(state, project)) {
    const { name } = volume
    if (volume.protected) {
      const next = `shoal volume set ${name} --no-protect`
      throw obstacle('refused', `${name} is protected from deletion`, next)
    }
    const locked = snapshotsOf(volume).find(one => isLocked(one, state.time_ms))
    if (!locked) continue
    const next = `until its lock ends: shoal project suspend ${project.name}`
    throw obstacle('refused', `${name}@${locked.name} is locked`, next)
  }
}

/** Refuses a backup of the project that is exported, or is being restored into a volume outside it. */
export function checkBackups(state: ClusterState, project: Project): void {
  const formerNames = volumesOfProject(state, project).flatMap(one =>
    formerNamesOf(state, one.id, one.name),
  )
  const isOwn = (name: string) => name.startsWith(project.prefix) || formerNames.includes(name)
  for (const { source } of backupExports.all(state).values()) {
    if (!isOwn(source.volume)) continue
    const name = `${source.target}/${source.volume}@${source.snapshot}`
    const next = `unmount it, or: shoal export delete ${name}`
    throw obstacle('busy', `backup ${name} is exported or mounted`, next)
  }
  for (const { source, volume, is_done } of state.sites.restores) {
    const { name } = volumeById(state, volume)
    if (is_done || !isOwn(source.volume) || name.startsWith(project.prefix)) continue
    const next = endRestoreAdvice(state, volume)
    throw obstacle('busy', `a backup of ${source.volume} is being restored`, next)
  }
}

function obstacle(code: 'busy' | 'refused', message: string, next: string): ShoalError {
  return new ShoalError(code, message, { why: 'nothing was deleted', next })
}
