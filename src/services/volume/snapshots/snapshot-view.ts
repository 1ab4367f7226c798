// Builds the API's representation of snapshots and schedules, and attributes the space of a volume's
// layers to its snapshots. These are pure functions of the cluster state.

import type { Static } from 'typebox'
import {
  type ClusterState,
  isActive,
  peerName,
  type SnapshotRecord,
  type VolumeRecord,
} from '../../../data/state.ts'
import { wasFrozen } from '../../../state/consistency.ts'
import { readersOf } from '../../../state/exports/readers.ts'
import { fullName } from '../../../state/lookups.ts'
import { ownSchedules } from '../../../state/schedules/records.ts'
import { cloneCounts } from '../../../state/volume-subsets.ts'
import type { ScheduleSchema } from '../schemas.ts'
import type { SnapshotSchema } from './schemas.ts'

/** The output of `shoal snapshot list`. Sizes are bytes, and times are in ISO 8601. */
export type SnapshotView = Static<typeof SnapshotSchema>

/**
 * One tier of a retention rule, which keeps the first snapshot of each of the latest `count`
 * periods that have one.
 */
export interface RetentionTier {
  period_ms: number
  count: number
}

/** A snapshot schedule of one volume. */
export type ScheduleView = Static<typeof ScheduleSchema>

/**
 * Builds the views of the snapshots of `volumes`, except for those that are still being taken. Their
 * space is not measured.
 */
export function snapshotViews(
  state: ClusterState,
  volumes: readonly VolumeRecord[],
  isWanted: (snapshot: SnapshotRecord) => boolean = () => true,
): SnapshotView[] {
  const counts = cloneCounts(state)
  const owners = new Set(volumes.map(one => one.id).filter(id => counts.has(id)))
  const children =
    owners.size === 0
      ? []
      : state.volumes.filter(one => one.parent && owners.has(one.parent.volume))
  const clones = Map.groupBy(children, one => one.parent?.snapshot)
  const cloneName = (one: VolumeRecord) => (isActive(one) ? one.name : `${one.name} (deleted)`)
  return volumes.flatMap(volume =>
    volume.tree.snapshots
      .filter(snapshot => snapshot.state !== 'pending' && isWanted(snapshot))
      .map(snapshot => ({
        name: fullName({ volume, snapshot }),
        volume: volume.name,
        volume_id: volume.id,
        id: snapshot.id,
        identity: snapshot.identity,
        group: snapshot.group,
        size: snapshot.size_bytes,
        used: null,
        exclusive: null,
        deleted: snapshot.state === 'deleted',
        created_at: new Date(snapshot.created_ms).toISOString(),
        expires_at: isoTime(snapshot.expires_ms),
        locked_until: isoTime(snapshot.locked_until_ms),
        schedule_ms: snapshot.schedule_ms,
        frozen: wasFrozen(snapshot),
        labels: snapshot.labels,
        clones: (clones.get(snapshot.id) ?? []).map(cloneName),
        attached: readersOf(state, snapshot).map(({ attachments: [attachment] }) => ({
          peer: peerName(state, attachment!.peer),
          via: attachment!.via,
        })),
      })),
  )
}

/** Builds the views of a volume's own snapshot schedules. */
export function scheduleViews(state: ClusterState, volume: VolumeRecord): ScheduleView[] {
  return ownSchedules(state, volume.id)
    .filter(one => one.target === null)
    .map(({ every_ms, keep, lock_ms }) => ({ volume: volume.name, every_ms, keep, lock_ms }))
}

/**
 * Returns the IDs of the layers that count as each snapshot's own space, by snapshot ID. A layer
 * belongs to the oldest snapshot that reads from it, so no space is counted twice.
 */
export function ownLayers({ tree }: VolumeRecord): Map<number, number[]> {
  const unclaimed = new Map(tree.layers.map(layer => [layer.id, layer]))
  const claimFrom = (top: number) => {
    const own: number[] = []
    for (let layer = unclaimed.get(top); layer; layer = unclaimed.get(layer.base ?? 0)) {
      unclaimed.delete(layer.id)
      own.push(layer.id)
    }
    return own
  }
  return new Map(tree.snapshots.map(snapshot => [snapshot.id, claimFrom(snapshot.layer)]))
}

function isoTime(ms: number | null): string | null {
  return ms === null ? null : new Date(ms).toISOString()
}
