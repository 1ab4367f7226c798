// Health findings about tasks that the operator has paused. `clusterStatus` collects them.
import type { ClusterState } from '../../../data/state.ts'
import type { Finding } from './status.ts'

/** The next step whenever redundancy is missing and the rebuild is paused. */
export const resumeRebuildAdvice = 'resume the rebuild: shoal task resume rebuild'

/** Warns of the pauses that put data at risk if they are forgotten. */
export function pausedTaskFindings({ tasks }: ClusterState): Finding[] {
  const findings: Finding[] = []
  if (tasks.is_rebuild_paused) {
    const message = 'the rebuild is paused, so lost redundancy is not restored'
    findings.push({ health: 'warn', code: 'rebuild_paused', message, next: resumeRebuildAdvice })
  }
  const disks = tasks.scrubs.filter(one => one.is_paused).map(one => one.disk)
  if (disks.length > 0) {
    findings.push({
      health: 'warn',
      code: 'scrub_paused',
      message: `scrubs are paused on disk${disks.length === 1 ? '' : 's'} ${disks.join(', ')}, so corruption may go unnoticed`,
      next: `resume them: shoal task resume scrub-disk-${disks[0]}`,
    })
  }
  return findings
}
