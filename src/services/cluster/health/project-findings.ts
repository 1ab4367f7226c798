// Reports the projects that use more space than their limit. `clusterStatus` collects the findings.

import type { ClusterState } from '../../../data/state.ts'
import { describeOutOfSpace } from '../projects/limits.ts'
import { isOutOfSpace, projects } from '../projects/records.ts'
import type { Finding } from './status.ts'

/** They are warnings, because the scheduled snapshots of such a project stop while its writes continue. */
export function projectFindings(state: ClusterState): Finding[] {
  const full = [...projects.all(state).values()].filter(one => isOutOfSpace(state, one))
  return full.map(project => {
    const { message, why, next } = describeOutOfSpace(state, project)
    return { health: 'warn', code: 'project_full', message: `${message}: ${why}`, next }
  })
}
