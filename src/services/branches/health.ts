// Health findings about clones that expire, and about those that a schedule has not reset. All are notices,
// because a developer who keeps a clone in use is no reason to alert an operator.

import { type Finding, firstOfEachCode } from '../../common/finding.ts'
import { type ClusterState, expiryTimeMs, isActive, type VolumeRecord } from '../../data/state.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { resetSchedules } from '../../state/schedules/resets.ts'
import { expiringClones } from '../../state/volume-subsets.ts'
import type { HealthSource } from '../cluster/health-source.ts'
import { idleGraceMs } from './clone-expiry.ts'
import { checkExpirable, obstacleOf } from './obstacles.ts'

/** How long before its expiry the status names a clone. */
const noticeMs = 86_400_000

/** The health check that reports the expiry and the resets of clones. */
export const branchHealth: HealthSource = ({ state, nowMs }) =>
  firstOfEachCode([...expiryFindings(state, nowMs), ...skipFindings(state)])

function expiryFindings(state: ClusterState, nowMs: number): Finding[] {
  return expiringClones(state)
    .filter(one => one.expiry!.expires_ms <= nowMs + noticeMs)
    .toSorted((one, other) => one.expiry!.expires_ms - other.expiry!.expires_ms)
    .map(clone => expiryFinding(state, clone, nowMs))
}

function expiryFinding(state: ClusterState, clone: VolumeRecord, nowMs: number): Finding {
  const { name } = clone
  const { expires_ms } = clone.expiry!
  const time = new Date(expires_ms).toISOString().replace(/\.\d+Z$/, 'Z')
  const next = `to keep it: shoal volume set ${name} --keep DURATION`
  if (expires_ms <= Math.max(nowMs, expiryTimeMs(state, nowMs))) {
    const message = `the clone ${name} has expired, and is purged ${describeHold(state, clone, nowMs)}`
    return { health: 'ok', code: 'clone_expired', message, next }
  }
  const message = `the clone ${name} expires at ${time}, and is then purged unless it is in use`
  return { health: 'ok', code: 'clone_expiring', message, next }
}

/** Returns the clause that says what the purge of an expired clone waits for. */
function describeHold(state: ClusterState, clone: VolumeRecord, nowMs: number): string {
  if (state.clock.suspended_ms !== null) return 'once expiry is no longer suspended'
  const obstacle = obstacleOf(() => checkExpirable(state, clone, nowMs))
  if (obstacle) return `as soon as nothing holds it: ${obstacle.message}`
  // Only the leader knows when the last user has left.
  return `once it has been unused for ${idleGraceMs / 60_000} minutes`
}

function skipFindings(state: ClusterState): Finding[] {
  return [...resetSchedules.all(state).values()].flatMap(({ name, skipped }) =>
    skipped.flatMap(({ volume, root, why }): Finding[] => {
      const clone = volumeWithId(state, volume)
      if (!clone || !isActive(clone) || clone.tree.layers[0]?.id !== root) return []
      const message = `the schedule "${name}" did not reset ${clone.name}: ${why}`
      const next = `wait for its next run, or: shoal volume reset ${clone.name}`
      return [{ health: 'ok', code: 'reset_skipped', message, next }]
    }),
  )
}
