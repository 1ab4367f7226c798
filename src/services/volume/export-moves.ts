// Plans the move of another peer's exports to this one, as pure functions. `ExportMover` proposes the
// plan as one batch, so that a failover of a thousand volumes is one request and either happens or not.
import { ShoalError } from '../../common/errors.ts'
import type { Command } from '../../data/command.ts'
import {
  attachedOn,
  attachmentOn,
  type ClusterState,
  type ExportRecord,
  isEncrypted,
  type PeerRecord,
  type VolumeRecord,
} from '../../data/state.ts'
import { attachOptions } from '../../state/exports/attach-options.ts'
import { targetOf } from '../../state/exports/iscsi.ts'
import { serviceOf } from '../../state/exports/services.ts'
import { isOnCommonSocket, socketOf } from '../../state/exports/tls-exports.ts'
import { isTransferExport } from '../../state/exports/transfer-exports.ts'
import { workloadOf } from '../../state/exports/workloads.ts'
import { findVolume } from '../../state/lookups.ts'

/** The body of `POST /v1/export-moves`. */
export interface MoveRequest {
  /** The name of the peer that has the exports. */
  from: string
  /**
   * The volumes whose exports move. The default is every volume of that peer that can move, and
   * whose export is not transient.
   */
  volumes?: string[] | undefined
  /** Limits that default to the volumes whose names begin with this, as a scoped token must be. */
  prefix?: string | null
  takeover?: boolean | undefined
  dry_run?: boolean | undefined
}

/** The peer that takes the exports. */
export interface Destination {
  id: number
  /** Returns the path that an export of this kind has there. */
  socketFor: (volume: VolumeRecord, kind: 'nbd' | 'vhost-user') => string
  /** The path of its common socket. An export that was on one stays so, because its client's user has access. */
  commonSocket: string
}

/** What a move would do. */
export interface MovePlan {
  /** The volumes that the destination then exports. */
  volumes: VolumeRecord[]
  /** The volumes that stay on the other peer. */
  skipped: { volume: string; reason: string }[]
  commands: Command[]
}

/**
 * Returns which exports move to `to`, and which stay. A named volume that the destination already
 * exports counts as moved, so a request can be repeated.
 * @throws ShoalError `not_found`; `usage` if the peers are the same; `conflict` if a named volume
 *   cannot move.
 */
export function planMove(state: ClusterState, request: MoveRequest, to: Destination): MovePlan {
  const source = findSource(state, request.from, to)
  const exports = Map.groupBy(state.exports, one => one.volume)
  const named =
    request.volumes && [...new Set(request.volumes)].map(name => findVolume(state, name))
  const plan: MovePlan = { volumes: [], skipped: [], commands: [] }
  const isSelected = ({ name }: VolumeRecord) => name.startsWith(request.prefix ?? '')
  for (const volume of named ?? attachedOn(state, source.id).filter(isSelected)) {
    const records = exports.get(volume.id) ?? []
    const hasMoved = !attachmentOn(volume, source.id) && records.some(one => one.peer === to.id)
    const reason = hasMoved
      ? null
      : (obstacleOf(state, volume, records, source) ??
        destinationObstacleOf(state, volume, records, to) ??
        (named ? null : driverObstacleOf(volume)))
    if (reason && named)
      throw new ShoalError('conflict', `${volume.name} cannot move: ${reason}`, {
        why: 'no volume was moved',
        next: `shoal volume show ${volume.name}`,
      })
    if (reason) {
      plan.skipped.push({ volume: volume.name, reason })
      continue
    }
    plan.volumes.push(volume)
    if (!hasMoved)
      plan.commands.push(
        attachCommand(state, volume, to, request.takeover === true),
        ...records.map(one => exportCommand(volume, one, to)),
      )
  }
  return plan
}

function findSource(state: ClusterState, name: string, to: Destination): PeerRecord {
  const source = state.peers.find(one => one.name === name)
  if (!source)
    throw new ShoalError('not_found', `peer ${name} does not exist`, {
      next: 'list the peers: shoal peer list',
    })
  if (source.id === to.id)
    throw new ShoalError('usage', `the exports of ${name} cannot move to the same peer`, {
      next: 'choose another peer as the destination',
    })
  return source
}

function obstacleOf(
  state: ClusterState,
  volume: VolumeRecord,
  exports: ExportRecord[],
  source: PeerRecord,
): string | null {
  const held = attachmentOn(volume, source.id)
  if (!held) return `${source.name} does not export it`
  if (volume.reader !== null) return 'it is a snapshot, which any peer can export'
  if (workloadOf(state, volume.id)) return 'it belongs to a service, which moves by itself'
  if (serviceOf(state, volume.id)) return 'its share or NVMe export moves by itself'
  if (targetOf(state, volume.id)) return 'it is exported over iSCSI'
  if (volume.is_handing_over) return 'a live migration is moving it'
  if (volume.shared) return 'it is shared'
  if (held.via !== 'export') return 'it has a block device'
  if (exports.length === 0) return `${source.name} does not export it`
  if (exports.some(isTransferExport)) return 'a transfer uses it'
  if (exports.some(one => socketOf(one) === null)) return 'it is exported over TCP'
  return null
}

/**
 * Returns why a driver's export cannot move, or null. No driver would release it on the
 * destination, where it would keep its guest from starting elsewhere.
 */
function driverObstacleOf(volume: VolumeRecord): string | null {
  return volume.attachments[0]!.boot ? 'its export is transient, and follows its guest' : null
}

function destinationObstacleOf(
  state: ClusterState,
  volume: VolumeRecord,
  exports: ExportRecord[],
  to: Destination,
): string | null {
  const peer = state.peers.find(one => one.id === to.id)
  if (isEncrypted(volume) && peer?.witness)
    return `it is encrypted, and the witness ${peer.name} has no key`
  try {
    for (const record of exports) exportCommand(volume, record, to)
    return null
  } catch (thrown) {
    if (thrown instanceof ShoalError) return thrown.message
    throw thrown
  }
}

/**
 * Returns the command that attaches a volume on the destination. Without `takeover`, the leader
 * accepts it only once the holder's lease has ended.
 */
function attachCommand(
  state: ClusterState,
  volume: VolumeRecord,
  to: Destination,
  takeover: boolean,
): Command {
  const { generation, boot } = volume.attachments[0]!
  return {
    type: 'attach',
    volume: volume.id,
    peer: to.id,
    via: 'export',
    read_only: false,
    queues: 0,
    takeover: takeover ? generation : null,
    options: attachOptions(state, { transient: Boolean(boot) }),
  }
}

function exportCommand(volume: VolumeRecord, record: ExportRecord, to: Destination): Command {
  const isVhost = record.endpoint.type === 'vhost_user'
  const kind = isVhost ? 'vhost-user' : 'nbd'
  const path = isOnCommonSocket(record) ? to.commonSocket : to.socketFor(volume, kind)
  const endpoint = { type: isVhost ? 'vhost_user' : 'nbd_unix', path } as const
  return { type: 'create_export', volume: volume.id, peer: to.id, endpoint, owner: record.owner }
}
