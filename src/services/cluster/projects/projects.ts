import { ShoalError } from '../../../common/errors.ts'
import { checkName, isSnapshotName } from '../../../common/names.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { DocumentWrite } from '../../../data/command.ts'
import { Collection } from '../../../data/documents.ts'
import { requireLevel } from '../../../data/level.ts'
import { type ClusterState, isActive, policyName, snapshotsOf } from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import { backupUsages } from '../../../state/documents/backup-records.ts'
import { type ProjectIo, projectIo, unlimitedIo } from '../../../state/documents/project-io.ts'
import { markFormerTargets } from '../../../state/documents/project-targets.ts'
import {
  findProject,
  keepsDeleted,
  type Project,
  type ProjectLimits,
  projectKey,
  projects,
} from '../../../state/documents/projects.ts'
import { findPolicy, findSnapshot, findVolume, volumeWithId } from '../../../state/lookups.ts'
import { contentsOf, type ProjectContents } from './contents.ts'
import { admitSuccessor, type GroupsOf, recordLeftovers } from './leftovers.ts'
import { checkProjects } from './limits.ts'
import {
  accountOf,
  countInProject,
  type ProjectCounts,
  type ProjectRoom,
  projectSpaces,
  roomOf,
  volumesOfProject,
} from './records.ts'
import { refuseIfRemoving } from './removals.ts'

/** The limits of a project, with its policies and images given by name instead of ID. */
type NamedLimits = Omit<ProjectLimits, 'policies'> &
  ProjectIo & {
    default_policy: string | null
    policies: string[] | null
    keep_deleted: boolean
    targets: string[]
    images: string[]
  }

/** A project with its use. The measured sizes are null until the leader has reported them. */
export interface ProjectView extends NamedLimits, ProjectCounts {
  name: string
  prefix: string
  used: number | null
  used_by_snapshots: number | null
  used_by_recycle_bin: number | null
  used_by_reservations: number
  /** What its backups take, by the name of their target. */
  backup_bytes: Record<string, number>
  room: ProjectRoom
}

const projectsMax = 1_000
const defaults: Omit<Project, 'name' | 'prefix'> = {
  size_max: null,
  used_max: null,
  volumes_max: null,
  snapshots_max: null,
  lock_max_ms: null,
  policies: null,
  keep_deleted: false,
}

/**
 * A counter that every creation of a project increments, so that two at the same moment cannot
 * choose prefixes that nest. Its value becomes the project's ID.
 */
const creations = new Collection<number>('project-creations')

interface CreationOptions {
  /** Whether the project takes over what a deleted one has left. */
  adopt?: boolean
  /** The backup targets that it could use in a lost cluster. It gets no permission for them. */
  former_targets?: string[]
}

/** The project service. */
export class Projects {
  readonly #cluster: ClusterPort
  readonly #groupsOf: GroupsOf

  constructor(cluster: ClusterPort, groupsOf: GroupsOf = () => []) {
    this.#cluster = cluster
    this.#groupsOf = groupsOf
  }

  /** Lists the projects by name. With a `prefix`, only those that can have volumes named like that. */
  async list(prefix: string | null = null): Promise<ProjectView[]> {
    return projectViews(await this.#cluster.state(), prefix ?? '')
  }

  /**
   * Returns all that belongs to a project. With a `prefix`, that must cover the whole project.
   * @throws ShoalError `not_found`.
   */
  async contents(name: string, prefix: string | null): Promise<ProjectContents> {
    const state = await this.#cluster.state()
    return contentsOf(state, findProject(state, name, prefix ?? ''), this.#groupsOf(name))
  }

  /**
   * Creates a project, to which the existing volumes with its prefix belong at once.
   * @throws ShoalError `exists` if the name is taken; `conflict` if the prefix overlaps another, or if the
   *   project would get what a deleted one has left, unless it is to `adopt` that.
   */
  async create(
    name: string,
    prefix: string | null,
    { adopt = false, former_targets = [], ...limits }: Partial<NamedLimits> & CreationOptions,
  ): Promise<ProjectView> {
    const project = newProject(name, prefix)
    return this.#cluster.change(state => {
      refuseCollision(state, project)
      const id = (creations.get(state, 'all') ?? 0) + 1
      const writes = [
        ...limitWrites(state, { ...project, id }, limits),
        ...markFormerTargets(state, withIds(state, { targets: former_targets }).targets),
        creations.write(state, 'all', id),
        ...admitSuccessor(state, project, { adopts: adopt, groupsOf: this.#groupsOf }),
      ]
      return { writes, reply: ({ state }) => viewOf(state, findProject(state, name)) }
    })
  }

  /** Changes the given limits. One may be lower than the current use. @throws ShoalError `not_found`. */
  async set(name: string, limits: Partial<NamedLimits>): Promise<ProjectView> {
    return this.#cluster.change(state => {
      refuseIfRemoving(state, name)
      return {
        writes: limitWrites(state, findProject(state, name), limits),
        reply: ({ state }) => viewOf(state, findProject(state, name)),
      }
    })
  }

  /**
   * Deletes a project, and keeps its volumes. Its expired tokens are revoked, because a renewal would
   * give them the next project with this prefix.
   * @throws ShoalError `not_found`; `busy` while a valid token, a grant or a schedule refers to it.
   */
  async delete(name: string): Promise<void> {
    await this.#cluster.change(state => {
      refuseIfRemoving(state, name)
      return this.deletion(state, name)
    })
  }

  /** Returns the writes of `delete`. */
  deletion(state: ClusterState, name: string): Write[] {
    const project = findProject(state, name)
    const expired = state.api_tokens.filter(
      one => one.scope?.prefix.startsWith(project.prefix) && one.expires_ms <= state.time_ms,
    )
    return [
      ...expired.map(one => ({ type: 'revoke_api_token', name: one.name }) as const),
      projects.write(state, name, undefined),
      ...markFormerTargets(state, project.targets),
      ...recordLeftovers(state, project, this.#groupsOf),
    ]
  }

  /**
   * Runs `work`, which takes one snapshot of each of `volumes` for a backup or a restore, if their
   * project has room for those. The admission never refuses such a snapshot, so a tenant's request must
   * pass here first.
   * @throws ShoalError `no_space`; `not_found`.
   */
  async withRoomForSnapshots<T>(volumes: string[], work: () => Promise<T>): Promise<T> {
    return this.#cluster.provided(state => {
      const snapshots = volumes.map(name => ({
        volume: findVolume(state, name).id,
        name: '',
        identity: '',
      }))
      const times = { keep_ms: null, lock_ms: null, schedule_ms: null }
      checkProjects(state, { type: 'begin_snapshots', snapshots, ...times })
    }, work)
  }
}

/** Returns a project without limits. @throws ShoalError `usage` for an invalid name or prefix. */
export function newProject(name: string, prefix: string | null): Project {
  return {
    name: checkName('project', name),
    prefix: checkName('prefix', prefix ?? `${name}-`),
    ...defaults,
  }
}

/** Returns the views of the projects that can have volumes whose names begin with `prefix`. */
export function projectViews(state: ClusterState, prefix = ''): ProjectView[] {
  const all = [...projects.all(state).values()]
  return all.filter(one => overlap(one.prefix, prefix)).map(one => viewOf(state, one))
}

function viewOf(state: ClusterState, project: Project): ProjectView {
  const account = accountOf(state, project)
  const isKnown = account.unwritten > 0 || projectSpaces.get(state, project.name) !== undefined
  const space = isKnown ? account : null
  const allowed = state.policies.filter(one => project.policies?.includes(one.id))
  const { id: _, sources: __, ...fields } = project
  return {
    ...fields,
    ...unlimitedIo,
    ...projectIo.get(state, project.prefix),
    default_policy: project.default_policy ? policyName(state, project.default_policy) : null,
    policies: project.policies && allowed.map(one => one.name).sort(),
    ...countInProject(project, volumesOfProject(state, project)),
    used: space?.used ?? null,
    used_by_snapshots: space?.snapshots ?? null,
    used_by_recycle_bin: space?.recycled ?? null,
    used_by_reservations: account.unwritten,
    backup_bytes: backupBytesOf(state, project),
    room: roomOf(state, project),
    keep_deleted: keepsDeleted(project),
    targets: project.targets ?? [],
    images: imagesOf(project, state),
  }
}

function backupBytesOf(state: ClusterState, project: Project): Record<string, number> {
  const all = state.sites.targets.map(
    ({ name }) => [name, backupUsages.get(state, name)?.bytes[projectKey(project)] ?? 0] as const,
  )
  return Object.fromEntries(all.filter(([, bytes]) => bytes > 0))
}

/**
 * Returns the writes that give a project the named limits.
 * @throws ShoalError `usage` for a default policy that it may not use.
 */
function limitWrites(
  state: ClusterState,
  project: Project,
  limits: Partial<NamedLimits>,
): DocumentWrite[] {
  const given = Object.entries(limits).filter(([, value]) => value !== undefined)
  const { io = [], others = [] } = Object.groupBy(given, ([key]) =>
    key in unlimitedIo ? 'io' : 'others',
  )
  const next = { ...project, ...withIds(state, Object.fromEntries(others)) }
  if (next.default_policy && next.policies?.includes(next.default_policy) === false) {
    const name = policyName(state, next.default_policy)
    throw new ShoalError(
      'usage',
      `project ${project.name} may not use its default policy ${name}`,
      {
        next: 'add that to --policy, or change --default-policy',
      },
    )
  }
  const former = project.targets?.filter(one => !next.targets?.includes(one))
  const writes = [projects.write(state, project.name, next), ...markFormerTargets(state, former)]
  if (io.length === 0) return writes
  const merged = { ...projectIo.get(state, project.prefix), ...Object.fromEntries(io) }
  const unusual = Object.entries(merged).filter(([, value]) => value)
  if (unusual.length === 0) return [...writes, projectIo.write(state, project.prefix, undefined)]
  return [...writes, projectIo.write(state, project.prefix, Object.fromEntries(unusual))]
}

function overlap(one: string, other: string): boolean {
  return one.startsWith(other) || other.startsWith(one)
}

function withIds(
  state: ClusterState,
  { policies, default_policy, images, targets, ...others }: Partial<NamedLimits>,
) {
  const sorted = (ids: number[]) => [...new Set(ids)].sort((a, b) => a - b)
  const result: Partial<Project> = others
  if (policies !== undefined)
    result.policies = policies && sorted(policies.map(name => findPolicy(state, name).id))
  if (default_policy !== undefined)
    result.default_policy = default_policy === null ? null : findPolicy(state, default_policy).id
  if (images) {
    const volumes = images.filter(name => !isSnapshotName(name))
    if (volumes.length > 0) requireLevel(state, 6, 'granting a volume')
    result.images = sorted(
      images.filter(isSnapshotName).map(name => findSnapshot(state, name).snapshot.id),
    )
    result.sources =
      volumes.length > 0 ? sorted(volumes.map(name => findVolume(state, name).id)) : undefined
  }
  if (targets) result.targets = [...new Set(targets)].sort()
  const unknown = targets?.find(name => !state.sites.targets.some(one => one.name === name))
  if (unknown === undefined) return result
  throw new ShoalError('not_found', `backup target ${unknown} does not exist`, {
    next: 'shoal backup status',
  })
}

/** Returns the names of the snapshots and volumes that are shared with a project, and still exist. */
function imagesOf({ images = [], sources = [] }: Project, state: ClusterState): string[] {
  if (images.length + sources.length === 0) return []
  const volumes = sources.flatMap(id => volumeWithId(state, id) ?? []).filter(isActive)
  const names = state.volumes.flatMap(volume =>
    snapshotsOf(volume).flatMap(one =>
      images.includes(one.id) ? `${volume.name}@${one.name}` : [],
    ),
  )
  return [...volumes.map(one => one.name), ...names].sort()
}

function refuseCollision(state: ClusterState, { name, prefix }: Pick<Project, 'name' | 'prefix'>) {
  const all = projects.all(state)
  if (all.has(name)) {
    throw new ShoalError('exists', `project ${name} already exists`, {
      next: `choose another name, or change its limits: shoal project set ${name}`,
    })
  }
  const other = [...all.values()].find(one => overlap(one.prefix, prefix))
  if (other) {
    throw new ShoalError(
      'conflict',
      `the prefix ${prefix} overlaps that of project ${other.name}`,
      {
        why: `a volume can belong to only one project, and that one has the prefix ${other.prefix}`,
        next: 'choose another one with --prefix',
        data: { invalid_field: 'prefix' },
      },
    )
  }
  if (all.size < projectsMax) return
  throw new ShoalError('conflict', `a cluster can have at most ${projectsMax} projects`, {
    next: 'delete one that is no longer needed: shoal project list',
  })
}
