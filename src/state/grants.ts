// Lookups of restricted clients and their grants (docs/internals/restricted-clients.md). The data
// processes of the members enforce the grants; nothing on the client is relied upon.
import { ShoalError } from '../common/errors.ts'
import type { ClusterState, PeerRecord } from '../data/state.ts'

/** Whether the peer is not a restricted client. */
export function isTrusted(peer: PeerRecord): boolean {
  return !peer.grants
}

/** Whether the peer with this ID is a restricted client. */
export function isRestricted(state: ClusterState, id: number | null): boolean {
  return state.peers.some(peer => peer.id === id && !isTrusted(peer))
}

/** Returns the peer. @throws ShoalError `refused` if it is a restricted client, which cannot `act`. */
export function requireTrusted(peer: PeerRecord, act: string): PeerRecord {
  if (isTrusted(peer)) return peer
  throw new ShoalError('refused', `${peer.name} is a restricted client, and cannot ${act}`, {
    next: 'choose another peer: shoal peer list',
  })
}

/** Whether `state` is the view of a restricted client, or has no disks either. */
export function isClientView(state: ClusterState): boolean {
  return state.disks.length === 0 && !state.peers.every(isTrusted)
}
