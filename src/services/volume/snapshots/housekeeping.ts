// Decides which snapshots have expired or were abandoned, as a pure function of the cluster state and the
// time. The leader's `SnapshotExpiry` proposes the result. It plans each chosen volume again within
// the transaction.

import { mutant } from '../../../common/mutants.ts'
import { keptPoints } from '../../../common/retention.ts'
import {
  type ClusterState,
  isActive,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../../data/state.ts'
import { isLocked } from '../../../state/locks.ts'
import { hasKeptSnapshots } from '../../../state/lookups.ts'
import { pointTerms } from '../../../state/schedules/obligations.ts'
import {
  pointSnapshots,
  pointsKeptAfterPromotion,
} from '../../../state/schedules/promoted-points.ts'
import { heldSnapshots, memberIdentity, volumeById } from '../../../state/sites.ts'
import { snapshottedVolumes } from '../../../state/volume-subsets.ts'

/** The age at which an unfinished group of snapshots is overdue. No request waits for one that long. */
const overdueMs = 60_000

/**
 * The snapshots that are due to be deleted, and the unfinished groups that are due to be aborted.
 */
export interface Housekeeping {
  /** The IDs of the snapshots to delete. */
  expire: { volume: VolumeRecord; snapshots: number[] }[]
  /** The IDs of the groups whose requester has gone. */
  abort: number[]
  /** The next cluster time at which work becomes due without a change of the state. */
  nextMs: number
}

/**
 * Returns the work that is due at the cluster time `nowMs`, for the volumes `among`. Nothing expires while
 * expiry is suspended.
 */
export function planHousekeeping(
  state: ClusterState,
  nowMs: number,
  among = snapshottedVolumes(state),
): Housekeeping {
  const plan: Housekeeping = { expire: [], abort: [], nextMs: Infinity }
  const attached = new Set(
    state.readers.filter(one => one.attachments.length > 0).map(r => r.parent?.snapshot),
  )
  const held = heldSnapshots(state)
  for (const key of retainedPoints(state, among)) held.add(key)
  for (const key of pointsKeptAfterPromotion(state, nowMs)) held.add(key)
  for (const volume of among.filter(one => isActive(one) || hasKeptSnapshots(one))) {
    const pending = volume.tree.snapshots.find(one => one.state === 'pending')
    // A scheduled snapshot waits for its head. Each new attempt would add a layer that nothing can merge.
    const isAbandoned = pending?.schedule_ms === null && nowMs >= pending.created_ms + overdueMs
    if (isAbandoned && !plan.abort.includes(pending.group)) plan.abort.push(pending.group)
    const expired = state.clock.suspended_ms === null ? expiredSnapshots(volume, nowMs) : []
    const snapshots = expired.filter(
      one =>
        !isLocked(one, nowMs) && !attached.has(one.id) && !held.has(`${volume.id}/${one.identity}`),
    )
    if (snapshots.length > 0) plan.expire.push({ volume, snapshots: snapshots.map(one => one.id) })
    plan.nextMs = Math.min(plan.nextMs, ...deadlines(volume).filter(ms => ms > nowMs))
  }
  return plan
}

/**
 * Returns `VOLUME_ID/IDENTITY` for each snapshot that the retention of a secondary keeps beyond its
 * expiry.
 */
function retainedPoints(state: ClusterState, among: readonly VolumeRecord[]): string[] {
  if (mutant('PointsExpireByAge')) return []
  const ids = new Set(among.map(one => one.id))
  return state.sites.mirrors.flatMap(mirror => {
    if (!mirror.volumes.some(id => ids.has(id))) return []
    const points = pointSnapshots(volumeById(state, mirror.volumes[0]!)).filter(
      one => one.expires_ms !== null,
    )
    const kept = new Set(pointTerms(state, mirror).flatMap(term => keptPoints(points, term)))
    return [...kept].flatMap(({ identity }) =>
      mirror.volumes.map((id, index) => `${id}/${memberIdentity(identity, index)}`),
    )
  })
}

function expiredSnapshots(volume: VolumeRecord, nowMs: number): SnapshotRecord[] {
  return snapshotsOf(volume).filter(one => one.expires_ms !== null && one.expires_ms <= nowMs)
}

function deadlines({ tree }: VolumeRecord): number[] {
  return tree.snapshots.flatMap(one =>
    one.state === 'pending'
      ? [one.created_ms + overdueMs]
      : [one.expires_ms ?? 0, one.locked_until_ms ?? 0],
  )
}
