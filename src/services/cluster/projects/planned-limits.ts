// Checks the volumes of a cluster file against the limits that their projects will have, for a dry run. The
// changes themselves pass the rules of limits.ts one by one.
import type { PlannedProject, PlannedVolume } from '../../../common/project-limits.ts'
import type { ClusterState } from '../../../data/state.ts'
import { type Project, projects } from '../../../state/documents/projects.ts'
import { excessOf, policyError, refuseOutOfSpace, sumCounts } from './limits.ts'
import { newProject } from './projects.ts'

/**
 * Checks what `volumes` add together, after `changes` have been made to the projects.
 * @throws ShoalError `no_space` for a limit that would be exceeded; `refused` for a policy.
 */
export function checkPlannedVolumes(
  state: ClusterState,
  changes: readonly PlannedProject[],
  volumes: readonly PlannedVolume[],
): void {
  const changeOf = new Map(changes.map(one => [one.name, one]))
  for (const name of new Set([...projects.all(state).keys(), ...changeOf.keys()])) {
    const { policies: listed, ...limits } = changeOf.get(name) ?? { name }
    const current = projects.get(state, name) ?? newProject(name, limits.prefix ?? null)
    const project: Project = { ...current, ...limits }
    const own = volumes.filter(one => one.name.startsWith(project.prefix))
    const allowed = listed === undefined ? policyNames(state, project) : listed
    for (const { policy } of own)
      if (allowed && policy && !allowed.includes(policy)) throw policyError(name, policy, allowed)
    const added = sumCounts(own)
    if (added.volumes === 0 && added.size === 0) continue
    refuseOutOfSpace(state, project)
    const excess = excessOf(state, project, added)
    if (excess) throw excess
  }
}

function policyNames(state: ClusterState, { policies }: Project): string[] | null {
  return policies && state.policies.filter(one => policies.includes(one.id)).map(one => one.name)
}
