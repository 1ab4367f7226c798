// Finds the volumes that began as copies of others, and so have the UUIDs and labels of their file systems.
// `Devices` keeps the links in /dev/disk with the origin (systemd/59-shoal.rules).
import type { ServedDevice } from '../data/protocol.ts'
import type { ClusterState, VolumeRecord } from '../data/state.ts'
import { inheritedLineages, lineageOf } from '../state/documents/backup-records.ts'

/** Returns whether a volume is a clone, or was restored from a backup of a volume that still exists. */
export function isCopy(state: ClusterState, volume: VolumeRecord): boolean {
  return volume.parent !== null || originsOf(state, volume).length > 0
}

/** Returns whether the device of one of a volume's origins is still starting on this peer. */
export function awaitsOrigin(
  state: ClusterState,
  copy: VolumeRecord,
  served: ServedDevice[],
): boolean {
  const starting = served.filter(one => one.path === null && one.state !== 'fenced')
  return starting.some(one => originsOf(state, copy).some(origin => origin.id === one.volume_id))
}

/** A clone that has been flattened still has the lineage of its origin, and a restore that of its backup. */
function originsOf(state: ClusterState, { id, lineage, parent }: VolumeRecord): VolumeRecord[] {
  const restored = inheritedLineages.get(state, `${id}`)
  const isOrigin = (other: VolumeRecord) =>
    other.lineage === lineage ||
    other.id === parent?.volume ||
    (restored !== undefined && lineageOf(state, other.id) === restored)
  return state.volumes.filter(other => other.id < id && isOrigin(other))
}
