// Implements the `shoal export` operations. An export serves a volume to NBD clients on a Unix
// socket of this peer. The data process serves it; this service validates requests and explains
// refusals.
import { poll } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import {
  attachedElsewhereError,
  isAttachedElsewhere,
  refuseIfPeerRemoved,
} from '../data/held-elsewhere.ts'
import { findAttachable, openAttachable } from '../data/readers.ts'
import { type ClusterState, type ExportRecord, peerName } from '../data/state.ts'
import { isTransferExport, refuseIfReceiving, transferAdvice } from '../data/transfer-exports.ts'
import { nbdUri } from './nbd-uri.ts'
import { type ExportView, exportView } from './volume-view.ts'

const serveTimeoutMs = 30_000
const servePollMs = 10

/** Dependencies of `Exports`. */
export interface ExportsInit {
  /** Path of the socket that NBD clients connect to. */
  socketPath: string
  /** Returns the ID of the local peer, or null while it belongs to no cluster. */
  selfId: () => number | null
}

/** The export service. */
export class Exports {
  readonly #cluster: ClusterPort
  readonly #init: ExportsInit

  constructor(cluster: ClusterPort, init: ExportsInit) {
    this.#cluster = cluster
    this.#init = init
  }

  async list(): Promise<ExportView[]> {
    const state = await this.#cluster.state()
    return state.exports.map(one => exportView(state, one))
  }

  /**
   * Exports a volume or a snapshot on this peer, and returns once it is being served. Idempotent.
   * @throws ShoalError `not_found`; `busy` if another peer holds the volume under a valid lease,
   *   unless `takeover` fences that peer; `conflict` if this peer is being removed, or the export
   *   ends meanwhile; `timeout` if it exists but is not served yet.
   */
  async create(volumeName: string, takeover = false): Promise<ExportView> {
    const state = await this.#cluster.state()
    const self = this.#init.selfId()
    refuseIfPeerRemoved(state, self)
    const volume = await openAttachable(this.#cluster, volumeName, self)
    refuseIfReceiving(state, volume)
    const here = lastingExports(state, volume.id).find(one => one.peer === self)
    let created: { export_id: number; socket: string }
    try {
      created = await this.#request(volumeName, takeover)
    } catch (thrown) {
      // An existing export is still served while there is no quorum.
      if (here && isUnavailable(thrown)) return exportView(state, here)
      throw thrown
    }
    this.#cluster.invalidate()
    await this.#untilServed(created.export_id, volume.id, volumeName)
    return {
      id: created.export_id,
      volume: volumeName,
      peer: peerName(state, self),
      kind: 'nbd',
      uri: nbdUri(volumeName, created.socket),
    }
  }

  /** The export waits for the volume's previous head to stop, for example that of a flatten. */
  async #untilServed(id: number, volume: number, name: string): Promise<void> {
    const isServed = await poll(serveTimeoutMs, servePollMs, async () => {
      const served = await this.#cluster.data.request('device.list', {})
      if (served.some(one => one.volume_id === volume && one.exported)) return true
      if ((await this.#cluster.state()).exports.some(one => one.id === id)) return undefined
      throw new ShoalError('conflict', `the export of ${name} ended before it was served`, {
        why: 'it was deleted, or another peer took the volume over',
        next: `shoal volume show ${name}`,
      })
    })
    if (isServed) return
    throw new ShoalError('timeout', `the export of ${name} exists, but is not served yet`, {
      why: 'the previous head of the volume on this peer has not stopped',
      next: `check shoal status, then wait for it again: shoal export create ${name}`,
    })
  }

  async #request(volume: string, takeover: boolean) {
    const socket = this.#init.socketPath
    try {
      const request = { volume, kind: 'nbd', socket, takeover } as const
      return await this.#cluster.data.request('export.create', request)
    } catch (thrown) {
      if (!isAttachedElsewhere(thrown)) throw thrown
      this.#cluster.invalidate()
      const state = await this.#cluster.state()
      const record = findAttachable(state, volume, this.#init.selfId())
      throw attachedElsewhereError(state, record, `shoal export create ${volume}`) ?? thrown
    }
  }

  /**
   * Deletes an export of this peer.
   * @throws ShoalError `not_found`; `conflict` if another peer serves it; `busy` if it belongs to a
   *   transfer, which could then not be undone.
   */
  async delete(id: number, force: boolean): Promise<void> {
    const state = await this.#cluster.state()
    const found = state.exports.find(one => one.id === id)
    if (!found) {
      throw new ShoalError('not_found', `export ${id} does not exist`, {
        next: 'list the exports: shoal export list',
      })
    }
    if (isTransferExport(found))
      throw new ShoalError('busy', `export ${id} belongs to a transfer`, { next: transferAdvice })
    if (found.peer !== this.#init.selfId()) {
      const holder = peerName(state, found.peer)
      throw new ShoalError('conflict', `export ${id} is served by ${holder}`, {
        next: `on ${holder}: shoal export delete ${exportView(state, found).volume}`,
        data: { holder },
      })
    }
    await this.#cluster.data.request('export.delete', { export_id: id, force })
    this.#cluster.invalidate()
  }

  /**
   * Deletes this peer's export of a volume, and returns it.
   * @throws ShoalError `not_found` if the volume is unknown or not exported; otherwise as `delete`.
   */
  async deleteOfVolume(name: string, force: boolean): Promise<ExportView> {
    const state = await this.#cluster.state()
    const { id } = findAttachable(state, name, this.#init.selfId())
    const all = lastingExports(state, id)
    const found = all.find(one => one.peer === this.#init.selfId()) ?? all[0]
    if (!found) {
      throw new ShoalError('not_found', `volume ${name} is not exported`, {
        next: 'list the exports: shoal export list',
      })
    }
    await this.delete(found.id, force)
    return exportView(state, found)
  }
}

/** Returns the exports of a volume, without the temporary ones of transfers. */
function lastingExports(state: ClusterState, volume: number): ExportRecord[] {
  return state.exports.filter(one => one.volume === volume && !isTransferExport(one))
}

function isUnavailable(thrown: unknown): boolean {
  return thrown instanceof ShoalError && ['unavailable', 'timeout'].includes(thrown.code)
}
