// Names the Unix sockets of this peer's exports, waits until the data process serves them, and opens them
// to their users.

import { stat } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { poll } from '../../common/clock.ts'
import { coalesce } from '../../common/coalesce.ts'
import { ShoalError } from '../../common/errors.ts'
import type { MachineFinding } from '../../common/machine-finding.ts'
import { exists } from '../../common/os/exists.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, ExportRecord, VolumeRecord } from '../../data/state.ts'
import { hasUnsettledRecovery } from '../../state/documents/recovered-access.ts'
import { canonicalName, servedBy } from '../../state/exports/held-names.ts'
import { isOnCommonSocket, socketOf } from '../../state/exports/tls-exports.ts'
import { isTransferExport } from '../../state/exports/transfer-exports.ts'
import { workloadsOf } from '../../state/exports/workloads.ts'
import { volumeWithId } from '../../state/lookups.ts'
import type { SocketUsers } from './socket-users.ts'

const serveTimeoutMs = 30_000

/** How long the socket of an export that is served may take to open. */
const listenTimeoutMs = 5_000

const listenPollMs = 20

/** The size of `sun_path`, without its terminating zero (unix(7)). */
const socketPathBytesMax = 107

/** Dependencies of `Exports` and its parts. */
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

/** The protocols that are served on Unix sockets. */
export type ExportKind = 'nbd' | 'vhost-user'

/** The sockets of this peer's exports. */
export class ExportSockets {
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

  /** Returns the problems of this peer's sockets, as of the last `shareAll`. */
  findings(): MachineFinding[] {
    return this.#init.users.findings()
  }

  /** Returns the path of the socket on which this peer serves, or would serve, a volume. */
  pathFor(state: ClusterState, volume: VolumeRecord, kind: ExportKind | undefined): string {
    if (kind === 'vhost-user') return this.#vhostSocket(state, volume)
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

  /** Chooses the local user that may open the sockets of these volumes. */
  async chooseUsers(volumes: VolumeRecord[], user?: string): Promise<void> {
    const ids = volumes.map(one => one.id)
    await this.#init.users.choose(ids, this.#exported(await this.#cluster.state()), user)
  }

  /** Returns the IDs of the volumes that have a socket of their own on this peer. */
  #exported(state: ClusterState): number[] {
    return state.exports.filter(one => this.#hasOwnSocket(one)).map(one => one.volume)
  }

  /** Opens the socket of a new export to its user. @throws ShoalError `io`. */
  async share(socket: string, volume: number): Promise<void> {
    if (await exists(socket)) return this.#init.users.share(socket, volume)
    throw new ShoalError('io', `the export exists, but ${socket} could not be opened`, {
      next: "check the data process's log",
    })
  }

  /**
   * Restores the permissions of the exports' own sockets, which a new data process has opened again. That
   * of a service only holds its volume, and stays private. So does one that a recovery has brought back.
   */
  async shareAll(): Promise<void> {
    const state = await this.#cluster.state()
    if (hasUnsettledRecovery(state)) return
    const services = new Set(workloadsOf(state).map(one => one.volume))
    const own = state.exports.filter(one => this.#hasOwnSocket(one) && !services.has(one.volume))
    const nameOf = (id: number) =>
      (volumeWithId(state, id) ?? state.readers.find(one => one.id === id))?.name
    await this.#init.users.review([...new Set(own.map(one => one.volume))], nameOf)
    for (const record of own)
      if (await exists(socketOf(record)!))
        await this.#init.users.share(socketOf(record)!, record.volume)
  }

  /**
   * Waits until the data process serves the exports of these volumes. An export first waits for the
   * volume's previous head to stop, for example that of a flatten.
   */
  async untilServed(volumes: VolumeRecord[]): Promise<void> {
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

  /** Waits for the sockets of this peer's exports of these volumes. @throws ShoalError `io`. */
  async untilListening(volumes: ReadonlySet<number>): Promise<void> {
    const { exports } = await this.#cluster.state()
    const own = exports.filter(one => volumes.has(one.volume) && this.#hasOwnSocket(one))
    let missing = own.map(one => socketOf(one)!)
    await poll(listenTimeoutMs, listenPollMs, async () => {
      const areOpen = await Promise.all(missing.map(isSocket))
      missing = missing.filter((_, at) => !areOpen[at])
      return missing.length === 0 || undefined
    })
    const [path, ...others] = missing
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
}

function socketIn(dir: string, name: string): string {
  const path = join(dir, `${name}.sock`)
  if (Buffer.byteLength(path) <= socketPathBytesMax) return path
  throw new ShoalError('usage', `${path} is too long for a unix socket`, {
    next: 'give the volume a shorter name, or the daemon a shorter directory',
  })
}

/** Returns the exports of a volume, without the temporary ones of transfers. */
export function lastingExports(state: ClusterState, volume: number): ExportRecord[] {
  return state.exports.filter(one => one.volume === volume && !isTransferExport(one))
}

async function isSocket(path: string): Promise<boolean> {
  return (await stat(path).catch(() => null))?.isSocket() ?? false
}
