// Health findings about schedules that cannot take their snapshots. The failures and delays of the backups
// themselves are in `site-findings.ts`.

import type { ClusterState } from '../../../data/state.ts'
import { coverageOf } from '../../schedule-rules/coverage.ts'
import { namedSchedules } from '../../schedule-rules/records.ts'
import type { Finding } from './status.ts'

/** Returns the findings at the cluster time `nowMs`. All volumes share one for each code. */
export function scheduleFindings(state: ClusterState, nowMs: number): Finding[] {
  const all = coverageOf(state, nowMs).flatMap(({ volume, protections }) =>
    protections.map(one => ({ ...one, volume: volume.name })),
  )
  const describe = ([first, ...others]: typeof all) =>
    `the schedule "${first!.name}" of ${first!.volume} is ${first!.state}: ${first!.why}` +
    (others.length > 0 ? `; and ${others.length} more` : '')
  const failing = all.filter(one => one.state === 'failing' && !one.isJobFailure)
  const late = all.filter(one => one.state === 'overdue' && one.kind === 'snapshot')
  const next = 'shoal schedule status --problems'
  const findings = missingPolicyFindings(state)
  if (failing.length > 0)
    findings.push({ health: 'warn', code: 'schedule_failed', message: describe(failing), next })
  if (late.length > 0)
    findings.push({ health: 'warn', code: 'snapshot_late', message: describe(late), next })
  return findings
}

/** Such a schedule selects no volume, so the protection of none shows it. */
function missingPolicyFindings(state: ClusterState): Finding[] {
  return [...namedSchedules.all(state).values()]
    .filter(({ policy }) => policy !== null && !state.policies.some(one => one.name === policy))
    .map(({ name, policy }) => ({
      health: 'warn',
      code: 'schedule_failed',
      message: `the schedule "${name}" selects policy ${policy}, which does not exist`,
      next: `add it again with another --policy, or remove it: shoal schedule remove ${name}`,
    }))
}
