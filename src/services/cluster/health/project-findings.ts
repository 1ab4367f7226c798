// Reports the projects that use more space than their limit, and the schedules that tenants can join.
// `clusterStatus` collects the findings.

import type { ClusterState } from '../../../data/state.ts'
import { projects } from '../../../state/documents/projects.ts'
import { isExclusive } from '../../schedule-rules/project-reach.ts'
import { namedSchedules } from '../../schedule-rules/records.ts'
import { describeOutOfSpace } from '../projects/limits.ts'
import { isOutOfSpace } from '../projects/records.ts'
import type { Finding } from './status.ts'

/** Returns the findings about projects. */
export function projectFindings(state: ClusterState): Finding[] {
  return [...fullProjects(state), ...openSchedules(state)]
}

/** They are notices, because such a schedule works, and the upgrade has not changed it. */
function openSchedules(state: ClusterState): Finding[] {
  if (projects.all(state).size === 0) return []
  const all = [...namedSchedules.all(state).values()]
  return all
    .filter(one => one.project === undefined && isExclusive(one))
    .map(({ name }) => ({
      health: 'ok',
      code: 'schedule_open',
      message: `schedule ${name} is from an earlier release, and the users of any project can add volumes to it`,
      next: `shoal schedule remove ${name}; then add it again, with --project if its volumes are in one`,
    }))
}

/** They are warnings, because the scheduled snapshots of such a project stop while its writes continue. */
function fullProjects(state: ClusterState): Finding[] {
  const full = [...projects.all(state).values()].filter(one => isOutOfSpace(state, one))
  return full.map(project => {
    const { message, why, next } = describeOutOfSpace(state, project)
    return { health: 'warn', code: 'project_full', message: `${message}: ${why}`, next }
  })
}
