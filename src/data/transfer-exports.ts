// The temporary exports of `shoal snapshot diff`, `send` and `receive`
// (docs/internals/formats/backup.md). Their records name the transfer as their owner, which keeps
// them distinct from the operator's exports and lets a restarted peer undo a receive.
import { ShoalError } from '../common/errors.ts'
import { type ClusterState, type ExportRecord, peerName, type VolumeRecord } from './state.ts'

/** How the operator releases a temporary export. */
export const transferAdvice = 'wait for the running send, receive or diff to end, or interrupt it'

/** Returns the ID of the transfer that owns an export, or null if the operator owns it. */
export function transferOf({ owner }: ExportRecord): string | null {
  return owner.type === 'transfer' ? owner.id : null
}

/** Returns whether an export is a temporary one. */
export function isTransferExport({ owner }: ExportRecord): boolean {
  return owner.type === 'transfer'
}

/**
 * Guards an operation that would use the partly written content of a volume.
 * @throws ShoalError `busy` while a stream is received into the volume, unless by a peer that is
 *   down. Taking the volume over is the only way to release it from such a peer.
 */
export function refuseIfReceiving(state: ClusterState, volume: Pick<VolumeRecord, 'id'>): void {
  const found = state.exports.find(one => one.volume === volume.id && isTransferExport(one))
  const name = found && state.volumes.find(one => one.id === volume.id)?.name
  if (!found || !name) return
  if (state.peers.some(peer => peer.id === found.peer && peer.state === 'down')) return
  const holder = peerName(state, found.peer)
  throw new ShoalError('busy', `${name} is receiving a snapshot on ${holder}`, {
    next: 'wait until that command has ended, or interrupt it',
    data: { holder },
  })
}
