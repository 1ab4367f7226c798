// Decides whether the content of a clone may be discarded, by a reset or by its expiry. Both are final, so
// they share one list of what holds a clone: its users, its protection, and its snapshots.

import { ShoalError } from '../../common/errors.ts'
import { scheduleLabel } from '../../common/labels.ts'
import { mutant } from '../../common/mutants.ts'
import {
  type ClusterState,
  expiryTimeMs,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../data/state.ts'
import { backupsOfVolume } from '../../state/backup-queue.ts'
import { refuseIfAttached } from '../../state/exports/held-elsewhere.ts'
import { targetOf } from '../../state/exports/iscsi.ts'
import { serviceCommand, serviceOf, serviceTitle } from '../../state/exports/services.ts'
import { incompleteIn } from '../../state/incomplete.ts'
import { heldSnapshots } from '../../state/sites.ts'
import { activeClones, cloneCounts } from '../../state/volume-subsets.ts'
import { refuseUndeletable } from '../volume/snapshots/guards.ts'

/** The conditions under which a clone is judged. */
export interface Discard {
  /** The cluster time. */
  nowMs: number
  /** Whether the operator has agreed to lose the snapshots that were taken by hand. */
  deletesSnapshots: boolean
}

/** Returns the refusal that `check` throws, or null. */
export function obstacleOf(check: () => unknown): ShoalError | null {
  try {
    check()
    return null
  } catch (thrown) {
    if (thrown instanceof ShoalError) return thrown
    throw thrown
  }
}

/**
 * Checks that a clone may be purged at its expiry.
 * @throws ShoalError `busy` or `refused`, which names what holds it.
 */
export function checkExpirable(state: ClusterState, clone: VolumeRecord, nowMs: number): void {
  refuseIfAttached(state, clone)
  const service = serviceOf(state, clone.id)
  if (service)
    throw new ShoalError('busy', `${clone.name} belongs to the ${serviceTitle(state, service)}`, {
      next: serviceCommand(state, service, 'delete'),
    })
  if (targetOf(state, clone.id))
    throw new ShoalError('busy', `${clone.name} is exported over iSCSI`, {
      next: `shoal export delete ${clone.name}`,
    })
  checkDiscardable(state, clone, { nowMs, deletesSnapshots: false })
}

/**
 * Checks that a clone may be reset once its users have stopped.
 * @throws ShoalError `busy` or `refused`, which names what holds it.
 */
export function checkResettable(state: ClusterState, clone: VolumeRecord, discard: Discard): void {
  checkDiscardable(state, clone, discard)
  if (!cloneCounts(state).has(clone.id)) return
  const child = activeClones(state).find(one => one.parent!.volume === clone.id)
  throw new ShoalError('busy', `${clone.name} has clones of its own, which read its data`, {
    next: child
      ? `delete or flatten each of them: shoal volume flatten ${child.name} --wait`
      : 'purge the deleted ones: shoal volume list --deleted',
  })
}

function checkDiscardable(state: ClusterState, clone: VolumeRecord, discard: Discard): void {
  const { id, name } = clone
  if (clone.protected)
    throw new ShoalError('refused', `${name} is protected`, {
      next: `an administrator can end the protection: shoal volume set ${name} --no-protect`,
    })
  const mirror = state.sites.mirrors.find(one => one.volumes.includes(id))
  if (mirror)
    throw new ShoalError('busy', `${name} belongs to mirror ${mirror.name}`, {
      next: `shoal mirror delete ${mirror.name}`,
    })
  if (incompleteIn(state)(clone) && !clone.fill?.is_on_demand)
    throw new ShoalError('busy', `${name} is still being filled`, { next: 'shoal task list' })
  const snapshots = snapshotsOf(clone)
  if (snapshots.length === 0) return
  for (const snapshot of snapshots)
    refuseUndeletable(state, { volume: clone, snapshot }, { nowMs: discard.nowMs, force: false })
  const held = heldSnapshots(state)
  const isUploading = snapshots.some(one => held.has(`${id}/${one.identity}`))
  if (isUploading || backupsOfVolume(state, id).some(one => one.snapshot))
    throw new ShoalError('busy', `${name} is being backed up`, {
      next: `wait for that, or abandon it: shoal backup cancel ${name}`,
    })
  if (discard.deletesSnapshots) return
  if (mutant('CloneLosesSnapshots')) return
  const kept = snapshots.find(one => isKeptByHand(state, clone, one, discard.nowMs))
  if (!kept) return
  throw new ShoalError('busy', `${name} has the snapshot ${kept.name}, which was taken by hand`, {
    next: `shoal snapshot delete ${name}@${kept.name}; a reset also takes --delete-snapshots`,
  })
}

/** Returns whether a snapshot stays for an operator, and not for a schedule or the next backup. */
function isKeptByHand(
  state: ClusterState,
  { id }: VolumeRecord,
  { identity, labels, schedule_ms, expires_ms }: SnapshotRecord,
  nowMs: number,
): boolean {
  if (schedule_ms !== null || scheduleLabel in labels) return false
  if (expires_ms !== null && expires_ms <= expiryTimeMs(state, nowMs)) return false
  return !state.sites.backups.some(job => job.volume === id && job.base?.identity === identity)
}
