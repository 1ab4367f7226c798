// The volumes whose file systems may be frozen (docs/internals/backups.md). A record is written before a
// freeze and deleted after the thaw, so one that stays names a guest or a mount that has yet to be thawed.
import { Collection } from '../../data/documents.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'

/** A freeze whose thaw has not been confirmed. */
export interface Freeze {
  /** The peer that has begun it. */
  peer: number
  /** The cluster time at which it began. */
  since_ms: number
}

/** The freezes by the ID of their volume. */
export const freezes = new Collection<Freeze>('freeze')

/**
 * Returns the peer that must end a freeze: the one that has the volume now, or without one the
 * leader. It is null during a live migration, because the guest may be on either side.
 */
export function thawerOf(
  state: ClusterState,
  volume: VolumeRecord,
  { peer }: Freeze,
): number | null {
  if (volume.is_handing_over) return null
  const holders = volume.attachments.map(one => one.peer)
  return holders.includes(peer) ? peer : (holders[0] ?? state.leader)
}
