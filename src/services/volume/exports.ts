// Implements the `shoal export` operations. An export serves a volume over NBD or vhost-user on a Unix
// socket of this peer. The data process serves it; this service validates requests and explains
// refusals. It also lists and deletes iSCSI exports, which `iscsi/` creates.

import { ShoalError } from '../../common/errors.ts'
import { labelsMax, serialLabel } from '../../common/labels.ts'
import { isSnapshotName } from '../../common/names.ts'
import { isMoveTarget, refuseIncomplete } from '../../common/unfinished-imports.ts'
import { noteChange } from '../../data/change-watch.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { CreatedExport, CreateExportParams, TlsExportParams } from '../../data/protocol.ts'
import { type ClusterState, peerName, type VolumeRecord } from '../../data/state.ts'
import { hasUnsettledRecovery } from '../../state/documents/recovered-access.ts'
import { type AttachSettings, attachOptions } from '../../state/exports/attach-options.ts'
import { retireAddress } from '../../state/exports/awaited-addresses.ts'
import {
  attachedElsewhereError,
  isAttachedElsewhere,
  refuseIfPeerRemoved,
} from '../../state/exports/held-elsewhere.ts'
import {
  canonicalName,
  holdName,
  isReserved,
  nbdClaim,
  reuseName,
  servedBy,
} from '../../state/exports/held-names.ts'
import { targetOf } from '../../state/exports/iscsi.ts'
import { findAttachable, readersOf, withAttachable } from '../../state/exports/readers.ts'
import { exportedRecord, socketOf } from '../../state/exports/tls-exports.ts'
import {
  isTransferExport,
  refuseIfReceiving,
  transferAdvice,
} from '../../state/exports/transfer-exports.ts'
import { refuseUnlessOwner, workloadOf } from '../../state/exports/workloads.ts'
import { isClientView } from '../../state/grants.ts'
import { findSnapshot, volumeWithId } from '../../state/lookups.ts'
import { ExportMover } from './export-mover.ts'
import {
  type ExportKind,
  ExportSockets,
  type ExportsInit,
  lastingExports,
} from './export-sockets.ts'
import { deleteTarget } from './iscsi/targets.ts'
import { nbdUri } from './nbd-uri.ts'
import { releaseName } from './reserved-names.ts'
import { type ExportView, exportView, nvmeExportViews, targetAsExport } from './volume-view.ts'

/** How long a new export waits for the end of a recovery. */
const withdrawalMs = 30_000

/** The optional parameters of `shoal export create`. */
export interface ExportSettings extends AttachSettings {
  /** The protocol; the default is NBD. */
  kind?: ExportKind | undefined
  /** Serve the export over TCP with TLS (`nbd-exports.ts`). */
  tls?: TlsExportParams | undefined
  /** Accept the plain name although it is held for another volume. */
  reuse_name?: boolean | undefined
  /** The local user that may open the socket. */
  user?: string | undefined
}

/** An export. With `name_reserved`, its clients must use the name with the ID. */
export type HeldExport = ExportView & { name_reserved?: boolean }

/** The export service. */
export class Exports {
  readonly sockets: ExportSockets
  readonly mover: ExportMover
  readonly #cluster: ClusterPort
  readonly #init: ExportsInit

  constructor(cluster: ClusterPort, init: ExportsInit) {
    this.#cluster = cluster
    this.#init = init
    this.sockets = new ExportSockets(cluster, init)
    this.mover = new ExportMover(cluster, this.sockets, init)
  }

  async list(): Promise<HeldExport[]> {
    const state = await this.#cluster.state()
    const targets = state.iscsi.targets.map(one => targetAsExport(state, one))
    return [
      ...state.exports.map(one => ({
        ...exportView(state, one),
        ...(one.endpoint.type !== 'vhost_user' && holdOf(state, one.volume)),
      })),
      ...targets,
      ...nvmeExportViews(state),
    ]
  }

  /**
   * Exports a volume or a snapshot on this peer, and returns once it is being served. Idempotent.
   * @throws ShoalError `not_found`; `busy` if another peer holds the volume under a valid lease,
   *   unless `takeover` fences that peer; `conflict` if this peer is being removed, or the export
   *   ends meanwhile; `timeout` if it exists but is not served yet.
   */
  async create(
    volumeName: string,
    takeover = false,
    settings: ExportSettings = {},
  ): Promise<HeldExport> {
    const self = this.#init.selfId()
    refuseIfPeerRemoved(await this.#cluster.state(), self)
    if (hasUnsettledRecovery(await this.#cluster.state())) await this.#untilWithdrawn()
    return withAttachable(this.#cluster, volumeName, self, volume =>
      this.#create(volume, takeover, settings),
    )
  }

  /** Waits until the leader has ended the exports from before a recovery. It would end a new one too. */
  async #untilWithdrawn(): Promise<void> {
    const isOver = async () => !hasUnsettledRecovery(await this.#cluster.state()) || undefined
    if (await this.#cluster.until(withdrawalMs, isOver)) return
    throw new ShoalError(
      'unavailable',
      'the recovery of the cluster is still ending the old exports',
      {
        next: 'check shoal status, and try again',
      },
    )
  }

  async #create(
    volume: VolumeRecord,
    takeover: boolean,
    settings: ExportSettings,
  ): Promise<HeldExport> {
    const state = await this.#cluster.state()
    const self = this.#init.selfId()
    const volumeName = volume.name
    refuseIfReceiving(state, volume)
    if (!(settings.transient && isMoveTarget(volume))) refuseIncomplete(volume)
    refuseUnlessOwner(state, volume.id, self, settings)
    const isVhost = settings.kind === 'vhost-user'
    const socket = settings.tls
      ? this.#init.socketPath
      : this.sockets.pathFor(state, volume, settings.kind)
    const isShared = socket !== this.#init.socketPath && !workloadOf(state, volume.id)
    if (isShared) await this.sockets.chooseUsers([volume], settings.user)
    else if (settings.user !== undefined) throw noOwnSocketError(volumeName)
    let created: CreatedExport
    try {
      created = await this.#request({
        volume: volumeName,
        kind: isVhost ? 'vhost_user' : 'nbd',
        socket,
        ...(settings.tls && { tls: settings.tls }),
        takeover,
        options: attachOptions(state, settings),
      })
    } catch (thrown) {
      const here = lastingExports(state, volume.id).find(
        one => one.peer === self && socketOf(one) === (settings.tls ? null : socket),
      )
      // An existing export is still served while there is no quorum.
      if (here && isUnavailable(thrown)) return exportView(state, here)
      throw thrown
    }
    this.#cluster.invalidate()
    await this.#undoIfRenamed(volume, created)
    if (settings.reuse_name) await reuseName(this.#cluster, nbdClaim(volume))
    if (!created.is_served) await this.sockets.untilServed([volume])
    if (isShared) await this.sockets.share(socket, volume.id)

    const identity = { id: created.export_id, volume: volumeName, peer: peerName(state, self) }
    if (isVhost) await this.#keepSerial(state, volume)
    if (isVhost) return { ...identity, kind: 'vhost-user', uri: socket }
    return {
      ...identity,
      kind: 'nbd',
      uri: nbdUri(canonicalName(servedBy(volume)), created.socket),
      ...holdOf(await this.#cluster.state(), volume.id),
    }
  }

  /**
   * Stores a volume's serial number in a label, so that it survives a restore. The default serial
   * number contains the volume's ID, which a restore changes.
   */
  async #keepSerial(state: ClusterState, { id }: VolumeRecord): Promise<void> {
    const lacksSerial = (now: ClusterState) => {
      // A reader is no volume, and has no labels.
      const labels = volumeWithId(now, id)?.labels
      return labels && !(serialLabel in labels) && Object.keys(labels).length < labelsMax
    }
    if (isClientView(state) || !lacksSerial(state)) return
    const changes = { [serialLabel]: `shoal-${id}` }
    await this.#cluster.change(now =>
      lacksSerial(now) ? { type: 'set_labels', volume: id, snapshot: null, changes } : [],
    )
  }

  /**
   * The data process commits an export outside of any transaction. A rename can precede that commit, and
   * the socket and the URI would then have a name that the volume no longer has.
   */
  async #undoIfRenamed(volume: VolumeRecord, { export_id }: CreatedExport): Promise<void> {
    if (volume.reader !== null || volume.attachments.length > 0) return
    if (volumeWithId(await this.#cluster.state(), volume.id)?.name === volume.name) return
    await this.#cluster.data.request('export.delete', { export_id, force: false })
    this.#cluster.invalidate()
    throw new ShoalError('not_found', `volume ${volume.name} has just been renamed`, {
      next: 'list the volumes: shoal volume list',
    })
  }

  async #request(request: CreateExportParams) {
    const { volume } = request
    try {
      const { exports } = await this.#cluster.state()
      const created = await this.#cluster.data.request('export.create', request)
      if (!exports.some(one => one.id === created.export_id)) noteChange()
      return created
    } catch (thrown) {
      if (!(thrown instanceof ShoalError)) throw thrown
      // The data process names neither the volume nor its holder.
      if (!isAttachedElsewhere(thrown) && thrown.data?.fault !== 'recycled') throw thrown
      this.#cluster.invalidate()
      const state = await this.#cluster.state()
      const record = findAttachable(state, volume, this.#init.selfId())
      throw attachedElsewhereError(state, record, `shoal export create ${volume}`) ?? thrown
    }
  }

  /**
   * Deletes an NBD export of this peer, or an iSCSI export. With `force`, its name is held.
   * @throws ShoalError `not_found`; `conflict` if another peer serves it; `busy` if it belongs to a
   *   transfer, which could then not be undone.
   */
  async delete(id: number, force: boolean): Promise<void> {
    const state = await this.#cluster.state()
    const target = state.iscsi.targets.find(one => one.id === id)
    if (target) return deleteTarget(this.#cluster, target, force)
    const found = state.exports.find(one => one.id === id)
    if (!found) {
      throw new ShoalError('not_found', `export ${id} does not exist`, {
        next: 'list the exports: shoal export list',
      })
    }
    if (isTransferExport(found))
      throw new ShoalError('busy', `export ${id} belongs to a transfer`, { next: transferAdvice })
    const workload = workloadOf(state, found.volume)?.settings.protocol
    if (workload?.kind === 'nbd') {
      throw new ShoalError('busy', `export ${id} belongs to the service ${workload.name}`, {
        next: `shoal service delete ${workload.name}`,
      })
    }
    if (found.peer !== this.#init.selfId()) {
      const holder = peerName(state, found.peer)
      throw new ShoalError('conflict', `export ${id} is served by ${holder}`, {
        next: `on ${holder}: shoal export delete ${exportView(state, found).volume}`,
        data: { holder },
      })
    }
    const exported = exportedRecord(state, found)
    if (force && exported) await holdName(this.#cluster, nbdClaim(exported))
    await this.#cluster.data.request('export.delete', { export_id: id, force })
    this.#cluster.invalidate()
    if (!force && found.endpoint.type === 'nbd_tls')
      await retireAddress(found.volume, found.endpoint.address, this.#cluster)
  }

  /** Lets other volumes use a reserved name. @throws ShoalError `not_found`. */
  releaseName(name: string): Promise<void> {
    return releaseName(name, this.#cluster)
  }

  /** Ends an export of this peer for its workload, whose clients are expected to return. */
  async end(id: number): Promise<void> {
    await this.#cluster.data.request('export.delete', { export_id: id, force: true })
    this.#cluster.invalidate()
  }

  /**
   * Deletes this peer's export of a volume, and returns it. Of several, one for vhost-user is the last,
   * because its virtual machine would lose the disk permanently.
   * @throws ShoalError `not_found` if the volume is unknown or not exported; otherwise as `delete`.
   */
  async deleteOfVolume(name: string, force: boolean): Promise<ExportView> {
    const state = await this.#cluster.state()
    if (isSnapshotName(name) && !isSnapshotExported(state, name)) throw notExportedError(name)
    const { id } = findAttachable(state, name, this.#init.selfId())
    const target = targetOf(state, id)
    if (target) {
      await deleteTarget(this.#cluster, target, force)
      return targetAsExport(state, target)
    }
    const all = lastingExports(state, id)
    const own = all.filter(one => one.peer === this.#init.selfId())
    const found = own.find(one => one.endpoint.type !== 'vhost_user') ?? own[0] ?? all[0]
    if (!found) throw notExportedError(name)
    await this.delete(found.id, force)
    return exportView(state, found)
  }
}

function noOwnSocketError(name: string): ShoalError {
  return new ShoalError('conflict', `the export of ${name} has no socket that a user can get`, {
    next: `if it is on the common socket, delete it first: shoal export delete ${name}`,
  })
}

function notExportedError(name: string): ShoalError {
  const kind = isSnapshotName(name) ? 'snapshot' : 'volume'
  return new ShoalError('not_found', `${kind} ${name} is not exported`, {
    next: 'list the exports: shoal export list',
  })
}

/** Returns whether any peer exports the snapshot `VOLUME@SNAPSHOT`. */
function isSnapshotExported(state: ClusterState, name: string): boolean {
  const readers = readersOf(state, findSnapshot(state, name).snapshot)
  return readers.some(({ id }) => targetOf(state, id) || lastingExports(state, id).length > 0)
}

function isUnavailable(thrown: unknown): boolean {
  return thrown instanceof ShoalError && ['unavailable', 'timeout'].includes(thrown.code)
}

function holdOf(state: ClusterState, id: number): { name_reserved?: boolean } {
  const volume = state.held_names.length > 0 && volumeWithId(state, id)
  return volume && isReserved(state, nbdClaim(volume)) ? { name_reserved: true } : {}
}
