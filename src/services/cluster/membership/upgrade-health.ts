// Reminds the operator of the last step of an upgrade. Raising the level automatically would end the
// possibility of a downgrade without the operator's consent.
import { hasLevel, isOnlyOpened, levelAdvice } from '../../../data/level.ts'
import type { HealthSource } from '../health-source.ts'

/**
 * Reports that `shoal cluster upgrade` has yet to finish. At the previous level that is only a notice,
 * because a rolling upgrade waits for a healthy cluster after each peer.
 */
export const upgradeHealth: HealthSource = ({ state }) => {
  if (hasLevel(state, state.level_newest)) return []
  const [health, effect] = isOnlyOpened(state)
    ? ([
        'warn',
        'changes are refused, and backups, schedules and the shares of level 3 do not run',
      ] as const)
    : (['ok', 'new features are refused'] as const)
  const message = `the upgrade to cluster level ${state.level_newest} is not finished; until then, ${effect}`
  return [{ health, code: 'upgrade_unfinished', message, next: levelAdvice }]
}
