// Implements `shoal volume set --shared` and `shoal volume fence`
// (docs/internals/shared-volumes.md). The volume service calls these functions.

import { formatDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { attachmentOn, type ClusterState, peerName, type VolumeRecord } from '../../data/state.ts'
import { refuseIfReceiving } from '../../state/exports/transfer-exports.ts'
import { findVolume, type VolumeInState, volumeWithId } from '../../state/lookups.ts'
import { findPeer } from '../cluster/membership/peers.ts'

/** Parameters of `shoal volume fence`. */
export interface FenceRequest {
  peer: string
  /** Succeed if the peer has no attachment, for example because it was fenced automatically. */
  if_attached: boolean
  timeout_ms: number
  /** The peer on whose behalf the fence is requested. It must not have been fenced itself. */
  by?: string
}

/**
 * Checks that several attachments at once can be allowed or forbidden.
 * @throws ShoalError `busy` if they are to be forbidden while there are several.
 */
export function checkSharing(state: ClusterState, volume: VolumeRecord, shared: boolean): void {
  const { name } = volume
  refuseIfReceiving(state, volume)
  if (!shared && volume.attachments.length > 1) {
    throw new ShoalError('busy', `${name} is in use on ${attachedPeers(state, volume)}`, {
      why: 'a volume that is not shared can be used on one peer only',
      next: `on all but one of them: shoal detach ${name}, or shoal export delete ${name}`,
    })
  }
}

/**
 * Ends the attachment of one peer by force, and resolves once none of its writes can land any more.
 * A fence that has already begun is awaited.
 * @throws ShoalError `conflict` if the peer has no attachment, or the requesting peer has been fenced;
 *   `timeout` if writes may still land.
 */
export async function fence(
  cluster: ClusterPort,
  name: string,
  request: FenceRequest,
): Promise<VolumeInState> {
  const first = await cluster.state()
  const found = findVolume(first, name)
  const { id } = found
  const peer = findPeer(first, request.peer)
  const by = request.by === undefined ? undefined : findPeer(first, request.by)
  const wasAttached = await endAttachment(cluster, id, peer.id, by?.id)
  const volume = (await cluster.state()).volumes.find(one => one.id === id)
  const begun = volume ? [...volume.fencing, ...(volume.shared ? volume.fenced : [])] : []
  if (!wasAttached && !request.if_attached && !begun.some(one => one.peer === peer.id)) {
    const others = volume && attachedPeers(first, volume)
    throw new ShoalError('conflict', `${name} is neither attached nor exported on ${peer.name}`, {
      why: others ? `it is in use on ${others}` : 'it is not in use on any peer',
      next: `check the name of the peer: shoal volume show ${name}`,
    })
  }
  await awaitFences(cluster, peer, request.timeout_ms, id)
  const state = await cluster.state()
  const fenced = volumeWithId(state, id)
  return fenced ? { state, volume: fenced } : { state: first, volume: found }
}

/**
 * Resolves once a head has confirmed each fence of `peer`, on the volume `only` or on all volumes.
 * @throws ShoalError `timeout` if its writes may still land.
 */
export async function awaitFences(
  cluster: ClusterPort,
  peer: { id: number; name: string },
  timeoutMs: number,
  only?: number,
): Promise<void> {
  let names = ''
  const isComplete = async () => {
    const fencing = (await cluster.state()).volumes.filter(
      one => (only ?? one.id) === one.id && one.fencing.some(begun => begun.peer === peer.id),
    )
    names = fencing.map(one => one.name).join(', ')
    return fencing.length === 0 || undefined
  }
  if (await cluster.until(timeoutMs, isComplete)) return
  const limit = formatDuration(timeoutMs)
  throw new ShoalError('timeout', `writes of ${peer.name} to ${names} may still take effect`, {
    why: `its attachment has ended, but no head confirmed within ${limit} that its writes have too`,
    next: 'check that the volume can serve I/O, then repeat the command: shoal status',
  })
}

/**
 * Ends the attachment of a volume on `peer`, and returns whether there was one. The peer `by` is checked in
 * the same transaction, so of two peers that fence each other only one succeeds.
 */
async function endAttachment(
  cluster: ClusterPort,
  volume: number,
  peer: number,
  by: number | undefined,
): Promise<boolean> {
  const applied = await cluster.change(state => {
    const record = volumeWithId(state, volume)
    if (record && by !== undefined && by !== peer) refuseIfFenced(state, record, by)
    const generation = record && attachmentOn(record, peer)?.generation
    if (generation === undefined) return []
    return { type: 'fence_attachment', volume, generation, reason: 'ordered', head_epoch: null }
  })
  return applied !== null
}

function refuseIfFenced(state: ClusterState, volume: VolumeRecord, peer: number): void {
  const isListed = [...volume.fencing, ...volume.fenced].some(one => one.peer === peer)
  if (!isListed || attachmentOn(volume, peer)) return
  const name = peerName(state, peer)
  throw new ShoalError('conflict', `${name} has itself been fenced from ${volume.name}`, {
    why: 'a peer that has been fenced may not fence another, or none would be left',
    next: `restart ${name}, or unmount the volume there and run: shoal detach ${volume.name}`,
  })
}

function attachedPeers(state: ClusterState, volume: VolumeRecord): string {
  return volume.attachments.map(one => peerName(state, one.peer)).join(', ')
}
