// The records of projects: prefixes of volume names with limits (docs/internals/access.md). The limits, the
// tokens and the selectors of schedules read them.

import { ShoalError } from '../../common/errors.ts'
import { Collection } from '../../data/documents.ts'
import type { Referent } from '../../data/references.ts'
import { type ClusterState, policyName } from '../../data/state.ts'
import type { OwnedSnapshot } from '../lookups.ts'

/** The limits of a project. Null means that there is none. */
export interface ProjectLimits {
  /** The limit on the sum of the sizes of the project's volumes, in bytes. */
  size_max: number | null
  /** The limit on the space that its volumes and snapshots use without redundancy, in bytes. */
  used_max: number | null
  volumes_max: number | null
  snapshots_max: number | null
  /** The longest lock of a snapshot. */
  lock_max_ms: number | null
  /** The IDs of the policies that its volumes may get. */
  policies: number[] | null
}

/**
 * A project: the volumes whose names begin with `prefix`, with their limits. No project's prefix
 * begins with that of another.
 */
export interface Project extends ProjectLimits {
  name: string
  prefix: string
  /** Tells it from earlier projects of its name. Absent if a release before 3.0 has created it. */
  id?: number
  /**
   * Whether volumes in the recycle bin count towards all limits, and not only `used_max`. Read it
   * with `keepsDeleted`, because a project of release 1.1 lacks it below cluster level 4.
   */
  keep_deleted?: boolean
  /** The ID of the policy that its new volumes get. */
  default_policy?: number | null
  /** The names of the backup targets that the project's tokens may use. */
  targets?: string[]
  /** The IDs of the snapshots outside the project that its tokens may clone. */
  images?: number[]
  /** The IDs of the volumes outside the project of which its tokens may clone every snapshot. */
  sources?: number[] | undefined
}

/** The projects of the cluster. The key is the project's name. */
export const projects = new Collection<Project>('project', project => {
  const { name, policies, default_policy, targets = [] } = project
  const needs = (to: Referent, next: string) => ({
    to,
    holder: () => ({ name: `project ${name}`, next }),
  })
  return [
    ...(policies ?? []).map(key =>
      needs({ kind: 'policy', key }, `shoal project set ${name} --policy POLICY`),
    ),
    ...(default_policy ? [default_policy] : []).map(key =>
      needs({ kind: 'policy', key }, `shoal project set ${name} --default-policy none`),
    ),
    // Its tokens would otherwise get a later target of this name.
    ...targets.map(key => {
      const others = targets.filter(one => one !== key).join(',') || 'none'
      return needs({ kind: 'backup target', key }, `shoal project set ${name} --target ${others}`)
    }),
  ]
})

/** Returns whether a project's volumes keep counting towards all its limits in the recycle bin. */
export function keepsDeleted(project: Project): boolean {
  return project.keep_deleted ?? true
}

/**
 * Returns the project `name`, if its prefix begins with `within`.
 * @throws ShoalError `not_found`.
 */
export function findProject(state: ClusterState, name: string, within = ''): Project {
  const found = projects.get(state, name)
  if (found?.prefix.startsWith(within)) return found
  throw new ShoalError('not_found', `project ${name} does not exist`, {
    next: 'list the projects: shoal project list',
  })
}

/** Returns a lookup of the project to which the name of a volume, or a longer prefix, belongs. */
export function projectLookup(state: ClusterState): (name: string) => Project | undefined {
  const all = [...projects.all(state).values()]
  return name => all.find(one => name.startsWith(one.prefix))
}

/**
 * Returns the project of a token's prefix. A prefix outside all projects follows the same rules: it counts as
 * a project without limits, backup targets and images.
 */
export function projectOfToken(state: ClusterState, prefix: string): Project {
  const sizes = { size_max: null, used_max: null, volumes_max: null, snapshots_max: null }
  const unlimited = { name: `${prefix}*`, prefix, ...sizes, lock_max_ms: null, policies: null }
  return projectLookup(state)(prefix) ?? unlimited
}

/** Returns the test for the snapshots that a token with this prefix may clone. Null stands for no prefix. */
export function readableWith(
  state: ClusterState,
  prefix: string | null,
): (snapshot: OwnedSnapshot) => boolean {
  if (prefix === null) return () => true
  const { images = [], sources = [] } = projectOfToken(state, prefix)
  return ({ volume, snapshot }) =>
    volume.name.startsWith(prefix) || sources.includes(volume.id) || images.includes(snapshot.id)
}

/** Returns what identifies a project in measurements, which a later one of its name must not get. */
export function projectKey({ id, name }: Project): string {
  return id === undefined ? `name ${name}` : String(id)
}

/** Returns the name of the policy that a project gives the new volume `name`, if it has a preference. */
export function projectPolicyOf(state: ClusterState, name: string): string | null {
  const { default_policy, policies } = projectLookup(state)(name) ?? {}
  const id = default_policy ?? (policies?.length === 1 ? policies[0] : undefined)
  return id === undefined ? null : policyName(state, id)
}
