// Reminds the operator of the last step of an upgrade (decision 0241).
import { isUpgraded, levelAdvice } from '../../../data/level.ts'
import { isActive } from '../../../data/state.ts'
import { volumesWithOldSchedules } from '../../../state/schedules/upgrade.ts'
import type { HealthSource } from '../health-source.ts'

/**
 * Reports that `shoal cluster upgrade` has yet to finish. That is only a notice, because a rolling upgrade
 * waits for a healthy cluster after each peer.
 */
export const upgradeHealth: HealthSource = ({ state }) => {
  if (isUpgraded(state)) return []
  const effect = volumesWithOldSchedules(state).some(isActive)
    ? 'the own schedules of volumes may take no snapshots or backups'
    : 'new features are refused'
  const message = `the upgrade to cluster level ${state.level_newest} is not finished; until then, ${effect}`
  return [{ health: 'ok', code: 'upgrade_unfinished', message, next: levelAdvice }]
}
