// Implements `shoal export` for NBD over TCP (docs/operating/nbd-vhost-user.md). Such an export belongs to one
// peer like any NBD export, and has hosts like an iSCSI target. The data process serves it.

import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseHostPort } from '../../common/host-port.ts'
import { requireCertificate } from '../../common/host-rules.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { writeCommands } from '../../data/documents.ts'
import type { GatewayStatus } from '../../data/protocol.ts'
import {
  attachmentOn,
  type ClusterState,
  type ExportRecord,
  type HostAccess,
  peerName,
} from '../../data/state.ts'
import { markTlsExports, refuseIfAwaited } from '../../state/exports/awaited-addresses.ts'
import {
  exportedName,
  exportedRecord,
  type TlsExport,
  tlsExports,
  writersOnSeveralPaths,
} from '../../state/exports/tls-exports.ts'
import { isTransferExport } from '../../state/exports/transfer-exports.ts'
import { workloadsOf, workloadWrite } from '../../state/exports/workloads.ts'
import { volumeWithId } from '../../state/lookups.ts'
import type { Exports } from './exports.ts'
import { findHost, identityOf } from './iscsi/hosts.ts'
import { nbdWriters } from './iscsi/logins.ts'
import { parseListenAddress } from './iscsi/portals.ts'
import { accessOf } from './iscsi/targets.ts'
import { exportUri } from './nbd-uri.ts'

/** The port that IANA has assigned to NBD. */
export const defaultNbdPort = 10_809
const timeoutMs = 30_000
const pollMs = 50

/** The states of a path. Only the state of the peer is known for a unix socket. */
export const nbdPathStates = ['active', 'starting', 'failed', 'unreachable'] as const

/** The hosts that gain access. */
interface Grants {
  hosts: string[]
  read_only_hosts: string[]
}

/** The parameters of `shoal export create --listen`. */
interface NewTlsExport extends Grants {
  volume: string
  listen: string
  takeover: boolean
  reuse_name?: boolean | undefined
}

/** The service for NBD exports with TLS. It has no state of its own. */
export class NbdExports {
  readonly #cluster: ClusterPort
  readonly #exports: Exports
  readonly #selfId: () => number | null

  constructor(cluster: ClusterPort, exports: Exports, selfId: () => number | null) {
    this.#cluster = cluster
    this.#exports = exports
    this.#selfId = selfId
  }

  /**
   * Exports a volume or a snapshot at an address of this peer, and returns once hosts can connect.
   * Repeating the same request returns the existing export.
   * @throws ShoalError `busy` if the peer cannot listen there; `exists` if it has a different export of
   *   the volume; `conflict` if it or a host has no certificate, or old hosts may wait at the address;
   *   otherwise as `Exports.create`.
   */
  async create(request: NewTlsExport) {
    const state = await this.#cluster.state()
    const self = this.#selfId()
    const address = parseListenAddress(request.listen, defaultNbdPort)
    const access = certifiedAccess(state, request)
    requireSame(state, self, request.volume, { address, access })
    if (!state.api_endpoints.some(one => one.peer === self)) {
      throw new ShoalError('conflict', `${peerName(state, self)} has no certificate`, {
        why: 'it presents that of its remote API, which is disabled or still starting',
        next: 'set api.remote = true in its shoal.toml, and restart the daemon',
      })
    }
    const volume = state.volumes.find(one => one.name === request.volume)
    const elsewhere = tlsExports(state).filter(
      one => one.volume === volume?.id && one.peer !== self,
    )
    if (volume?.shared)
      refuseMultipath(volume.name, [access, ...elsewhere.map(accessOfExport)], access)
    if (volume && !request.reuse_name) {
      const flags = {
        listen: address,
        host: request.hosts,
        'read-only-host': request.read_only_hosts,
        peer: peerName(state, self),
        takeover: request.takeover,
      }
      await refuseIfAwaited(this.#cluster, volume, { address, peer: self!, flags })
    }
    const settings = { tls: { address, access }, reuse_name: request.reuse_name }
    const { id, name_reserved } = await this.#exports.create(
      request.volume,
      request.takeover,
      settings,
    )
    // The writer of an earlier export has stopped, or waits at an address that leads nowhere.
    if (volume && !state.exports.some(one => one.id === id))
      await this.#cluster.change(nbdWriters.edit(`${volume.id}`, () => undefined))
    await markTlsExports(this.#cluster, self!)
    const served = await poll(timeoutMs, pollMs, () => this.#whenServed(request.volume, id))
    if (served) return { ...served, ...(name_reserved && { name_reserved }) }
    throw new ShoalError(
      'timeout',
      `the export of ${request.volume} exists, but is not served yet`,
      {
        next: `check shoal status, and: shoal export show ${request.volume}`,
      },
    )
  }

  /**
   * Waits until a new export is served. The leader may first have to issue a certificate that
   * covers its address.
   */
  async #whenServed(name: string, id: number) {
    const state = await this.#cluster.state()
    const record = tlsExports(state).find(one => one.id === id)
    const api = state.api_endpoints.find(one => one.peer === record?.peer)
    const host = record && parseHostPort(record.endpoint.address)!.host
    if (!api?.certificate || !api.request.hosts.includes(host!)) return undefined
    const { paths } = await this.show(name)
    const path = paths.find(one => one.id === id && one.state === 'active')
    return path && { id, volume: name, peer: path.peer, kind: 'nbd', uri: path.uri }
  }

  /**
   * Returns the NBD and vhost-user exports of a volume on all peers, with the sessions that use TLS.
   * @throws ShoalError `not_found` if it has none.
   */
  async show(name: string) {
    const state = await this.#cluster.state()
    const records = state.exports.filter(
      one => !isTransferExport(one) && exportedName(state, one) === name,
    )
    if (records.length === 0) throw notExported(name, 'NBD')
    const paths = records.map(async record => pathView(state, record, await this.#status(record)))
    return { volume: name, kind: 'nbd' as const, paths: await Promise.all(paths) }
  }

  async #status({ volume, peer, endpoint }: ExportRecord): Promise<GatewayStatus | undefined> {
    if (endpoint.type !== 'nbd_tls') return undefined
    const { gateways } = await this.#cluster.data.request('iscsi.status', { volume })
    return gateways.find(one => one.peer === peer)
  }

  /**
   * Changes the hosts of a volume's exports with TLS, and waits until the sessions of the removed
   * ones are closed. Idempotent.
   * @throws ShoalError `not_found`; `timeout` if a peer has not confirmed that.
   */
  async set(name: string, change: Grants & { remove_hosts: string[] }) {
    const revoke = change.remove_hosts
    if (!(await this.#setHosts(name, change)))
      return { volume: name, kind: 'nbd' as const, paths: [] }
    const isOpen = ({ state, sessions }: ReturnType<typeof pathView>) =>
      sessions !== null &&
      revoke.length > 0 &&
      (state === 'unreachable' || sessions.some(one => revoke.includes(one.host ?? '')))
    const settled = await poll(timeoutMs, pollMs, async () => {
      const view = await this.show(name)
      return view.paths.some(isOpen) ? undefined : view
    })
    if (settled) return settled
    throw new ShoalError('timeout', `the hosts of ${name} were changed, but sessions may remain`, {
      why: 'a peer closes them when it learns of the change',
      next: `shoal export show ${name}`,
    })
  }

  /**
   * Changes the hosts of an export, and returns whether a peer has the export now. A floating
   * export also has its hosts in its workload.
   */
  async #setHosts(name: string, change: Grants & { remove_hosts: string[] }): Promise<boolean> {
    let volumes: number[] = []
    await this.#cluster.change(state => {
      const records = tlsExports(state).filter(one => exportedName(state, one) === name)
      const floating = workloadsOf(state).filter(
        ({ settings: { protocol } }) =>
          protocol.kind === 'nbd' && protocol.volumes[0]!.name === name,
      )
      if (records.length + floating.length === 0) throw notExported(name, 'NBD with TLS')
      const grant = certifiedAccess(state, change)
      refuseMultipath(
        name,
        records.filter(one => isWritable(state, one)).map(() => grant),
        grant,
      )
      const revoke = change.remove_hosts.map(host => findHost(state, host).name)
      const named = [...revoke, ...grant.map(one => one.host)]
      const writes = floating.map(old => {
        const next = structuredClone(old)
        const { protocol } = next.settings
        protocol.access = [...protocol.access.filter(one => !named.includes(one.host)), ...grant]
        return workloadWrite(state, old, { ...next, revision: old.revision + 1 })
      })
      const update = { grant, revoke, add_peers: [], remove_peers: [], is_enabled: null }
      volumes = [...new Set(records.map(one => one.volume))]
      const updates = volumes.map(volume => ({ type: 'update_target' as const, volume, ...update }))
      return [...updates, ...writeCommands(writes)]
    })
    return volumes.length > 0
  }
}

function accessOfExport({ endpoint }: TlsExport): HostAccess[] {
  return endpoint.access
}

function isWritable(state: ClusterState, record: TlsExport): boolean {
  return volumeWithId(state, record.volume) !== undefined
}

/**
 * Refuses to let one of the `added` hosts write through several peers. `paths` has the hosts of each
 * export of the volume, as they would be.
 */
function refuseMultipath(volume: string, paths: HostAccess[][], added: HostAccess[]): void {
  const host = writersOnSeveralPaths(paths).find(name => added.some(one => one.host === name))
  if (host === undefined) return
  throw new ShoalError('conflict', `host ${host} could write to ${volume} through several peers`, {
    why: 'a write that it has repeated on another path could later overwrite newer data',
    next: 'export the volume with --iscsi for multipath; or name the host only when you create one of the exports',
  })
}

function notExported(name: string, protocol: string): ShoalError {
  return new ShoalError('not_found', `volume ${name} is not exported over ${protocol}`, {
    next: 'list the exports: shoal export list',
  })
}

/** Resolves the hosts of an export. @throws ShoalError `conflict` if one has no certificate. */
export function certifiedAccess(state: ClusterState, grants: Grants): HostAccess[] {
  const access = [...new Map(accessOf(state, grants).map(one => [one.host, one])).values()]
  for (const { host } of access) requireCertificate(identityOf(findHost(state, host)))
  return access
}

function requireSame(
  state: ClusterState,
  peer: number | null,
  name: string,
  wanted: { address: string; access: HostAccess[] },
): void {
  const own = tlsExports(state).find(one => one.peer === peer && exportedName(state, one) === name)
  if (!own) return
  const isGranted = ({ host, read_only }: HostAccess) =>
    own.endpoint.access.some(one => one.host === host && one.read_only === read_only)
  if (own.endpoint.address === wanted.address && wanted.access.every(isGranted)) return
  const message = `${name} is already exported at ${own.endpoint.address} with other settings`
  throw new ShoalError('exists', message, {
    next: `change its hosts with shoal export set ${name}, or end it: shoal export delete ${own.id}`,
  })
}

function pathView(state: ClusterState, record: ExportRecord, status: GatewayStatus | undefined) {
  const tls = record.endpoint.type === 'nbd_tls' ? record.endpoint : null
  const exported = exportedRecord(state, record)
  const sessions = (status?.sessions ?? []).map(({ initiator, source, since_ms }) => ({
    host: state.iscsi.hosts.find(one => one.initiators.includes(initiator))?.name ?? null,
    source,
    since: new Date(since_ms).toISOString(),
  }))
  return {
    id: record.id,
    peer: peerName(state, record.peer),
    uri: exportUri(state, record),
    transient: Boolean(exported && attachmentOn(exported, record.peer)?.boot),
    state: pathState(state, record, status),
    hosts: tls?.access.map(({ host, read_only }) => ({ name: host, read_only })) ?? null,
    sessions: tls && sessions,
  }
}

function pathState(
  state: ClusterState,
  { peer, endpoint }: ExportRecord,
  status: GatewayStatus | undefined,
): (typeof nbdPathStates)[number] {
  const isDown = state.peers.some(one => one.id === peer && one.state === 'down')
  if (endpoint.type !== 'nbd_tls') return isDown ? 'unreachable' : 'active'
  if (!status) return 'unreachable'
  if (status.is_serving) return 'active'
  return endpoint.error === null ? 'starting' : 'failed'
}
