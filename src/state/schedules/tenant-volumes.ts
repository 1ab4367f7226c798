// Keeps a volume from dropping out of a schedule unnoticed because it belongs to a tenant: at an upgrade, and
// when a token with a prefix is created. project-reach.ts has the rule.
import { ShoalError } from '../../common/errors.ts'
import type { Command } from '../../data/command.ts'
import { writeCommands } from '../../data/documents.ts'
import type { ApiTokenRecord, ClusterState } from '../../data/state.ts'
import { avoidsTenants, isTenantOf, isWithinReach } from './project-reach.ts'
import { namedSchedules, scheduleWrites, selectedVolumes, selects } from './records.ts'

/**
 * Returns the batch that closes one schedule of an earlier release to the further volumes of tenants, or
 * none once all are closed. The schedule keeps those that it has, also in the recycle bin.
 */
export function closeSchedules(state: ClusterState): Command[] {
  for (const schedule of namedSchedules(state).filter(one => avoidsTenants(one) && !one.kept_ids)) {
    const kept_ids = state.volumes
      .filter(one => selects(state, schedule, one) && !isWithinReach(state, schedule, one.name))
      .map(one => one.id)
    if (kept_ids.length === 0) continue
    return writeCommands(scheduleWrites(state, { ...schedule, project: null, kept_ids }))
  }
  return []
}

/** @throws ShoalError `refused` if a new token would take a volume out of a schedule. */
export function refuseIfUnscheduling(
  state: ClusterState,
  token: Pick<ApiTokenRecord, 'role' | 'scope'>,
): void {
  if (!token.scope) return
  for (const schedule of namedSchedules(state).filter(avoidsTenants)) {
    const lost = selectedVolumes(state, schedule).find(
      ({ name }) => isTenantOf(token, name) && isWithinReach(state, schedule, name),
    )
    if (!lost) continue
    throw new ShoalError('refused', `${lost.name} would drop out of schedule ${schedule.name}`, {
      why: 'the token could add any of its volumes to that schedule, which therefore passes over them',
      next: schedule.group
        ? `shoal project create NAME --prefix ${token.scope.prefix}; then add such a schedule with --project NAME`
        : 'first add that schedule again with --all-projects',
    })
  }
}
