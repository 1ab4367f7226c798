// Limits the backups and restores that a caller may see and cancel. The API derives the scope from the
// caller's project, and `Backups` applies it to the jobs that a request turns out to concern.
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterState, RestoreJobRecord } from '../../../data/state.ts'
import { volumeById } from '../../../state/sites.ts'

/**
 * Whether the jobs of the volume of this name at this target are the caller's. A cancellation also states
 * whether a schedule has started the backup.
 */
export type JobScope = (volume: string, target: string, isScheduled?: boolean) => boolean

/**
 * Checks that the caller may cancel these restores.
 * @throws ShoalError `denied` unless all these restores are within `scope`.
 */
export function requireRestoresIn(
  scope: JobScope,
  state: ClusterState,
  restores: readonly RestoreJobRecord[],
): void {
  if (restores.every(one => scope(volumeById(state, one.volume).name, one.source.target))) return
  throw new ShoalError('denied', 'cancelling this restore is not allowed with this token', {
    why: 'it reads from a target outside the project, or its group has volumes outside the project',
    next: 'ask an admin to cancel it',
  })
}

/** Returns the error for a project's token that would end a backup which a schedule has started. */
export function scheduledBackupError(volume: string): ShoalError {
  return new ShoalError('denied', `ending the backup of ${volume} is not allowed with this token`, {
    why: 'a schedule has started it, and only an admin decides about those',
    next: 'wait until it has finished, or ask an admin to cancel it',
  })
}
