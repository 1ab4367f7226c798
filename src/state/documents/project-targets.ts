// Remembers which backup targets a project has been able to use. Its users keep their bucket after the
// permission has ended, so such a target must never get the whole configuration (docs/internals/backups.md).
import type { DocumentWrite } from '../../data/command.ts'
import type { ClusterState } from '../../data/state.ts'
import { upkeeps } from './backup-records.ts'
import { type Project, projects } from './projects.ts'

/** Returns the projects that may use a target. */
export function usersOf(state: ClusterState, target: string): Project[] {
  return [...projects.all(state).values()].filter(one => one.targets?.includes(target))
}

/** Returns whether a project may use the target, or once could. */
export function isOfProjects(state: ClusterState, target: string): boolean {
  const { is_of_projects, was_of_projects } = upkeeps.get(state, target) ?? {}
  return usersOf(state, target).length > 0 || (is_of_projects ?? was_of_projects) === true
}

/** Returns the writes that must go with the end of a project's permission for these `targets`. */
export function markFormerTargets(
  state: ClusterState,
  targets: readonly string[] = [],
): DocumentWrite[] {
  return targets.flatMap(name => {
    const upkeep = upkeeps.get(state, name)
    return upkeep?.was_of_projects
      ? []
      : upkeeps.write(state, name, { ...upkeep, was_of_projects: true })
  })
}
