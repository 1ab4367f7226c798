// The health finding for an alert target that cannot be reached. `clusterStatus` collects it.
import type { ClusterState } from '../../../data/state.ts'
import type { Finding } from './status.ts'

/** Reports each target whose latest delivery failed. */
export function alertTargetFindings({ alerts }: ClusterState): Finding[] {
  return alerts.targets
    .filter(target => target.failure !== null)
    .map(({ name, failure }) => ({
      health: 'warn' as const,
      code: 'alert_target_failed',
      message: `alerts do not reach target ${name}: ${failure}`,
      next: `the leader keeps retrying; to check the target: shoal alert test ${name}`,
    }))
}
