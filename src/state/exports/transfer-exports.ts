// The temporary exports of `shoal snapshot diff`, `send` and `receive`
// (docs/internals/formats/backup.md). Their records name the transfer as their owner, which keeps
// them distinct from the operator's exports and lets a restarted peer undo a receive.

import { ShoalError } from '../../common/errors.ts'
import { importLabel } from '../../common/labels.ts'
import {
  isUnfinishedImport,
  refuseIncomplete,
  streamMark,
} from '../../common/unfinished-imports.ts'
import { rejectionError } from '../../data/cluster-port.ts'
import {
  type ClusterState,
  type ExportRecord,
  peerName,
  type VolumeRecord,
} from '../../data/state.ts'
import { exportsOfVolume, volumeWithId } from '../lookups.ts'

/** The advice on how the operator ends the temporary export of a transfer. */
export const transferAdvice =
  'wait for the running send, receive, diff or shrink to end, or interrupt it'

/** Returns how to end the import or the stream that is filling a new volume, if one is. */
export function importAdvice(volume: VolumeRecord): string | undefined {
  if (!isUnfinishedImport(volume)) return undefined
  const cancel = `shoal task cancel import-${volume.labels[importLabel]}`
  return `wait until it is filled, or interrupt the command that fills it; for a URL or an upload: ${cancel}`
}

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
 * @throws ShoalError `busy` while a stream is received into the volume, and until an interrupted one
 *   is undone. Any other transfer counts unless its peer is down, from which only a takeover releases it.
 */
export function refuseIfReceiving(state: ClusterState, volume: Pick<VolumeRecord, 'id'>): void {
  const found = exportsOfVolume(state, volume.id).find(isTransferExport)
  const record = volumeWithId(state, volume.id)
  if (!record) return
  const { name } = record
  if (!found || state.peers.some(peer => peer.id === found.peer && peer.state === 'down')) {
    if (record.labels[importLabel] === streamMark) refuseIncomplete(record)
    return
  }
  refuseIfReserved(state, volume.id, name)
  const holder = peerName(state, found.peer)
  const advice = importAdvice(record)
  // The export of a shrink looks like that of a stream.
  const activity = advice ? 'is receiving its content' : 'is receiving a snapshot or being shrunk'
  throw new ShoalError('busy', `${name} ${activity} on ${holder}`, {
    next: advice ?? 'wait until that command has ended, or interrupt it',
    data: { holder },
  })
}

/**
 * Refuses a volume that a mirror or a restore has reserved. Such a job is no command that the
 * operator could wait for or interrupt. The error is the one that the cluster returns between the
 * job's transfers.
 */
export function refuseIfReserved({ sites }: ClusterState, id: number, name: string): void {
  const reserved = (by: 'mirror' | 'restore', by_name: string) => {
    const message = `volume ${name} is reserved by ${by} ${by_name}`
    return rejectionError({ code: 'reserved', what: 'volume', name, by, by_name, message })
  }
  const mirror = sites.mirrors.find(one => one.volumes.includes(id))
  if (mirror && mirror.state.role !== 'primary') throw reserved('mirror', mirror.name)
  const restore = sites.restores.find(one => one.volume === id && !one.is_done)
  if (restore) throw reserved('restore', restore.source.snapshot)
}
