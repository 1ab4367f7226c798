// Checks a request of a token with a prefix against what its project permits: the images that it may clone,
// its backup targets, its transfers and its guests (docs/internals/access.md). `register` applies it to every route.
import { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import { type ClusterState, isAttached } from '../../data/state.ts'
import { volumeNamed } from '../../data/state-delta.ts'
import { type JobScope, scheduledBackupError } from '../../services/protection/backups/job-scope.ts'
import { backupsOfVolume } from '../../state/backup-queue.ts'
import { projectIo } from '../../state/documents/project-io.ts'
import { findProject, type Project, projectOfToken } from '../../state/documents/projects.ts'
import { transferOf } from '../../state/exports/transfer-exports.ts'
import { findSnapshot } from '../../state/lookups.ts'
import type { Services } from '../services.ts'
import { isInScope, type NamingRequest, requireInScope, subjectsOf } from './scope.ts'

/** The API operations that only read the first snapshot that they name, and do not change it. */
const imageReaders = ['snapshot.show', 'volume.clone']
/** The API operations that only read the snapshots of the first volume that they name. */
const sourceReaders = ['snapshot.list', 'volume.clone_current']
/** What the tokens of a suspended project may still do, so that their users can see why nothing works. */
const whileSuspended = [
  'token.whoami',
  'sign_in.end',
  'version.show',
  'project.list',
  'project.show',
  'project.contents',
]
/**
 * The most transfers that one project may run at once. A peer has room for 256 data channels, which
 * mirrors need too.
 */
export const transfersPerProjectMax = 16

/**
 * Checks a request against the limits of the caller's project.
 * @throws ShoalError `denied` unless the caller may send this request; `busy` for too many transfers.
 */
export async function requireWithinProject(
  { services, caller }: { services: Services; caller: Caller },
  operation: string,
  request: NamingRequest,
): Promise<void> {
  if (caller.prefix === null) return
  const state = await services.cluster.state()
  const project = projectOfToken(state, caller.prefix)
  if (projectIo.get(state, project.prefix)?.suspended && !whileSuspended.includes(operation)) {
    throw new ShoalError('denied', `project ${project.name} is suspended`, {
      next: `have an admin resume it: shoal project resume ${project.name}`,
    })
  }
  // The routes of the role mirror apply its prefix themselves.
  if (caller.role === 'mirror') return
  const names = subjectsOf(operation, request)
  const readsImage = imageReaders.includes(operation) && isImage(project, state, names[0]!)
  const readsSource = sourceReaders.includes(operation) && isSource(project, state, names[0])
  requireInScope(caller, readsImage || readsSource ? names.slice(1) : names)
  if (operation === 'volume.clone_current' && !isInScope(caller, names[0]!))
    requireSnapshotTime(request)
  const named = operation === 'backup.list' ? request.params.name : request.body?.target
  const target = operation.startsWith('backup.') ? named : undefined
  if (target !== undefined) requireTarget(project, target)
  if (operation.startsWith('transfer.'))
    checkTransfer({ caller, project }, state, request.params.id)
  if (operation === 'snapshot.delete') refuseScheduledBackups(state, names)
  if (request.body?.freeze) await requireOwnGuests({ services, caller }, state, names)
}

/**
 * Checks that the caller may read the figures of the project `name`, or with null those of the cluster.
 * @throws ShoalError `denied` for the cluster; `not_found` for a project outside the caller's prefix.
 */
export async function requireOwnProject(
  { services, caller }: { services: Services; caller: Caller },
  name: string | null,
): Promise<void> {
  if (caller.prefix === null) return
  if (name !== null) return void findProject(await services.cluster.state(), name, caller.prefix)
  throw new ShoalError('denied', 'reading the I/O of the cluster is not allowed with this token', {
    next: 'name a volume or the project',
  })
}

/** Runs `work`, which takes snapshots of `volumes` for a backup or a restore. A tenant needs room for them. */
export function withTenantRoom<T>(
  { services, caller }: { services: Services; caller: Caller },
  volumes: string[],
  work: () => Promise<T>,
): Promise<T> {
  return caller.prefix === null ? work() : services.projects.withRoomForSnapshots(volumes, work)
}

/** Returns the scope of the caller's backups and restores. A tenant has those of its volumes at its targets. */
export async function jobScopeOf(services: Services, caller: Caller): Promise<JobScope> {
  if (caller.prefix === null) return () => true
  const project = projectOfToken(await services.cluster.state(), caller.prefix)
  return (volume, target, isScheduled = false) =>
    isInScope(caller, volume) && (project.targets ?? []).includes(target) && !isScheduled
}

/** Deleting the snapshot of a backup that waits in the queue would cancel that backup. */
function refuseScheduledBackups(state: ClusterState, snapshots: readonly string[]): void {
  for (const [owner = '', snapshot] of snapshots.map(name => name.split('@'))) {
    const volume = volumeNamed(state, owner)
    const backups = volume ? backupsOfVolume(state, volume.id) : []
    if (backups.some(one => one.task.is_automatic && one.snapshot?.name === snapshot))
      throw scheduledBackupError(owner)
  }
}

/** A freeze stops the writes to all disks of a guest, so all of its volumes must be the caller's. */
async function requireOwnGuests(
  { services, caller }: { services: Services; caller: Caller },
  state: ClusterState,
  names: readonly string[],
): Promise<void> {
  const own = names.flatMap(name => volumeNamed(state, name) ?? [])
  const others = state.volumes.filter(one => isAttached(one) && !isInScope(caller, one.name))
  if (!(await services.freezer.haveCommonGuest(own, others))) return
  throw new ShoalError('denied', 'freezing this guest is not allowed with this token', {
    why: `it also uses a volume whose name does not begin with ${caller.prefix}`,
    next: 'omit --freeze, or use a token without a prefix',
  })
}

/** Returns whether a project may clone every snapshot of the volume `name`. */
function isSource({ sources }: Project, state: ClusterState, name: string | undefined): boolean {
  const volume = sources && name !== undefined ? volumeNamed(state, name) : undefined
  return volume !== undefined && sources!.includes(volume.id)
}

/** A clone of the present content would take a snapshot of the volume, which the grant does not allow. */
function requireSnapshotTime({ params, body }: NamingRequest): void {
  if (body.at_ms !== undefined) return
  throw new ShoalError('denied', `this token may clone only the snapshots of ${params.name}`, {
    next: `for the newest: shoal volume clone ${params.name} ${body.names[0]} --at now`,
  })
}

function isImage(
  { images = [], sources = [] }: Project,
  state: ClusterState,
  name: string,
): boolean {
  try {
    const { volume, snapshot } = findSnapshot(state, name)
    return images.includes(snapshot.id) || sources.includes(volume.id)
  } catch {
    // The error would reveal which volumes exist outside the project.
    return false
  }
}

function requireTarget({ name, prefix, targets = [] }: Project, target: string): void {
  if (targets.includes(target)) return
  throw new ShoalError('denied', `project ${name} may not use the backup target ${target}`, {
    why: `it has these targets: ${targets.join(', ') || 'none'}`,
    next: name.endsWith('*')
      ? `have an admin create a project: shoal project create NAME --prefix ${prefix} --target TARGET`
      : `have an admin change the list: shoal project set ${name} --target TARGET`,
  })
}

/**
 * Refuses a transfer that a project's token may not begin or continue. `id` is absent for a new
 * transfer.
 */
function checkTransfer(
  { caller, project }: { caller: Caller; project: Project },
  state: ClusterState,
  id: string | undefined,
): void {
  const idsWithin = (prefix: string) => {
    const own = [...state.volumes, ...state.readers].filter(one => one.name.startsWith(prefix))
    const volumes = new Set(own.map(one => one.id))
    return new Set(state.exports.flatMap(one => (volumes.has(one.volume) && transferOf(one)) || []))
  }
  if (id === undefined && idsWithin(project.prefix).size >= transfersPerProjectMax) {
    throw new ShoalError(
      'busy',
      `project ${project.name} already runs ${transfersPerProjectMax} transfers`,
      {
        next: 'retry when one of them has ended',
      },
    )
  }
  if (id !== undefined && idsWithin('').has(id) && !idsWithin(caller.prefix!).has(id))
    throw new ShoalError('denied', 'this transfer is of a volume outside the prefix of this token')
}
