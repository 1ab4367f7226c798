// The temporary exports of `shoal snapshot diff`, `send` and `receive`
// (docs/internals/formats/backup.md). Their records carry a mark after the socket path. The mark
// keeps them distinct from the operator's exports, and lets a restarted peer undo a receive.
import { ShoalError } from '../common/errors.ts'
import { type ClusterState, type ExportRecord, peerName, type VolumeRecord } from './state.ts'

/** The purpose of a temporary export. */
export interface TransferMark {
  /** The ID of the transfer that owns the export. */
  transfer: string
  /** Set once a receive may write to the exported volume. */
  undo?: Undo
}

/** How to undo a receive. */
export interface Undo {
  /** The ID of the snapshot to roll back to; null if the receive created the volume. */
  base: number | null
  /** The name of the end snapshot. Once it exists, the receive is complete. */
  to: string
}

/** How the operator releases a temporary export. */
export const transferAdvice = 'wait for the running send, receive or diff to end, or interrupt it'

const markPattern = /^(.*)\?transfer=([0-9a-f]+)(?:&base=(\d*)&to=([^&]+))?$/

/** Returns the `path` of the record of a temporary export on `socket`. */
export function markedPath(socket: string, { transfer, undo }: TransferMark): string {
  return `${socket}?transfer=${transfer}${undo ? `&base=${undo.base ?? ''}&to=${undo.to}` : ''}`
}

/** Returns the socket of any export, and its mark if it is temporary. */
export function parseExport({ path }: ExportRecord): { socket: string; mark: TransferMark | null } {
  const [, socket = path, transfer, base, to] = markPattern.exec(path) ?? []
  if (transfer === undefined) return { socket, mark: null }
  const undo = to === undefined ? {} : { undo: { base: base ? Number(base) : null, to } }
  return { socket, mark: { transfer, ...undo } }
}

/**
 * Guards an operation that would use the partly written content of a volume.
 * @throws ShoalError `busy` while a stream is received into the volume, unless by a peer that is
 *   down. Taking the volume over is the only way to release it from such a peer.
 */
export function refuseIfReceiving(state: ClusterState, volume: Pick<VolumeRecord, 'id'>): void {
  const found = state.exports.find(one => one.volume === volume.id && parseExport(one).mark)
  const name = found && state.volumes.find(one => one.id === volume.id)?.name
  if (!found || !name) return
  if (state.peers.some(peer => peer.id === found.peer && peer.state === 'down')) return
  const holder = peerName(state, found.peer)
  throw new ShoalError('busy', `${name} is receiving a snapshot on ${holder}`, {
    next: 'wait until that command has ended, or interrupt it',
    data: { holder },
  })
}
