// The volume setting `grow_to`. The peer that has mounted such a volume enlarges it when its file system
// fills up (src/daemon/mounts/growth.ts).
import { Collection } from '../../data/documents.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import { isRestricted } from '../grants.ts'

/** The key is the volume's ID. */
export const growthLimits = new Collection<{ grow_to?: number }>('volume-growth')

/** Returns the size in bytes up to which a volume grows by itself, or null if it does not. */
export function growthLimitOf(state: ClusterState, volume: number): number | null {
  return growthLimits.get(state, `${volume}`)?.grow_to ?? null
}

/** Returns the ID of a restricted client that has the volume attached, and may not resize it. */
export function restrictedUserOf(state: ClusterState, volume: VolumeRecord): number | undefined {
  return volume.attachments.find(one => !one.read_only && isRestricted(state, one.peer))?.peer
}
