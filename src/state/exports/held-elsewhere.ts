// Errors for operations that conflict with a volume's attachment. Unless a volume is shared, only
// one peer at a time may attach or export it; these functions name that peer and tell the operator
// how to release the volume.

import { ShoalError } from '../../common/errors.ts'
import { attachmentOn, type ClusterState, peerName, type VolumeRecord } from '../../data/state.ts'
import { isClientView } from '../grants.ts'
import { exportsOfVolume } from '../lookups.ts'
import { snapshotWith, volumeById } from '../sites.ts'
import { targetOf } from './iscsi.ts'
import { serviceCommand, serviceOf, serviceTitle } from './services.ts'
import { importAdvice, isTransferExport, transferAdvice } from './transfer-exports.ts'
import { workloadOf } from './workloads.ts'

/**
 * Whether the cluster rejected a command because another peer, whose lease may be valid, holds the
 * volume.
 */
export function isAttachedElsewhere(thrown: unknown): boolean {
  return thrown instanceof ShoalError && thrown.data?.code === 'attached'
}

/**
 * Builds the `busy` error for a volume that another peer holds, or returns null if it is not
 * attached.
 *
 * @param command The rejected CLI command, which the error suggests repeating with `--takeover`.
 */
export function attachedElsewhereError(
  state: ClusterState,
  volume: VolumeRecord,
  command: string,
): ShoalError | null {
  const held = findHolder(state, volume)
  if (!held) return null
  const { holder, how, release } = held
  return new ShoalError('busy', `${volume.name} is ${how} on ${holder}`, {
    why:
      `only one peer at a time can use a volume without --shared, and the lease of ${holder} is ` +
      `valid; if ${holder} is unreachable, ${command} --takeover fences it (its clients get I/O errors); ` +
      'after its lease has expired, the flag is not needed',
    next: `on ${holder}: ${release}`,
    data: { holder, generation: volume.attachments[0]!.generation },
  })
}

/**
 * Guards an operation that requires a detached volume.
 *
 * @throws ShoalError `busy` if any peer has attached or exported the volume.
 */
export function refuseIfAttached(state: ClusterState, volume: VolumeRecord): void {
  const held = findHolder(state, volume)
  const service = serviceOf(state, volume.id)
  // The volumes of a workload are detached for a moment while it moves.
  if (service && (held || workloadOf(state, volume.id)?.settings.is_enabled)) {
    throw new ShoalError('busy', `${volume.name} belongs to the ${serviceTitle(state, service)}`, {
      next: `disconnect its clients, then: ${serviceCommand(state, service, 'delete')}; or, to keep the settings: ${serviceCommand(state, service, 'set')} --disable`,
    })
  }
  if (!held) return
  if (targetOf(state, volume.id)) {
    throw new ShoalError('busy', `${volume.name} is exported over iSCSI`, {
      next: `log its hosts out, then: shoal export delete ${volume.name}; or, to keep the settings: shoal export set ${volume.name} --disable`,
    })
  }
  const peers = volume.attachments.map(one => peerName(state, one.peer))
  throw new ShoalError('busy', `${volume.name} is ${held.how} on ${held.holder}`, {
    ...(peers.length > 1 && { why: `all its users must release it: ${peers.join(', ')}` }),
    next: formatAdvice(volume, held),
    data: { holder: held.holder },
  })
}

/**
 * Returns the operator's next step to release an attached volume. A holder that is down cannot
 * release it, so another peer has to take the volume over or fence the holder.
 *
 * @param peer Selects one attachment of a shared volume; by default the oldest.
 */
export function releaseAdvice(state: ClusterState, volume: VolumeRecord, peer?: number): string {
  const held = findHolder(state, volume, peer)!
  const service = serviceOf(state, volume.id)
  if (service) return `${serviceCommand(state, service, 'set')} --remove-peer ${held.holder}`
  if (!targetOf(state, volume.id)) return formatAdvice(volume, held)
  return `shoal export set ${volume.name} --remove-peer ${held.holder}`
}

function formatAdvice(volume: VolumeRecord, { holder, isDown, release }: Holder): string {
  if (!isDown) return `on ${holder}: ${release}`
  if (volume.shared) return `${holder} is down: shoal volume fence ${volume.name} --peer ${holder}`
  if (volume.reader !== null)
    return `${holder} is down; wait for it, or end the attachment and delete the snapshot: shoal snapshot delete ${volume.name} --force`
  return (
    `${holder} is down: take the volume over with shoal export create ${volume.name}, ` +
    `then release it: shoal export delete ${volume.name}`
  )
}

interface Holder {
  holder: string
  isDown: boolean
  how: 'exported' | 'attached'
  /** The CLI command that releases the volume when run on the holder. */
  release: string
}

function findHolder(state: ClusterState, volume: VolumeRecord, peer?: number): Holder | null {
  const { id, name } = volume
  const attachment = peer === undefined ? volume.attachments[0] : attachmentOn(volume, peer)
  if (!attachment) return null
  const holder = peerName(state, attachment.peer)
  const isDown = state.peers.some(one => one.id === attachment.peer && one.state === 'down')
  const exports = exportsOfVolume(state, id).filter(one => one.peer === attachment.peer)
  const isTransfer = exports.length > 0 && exports.every(isTransferExport)
  const release = isTransfer ? endTransferAdvice(state, volume) : `shoal export delete ${name}`
  // A restricted client does not know the exports of other peers.
  return attachment.via === 'export' && (exports.length > 0 || isClientView(state))
    ? { holder, isDown, how: 'exported', release }
    : { holder, isDown, how: 'attached', release: `shoal detach ${name}` }
}

/** Returns how to end the transfer that holds a volume. It may belong to a restore, an import or a backup. */
function endTransferAdvice(state: ClusterState, held: VolumeRecord): string {
  const { id, name, parent, reader } = held
  if (state.sites.restores.some(one => one.volume === id && !one.is_done) && !held.fill)
    return `wait for the restore, or abandon it: shoal backup cancel ${name}`
  if (reader === null || !parent) return importAdvice(held) ?? transferAdvice
  for (const { volume, current } of state.sites.backups) {
    if (volume !== parent.volume || !current) continue
    const origin = volumeById(state, volume)
    if (snapshotWith(origin, current.identity)?.id === parent.snapshot)
      return `wait for the running backup, or abandon it: shoal backup cancel ${origin.name}`
  }
  return transferAdvice
}

/**
 * Prevents a peer that is being removed from attaching a volume, which would block its removal.
 *
 * @throws ShoalError `conflict` if the peer `self` is `out`.
 */
export function refuseIfPeerRemoved(state: ClusterState, self: number | null): void {
  const own = state.peers.find(peer => peer.id === self)
  if (own?.state !== 'out') return
  throw new ShoalError('conflict', `${own.name} is being removed from the cluster`, {
    next: 'use the volume on another peer',
  })
}
