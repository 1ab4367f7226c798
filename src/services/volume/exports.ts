// Implements the `shoal export` operations. An export serves a volume over NBD or vhost-user on a Unix
// socket of this peer. The data process serves it; this service validates requests and explains
// refusals. It also lists and deletes iSCSI exports, which `iscsi/` creates.

import { existsSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { poll } from '../../common/clock.ts'
import { coalesce } from '../../common/coalesce.ts'
import { ShoalError } from '../../common/errors.ts'
import { labelsMax, serialLabel } from '../../common/labels.ts'
import type { MachineFinding } from '../../common/machine-finding.ts'
import { isSnapshotName } from '../../common/names.ts'
import { isMoveTarget, refuseIncomplete } from '../../common/unfinished-imports.ts'
import { noteChange } from '../../data/change-watch.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import type { CreatedExport, CreateExportParams, TlsExportParams } from '../../data/protocol.ts'
import {
  type ClusterState,
  type ExportRecord,
  peerName,
  type VolumeRecord,
} from '../../data/state.ts'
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
import { exportedRecord, isOnCommonSocket, socketOf } from '../../state/exports/tls-exports.ts'
import {
  isTransferExport,
  refuseIfReceiving,
  transferAdvice,
} from '../../state/exports/transfer-exports.ts'
import { refuseUnlessOwner, workloadOf, workloadsOf } from '../../state/exports/workloads.ts'
import { isClientView } from '../../state/grants.ts'
import { findSnapshot, volumeWithId } from '../../state/lookups.ts'
import { type MovePlan, type MoveRequest, planMove } from './export-moves.ts'
import { deleteTarget } from './iscsi/targets.ts'
import { nbdUri } from './nbd-uri.ts'
import { releaseName } from './reserved-names.ts'
import type { SocketUsers } from './socket-users.ts'
import { type ExportView, exportView, nvmeExportViews, targetAsExport } from './volume-view.ts'

const serveTimeoutMs = 30_000
/** How long the socket of an export that is served may take to open. */
const listenTimeoutMs = 5_000
const listenPollMs = 20
/** The size of `sun_path`, without its terminating zero (unix(7)). */
const socketPathBytesMax = 107

/** The optional parameters of `shoal export create`. */
export interface ExportSettings extends AttachSettings {
  /** The protocol; the default is NBD. */
  kind?: 'nbd' | 'vhost-user' | undefined
  /** Serve the export over TCP with TLS (`nbd-exports.ts`). */
  tls?: TlsExportParams | undefined
  /** Accept the plain name although it is held for another volume. */
  reuse_name?: boolean | undefined
  /** The local user that may open the socket. */
  user?: string | undefined
}

/** An export. With `name_reserved`, its clients must use the name with the ID. */
export type HeldExport = ExportView & { name_reserved?: boolean }

/** Dependencies of `Exports`. */
export interface ExportsInit {
  /** Path of the common socket, which serves transfers and the exports of earlier releases. */
  socketPath: string
  /** The directory of the sockets that serve one export each. */
  socketDir: string
  /** The directory of the sockets of vhost-user exports. */
  vhostDir: string
  users: SocketUsers
  /** Returns the ID of the local peer, or null while it belongs to no cluster. */
  selfId: () => number | null
}

/** The export service. */
export class Exports {
  readonly #cluster: ClusterPort
  readonly #init: ExportsInit
  /**
   * Lists the exports that the data process serves. Concurrent callers share one request, because
   * the list grows with every export, and a failover creates many at once.
   */
  readonly #listServed = coalesce(() => this.#cluster.data.request('device.list', {}))

  constructor(cluster: ClusterPort, init: ExportsInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /** Returns the problems of this peer's sockets, as of the last `shareSockets`. */
  findings(): MachineFinding[] {
    return this.#init.users.findings()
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
    return withAttachable(this.#cluster, volumeName, self, volume =>
      this.#create(volume, takeover, settings),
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
    const socket = settings.tls ? this.#init.socketPath : this.#socketFor(state, volume, settings)
    const isShared = socket !== this.#init.socketPath && !workloadOf(state, volume.id)
    if (isShared) await this.#init.users.choose([volume.id], this.#exported(state), settings.user)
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
    if (!created.is_served) await this.#untilServed([volume])
    if (isShared) await this.#share(socket, volume.id)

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
   * Moves another peer's exports on Unix sockets to this peer, all or none, and returns once they are served.
   * A dry run returns them as they are now.
   * @throws ShoalError `busy` while that peer has a lease, unless `takeover` fences it; and as
   *   `planMove` and `create`.
   */
  async move(
    request: MoveRequest,
  ): Promise<{ exports: ExportView[]; skipped: MovePlan['skipped'] }> {
    const { volumes, skipped, commands } = this.#planMove(await this.#cluster.state(), request)
    const ids = new Set(volumes.map(one => one.id))
    if (!request.dry_run) {
      await this.#chooseUsers(volumes)
      await this.#cluster.change(commands).catch(thrown => {
        if (!isAttachedElsewhere(thrown)) throw thrown
        throw new ShoalError(
          'busy',
          `${request.from} still holds its volumes, or another peer has just taken one`,
          {
            why: 'no volume was moved',
            next: `if ${request.from} has just failed, retry in a few seconds; to disconnect its clients, add --takeover`,
          },
        )
      })
      await this.#untilServed(volumes)
      await this.#untilListening(ids)
      await this.shareSockets()
    }
    const state = await this.#cluster.state()
    return {
      exports: state.exports.filter(one => ids.has(one.volume)).map(one => exportView(state, one)),
      skipped,
    }
  }

  /** Waits for the sockets of this peer's exports of these volumes. @throws ShoalError `io`. */
  async #untilListening(volumes: ReadonlySet<number>): Promise<void> {
    const { exports } = await this.#cluster.state()
    const own = exports.filter(one => volumes.has(one.volume) && this.#hasOwnSocket(one))
    const missing = () => own.map(one => socketOf(one)!).filter(path => !isSocket(path))
    await poll(listenTimeoutMs, listenPollMs, () => missing().length === 0 || undefined)
    const [path, ...others] = missing()
    if (path === undefined) return
    const more = others.length > 0 ? `, and ${others.length} more` : ''
    throw new ShoalError(
      'io',
      `the exports have moved, but the socket ${path} is not open${more}`,
      {
        next: 'see the cause in log/data.log in the peer directory',
      },
    )
  }

  /**
   * Runs `work`, which changes the peer `from`, and takes the exports of its `volumes` over in the
   * same commit. Throws like `move`.
   */
  async moveWith<T>(
    from: string,
    volumes: string[] | undefined,
    work: () => Promise<T>,
  ): Promise<T> {
    if (volumes === undefined) return work()
    const request = { from, volumes, takeover: true }
    const plan = (state: ClusterState) => this.#planMove(state, request)
    const writes = (state: ClusterState): Command => ({
      type: 'batch',
      commands: plan(state).commands,
    })
    await this.#chooseUsers(plan(await this.#cluster.state()).volumes)
    const result = await this.#cluster.provided(plan, work, { writes })
    // This waits until the exports are served, and moves them if `work` had nothing to commit.
    await this.move(request)
    return result
  }

  #planMove(state: ClusterState, request: MoveRequest): MovePlan {
    const id = this.#init.selfId()!
    refuseIfPeerRemoved(state, id)
    const own = { ...state, exports: state.exports.filter(one => one.peer === id) }
    return planMove(state, request, {
      id,
      socketFor: (volume, kind) => this.#socketFor(own, volume, { kind }),
      commonSocket: this.#init.socketPath,
    })
  }

  /**
   * Stores a volume's serial number in a label, so that it survives a restore. The default serial
   * number contains the volume's ID, which a restore changes.
   */
  async #keepSerial(state: ClusterState, { id, labels, reader }: VolumeRecord): Promise<void> {
    const mayLabel =
      reader === null && !isClientView(state) && Object.keys(labels).length < labelsMax
    if (!mayLabel || serialLabel in labels) return
    const changes = { [serialLabel]: `shoal-${id}` }
    await this.#cluster.change({ type: 'set_labels', volume: id, snapshot: null, changes })
  }

  /**
   * Waits until the data process serves the exports of these volumes. An export first waits for the
   * volume's previous head to stop, for example that of a flatten.
   */
  async #untilServed(volumes: VolumeRecord[]): Promise<void> {
    let waiting = volumes
    const isServed = await this.#cluster.until(serveTimeoutMs, async () => {
      const served = new Set(
        (await this.#listServed()).filter(one => one.exported).map(one => one.volume_id),
      )
      waiting = waiting.filter(one => !served.has(one.id))
      if (waiting.length === 0) return true
      const own = (await this.#cluster.state()).exports.filter(
        one => one.peer === this.#init.selfId(),
      )
      const exported = new Set(own.map(one => one.volume))
      const name = waiting.find(one => !exported.has(one.id))?.name
      if (name === undefined) return undefined
      throw new ShoalError('conflict', `the export of ${name} ended before it was served`, {
        why: 'it was deleted, or another peer took the volume over',
        next: `shoal volume show ${name}`,
      })
    })
    if (isServed) return
    const { name } = waiting[0]!
    throw new ShoalError('timeout', `the export of ${name} exists, but is not served yet`, {
      why: 'the previous head of the volume on this peer has not stopped',
      next: `check shoal status, then wait for it again: shoal export create ${name}`,
    })
  }

  #socketFor(state: ClusterState, volume: VolumeRecord, settings: ExportSettings): string {
    if (settings.kind === 'vhost-user') return this.#vhostSocket(state, volume)
    return this.#nbdSocket(state, volume)
  }

  /**
   * Returns the path of a volume's vhost-user socket. The protocol has no export name, so the path
   * has the ID (docs/internals/clients.md). A rename keeps the path.
   */
  #vhostSocket(state: ClusterState, volume: VolumeRecord): string {
    const existing = lastingExports(state, volume.id).find(
      one => one.peer === this.#init.selfId() && one.endpoint.type === 'vhost_user',
    )
    if (existing) return socketOf(existing)!
    return socketIn(this.#init.vhostDir, canonicalName(servedBy(volume)))
  }

  /**
   * Returns the path of a volume's NBD socket. An existing export keeps its path. That of a new one depends
   * only on the name, so that a migrating machine finds it on every host. It has the ID instead if the name
   * is too long, or if a renamed volume still has that socket.
   */
  #nbdSocket(state: ClusterState, { id, name }: VolumeRecord): string {
    const { selfId, socketDir } = this.#init
    const existing = lastingExports(state, id).findLast(
      one => one.peer === selfId() && one.endpoint.type === 'nbd_unix',
    )
    // The recorded path is outdated if the peer directory has moved.
    if (existing && isOnCommonSocket(existing)) return this.#init.socketPath
    if (existing && dirname(socketOf(existing)!) === socketDir) return socketOf(existing)!
    const path = join(socketDir, `${name}.sock`)
    const isTaken = state.exports.some(one => one.peer === selfId() && socketOf(one) === path)
    const fits = Buffer.byteLength(path) <= socketPathBytesMax
    return fits && !isTaken ? path : socketIn(socketDir, `~${id}`)
  }

  #hasOwnSocket(record: ExportRecord): boolean {
    const { selfId, socketPath } = this.#init
    return record.peer === selfId() && ![null, socketPath].includes(socketOf(record))
  }

  async #chooseUsers(volumes: VolumeRecord[]): Promise<void> {
    const ids = volumes.map(one => one.id)
    await this.#init.users.choose(ids, this.#exported(await this.#cluster.state()))
  }

  /** Returns the IDs of the volumes that have a socket of their own on this peer. */
  #exported(state: ClusterState): number[] {
    return state.exports.filter(one => this.#hasOwnSocket(one)).map(one => one.volume)
  }

  async #share(socket: string, volume: number): Promise<void> {
    if (existsSync(socket)) return this.#init.users.share(socket, volume)
    throw new ShoalError('io', `the export exists, but ${socket} could not be opened`, {
      next: "check the data process's log",
    })
  }

  /**
   * Restores the permissions of the exports' own sockets, which a new data process has opened again. That
   * of a service only holds its volume, and stays private.
   */
  async shareSockets(): Promise<void> {
    const state = await this.#cluster.state()
    const services = new Set(workloadsOf(state).map(one => one.volume))
    const own = state.exports.filter(one => this.#hasOwnSocket(one) && !services.has(one.volume))
    const nameOf = (id: number) =>
      (volumeWithId(state, id) ?? state.readers.find(one => one.id === id))?.name
    await this.#init.users.review([...new Set(own.map(one => one.volume))], nameOf)
    for (const record of own.filter(one => existsSync(socketOf(one)!)))
      await this.#init.users.share(socketOf(record)!, record.volume)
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

function socketIn(dir: string, name: string): string {
  const path = join(dir, `${name}.sock`)
  if (Buffer.byteLength(path) <= socketPathBytesMax) return path
  throw new ShoalError('usage', `${path} is too long for a unix socket`, {
    next: 'give the volume a shorter name, or the daemon a shorter directory',
  })
}

/** Returns the exports of a volume, without the temporary ones of transfers. */
function lastingExports(state: ClusterState, volume: number): ExportRecord[] {
  return state.exports.filter(one => one.volume === volume && !isTransferExport(one))
}

function isUnavailable(thrown: unknown): boolean {
  return thrown instanceof ShoalError && ['unavailable', 'timeout'].includes(thrown.code)
}

function holdOf(state: ClusterState, id: number): { name_reserved?: boolean } {
  const volume = state.held_names.length > 0 && volumeWithId(state, id)
  return volume && isReserved(state, nbdClaim(volume)) ? { name_reserved: true } : {}
}

function isSocket(path: string): boolean {
  return existsSync(path) && statSync(path).isSocket()
}
