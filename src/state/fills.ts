// Lookups for the restores whose volumes serve clients meanwhile (docs/internals/backups.md), as pure
// functions of the cluster state. The volume of such a restore has a `fill`.

import { isExcluded } from '../data/presence.ts'
import {
  type ClusterState,
  type FillRecord,
  headPeer,
  isAttached,
  type RestoreJobRecord,
  type VolumeRecord,
} from '../data/state.ts'
import { hasLapsed } from './documents/runner-leases.ts'
import { targetOf } from './exports/iscsi.ts'
import { serviceOf } from './exports/services.ts'
import { isRestricted } from './grants.ts'
import { volumeWithId } from './lookups.ts'
import { restoreJobId, runnerOf, volumeById } from './sites.ts'

/** Returns what the volume of a restore lacks, unless the restore keeps it from its clients. */
export function fillOf(state: ClusterState, job: RestoreJobRecord): FillRecord | undefined {
  return volumeWithId(state, job.volume)?.fill ?? undefined
}

/** Returns whether an undo of a restore would take its volume from a client. The cluster refuses that too. */
export function hasClients(state: ClusterState, job: RestoreJobRecord): boolean {
  const fill = fillOf(state, job)
  if (!fill) return false
  const [target, service] = [targetOf(state, job.volume), serviceOf(state, job.volume)]
  // A rollback only needs the exports to be disabled.
  const isOffered = job.in_place
    ? target?.is_enabled || service?.settings.is_enabled
    : target || service
  return fill.is_used || Boolean(isOffered)
}

/** Returns whether a client may be waiting for the restore of a volume. None on a peer that is down does. */
export function isAwaited(state: ClusterState, { attachments, fill }: VolumeRecord): boolean {
  const isDown = (id: number) => state.peers.some(one => one.id === id && one.state === 'down')
  return attachments.some(({ peer }) => !isDown(peer) || Boolean(fill?.wanted.length))
}

/** Returns whether a recovery of the cluster may have forgotten ranges that clients have written. */
export function isInDoubt(state: ClusterState, fill: FillRecord): boolean {
  return fill.is_used && fill.incarnation !== state.incarnation
}

/** Returns the peer through whose head a restore writes, if there is one. */
export function fillHeadPeer(state: ClusterState, volume: VolumeRecord): number | null {
  const [expected, owner] = [headPeer(volume), volume.head.owner?.peer ?? null]
  if (isRestricted(state, expected)) return owner
  return volume.shared && isAttached(volume) ? (owner ?? expected) : expected
}

/**
 * Returns the peer that runs a restore: that of the head if it can, so that the data takes no detour.
 * Without clients, the head follows the restore instead.
 */
export function fillRunner(state: ClusterState, job: RestoreJobRecord): number | null {
  const volume = volumeById(state, job.volume)
  const id = isAttached(volume) ? fillHeadPeer(state, volume) : volume.fill?.writer?.peer
  const peer = state.peers.find(one => one.id === id && !one.witness && one.state === 'in')
  const isAble = peer && state.voters.includes(peer.id) && !hasLapsed(state, peer.id)
  return isAble && !isExcluded(state, peer.id) ? peer.id : runnerOf(state, restoreJobId(job))
}
