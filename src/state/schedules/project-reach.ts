// Decides into which projects and prefixes a named schedule reaches (docs/internals/access.md). A tenant
// chooses the labels and the policies of its volumes, so those alone must not put a volume into another's
// group or backup target. The holder of a token with only a prefix is a tenant too.
import { isOnlyOpened } from '../../data/level.ts'
import type { ApiTokenRecord, ClusterState } from '../../data/state.ts'
import { projectLookup } from '../documents/projects.ts'

/** The fields of a schedule that decide which tenants' volumes it may select. */
export interface Reach {
  /** The only project whose volumes it selects, or null. Release 1.1 has not written the field. */
  project?: string | null
  all_projects?: boolean
  labels: readonly string[]
  policy: string | null
  /** The volumes that an admin has listed, which no tenant can join. */
  volume_ids?: readonly number[]
  /** The volumes of tenants that it selected when the cluster was upgraded, and may keep selecting. */
  kept_ids?: readonly number[]
  group: boolean
  /** The backup target of the schedule, or null if it takes only snapshots. */
  target: string | null
}

/** Returns whether the schedule may select the volume, if its selector matches. */
export function reaches(
  state: ClusterState,
  schedule: Reach,
  volume: { id: number; name: string },
): boolean {
  if (isWithinReach(state, schedule, volume.name)) return true
  if (schedule.kept_ids?.includes(volume.id)) return true
  // An upgrade must not end the protection of any volume, so the earlier rules hold until `kept_ids` is set.
  if (!isOnlyOpened(state) || schedule.kept_ids) return false
  if (schedule.project === undefined) return true
  return schedule.project === null && !projectLookup(state)(volume.name)
}

/** Returns whether the schedule may select any volume called `name`, also a new one. */
export function isWithinReach(state: ClusterState, schedule: Reach, name: string): boolean {
  if (schedule.project) return projectLookup(state)(name)?.name === schedule.project
  if (!avoidsTenants(schedule)) return true
  return !projectLookup(state)(name) && tokenPrefixOf(state, name) === undefined
}

/** Returns whether a schedule passes over the volumes of all tenants. */
export function avoidsTenants(schedule: Reach): boolean {
  const isNamed = schedule.project || schedule.all_projects || schedule.volume_ids
  return !isNamed && isExclusive(schedule)
}

/**
 * Returns the prefix of a token that may change the volume called `name`, if there is one. An expired
 * token counts, because its holder has chosen the labels.
 */
export function tokenPrefixOf({ api_tokens }: ClusterState, name: string): string | undefined {
  return api_tokens.find(token => isTenantOf(token, name))?.scope?.prefix
}

/** Returns whether a token is limited to a prefix, and may change the volume called `name`. */
export function isTenantOf(
  { role, scope }: Pick<ApiTokenRecord, 'role' | 'scope'>,
  name: string,
): boolean {
  return (role === 'operator' || role === 'admin') && !!scope && name.startsWith(scope.prefix)
}

/**
 * Returns whether a tenant would affect others by joining the schedule: one volume can stop a group, and a
 * selector reserves a target for certain volumes.
 */
function isExclusive({ group, target, labels, policy }: Reach): boolean {
  return group || (target !== null && (labels.length > 0 || policy !== null))
}
