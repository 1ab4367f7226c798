// Implements `shoal export` for NVMe over Fabrics: it validates a request, and turns it into the
// settings of a floating service.

import { isIP, SocketAddress } from 'node:net'
import { ShoalError } from '../../../common/errors.ts'
import { parseHostPort } from '../../../common/host-port.ts'
import { requireNqn } from '../../../common/host-rules.ts'
import { systemRandom } from '../../../common/random.ts'
import { refuseIncomplete } from '../../../common/unfinished-imports.ts'
import type { Candidate, ClusterState, NvmeTransport } from '../../../data/state.ts'
import { refuseIfAwaited, switchExport } from '../../../state/exports/awaited-addresses.ts'
import { refuseIfAttached } from '../../../state/exports/held-elsewhere.ts'
import { portalOf } from '../../../state/exports/iscsi.ts'
import {
  type NvmeExport,
  nvmeExportsOf,
  serviceName,
  serviceOf,
} from '../../../state/exports/services.ts'
import { requireTrusted } from '../../../state/grants.ts'
import { findVolume } from '../../../state/lookups.ts'
import { findPeer } from '../../cluster/membership/peers.ts'
import { findHost, identityOf } from '../../volume/iscsi/hosts.ts'
import {
  type AskSessions,
  type CommonChange,
  type Found,
  type Lifecycle,
  possibleCandidates,
} from './lifecycle.ts'
import { nvmeView } from './view.ts'

const namePrefix = 'nqn.2026-12.dev.shoal'
/** The port that IANA has assigned to NVMe over Fabrics. */
const firstPort = 4420
/** The number of ranges of controller IDs. */
const slotCount = 15

/** The parameters of `shoal export create --nvme`. A peer is `NAME` or `NAME=ADDRESS`. */
export interface NewNvmeExport {
  volume: string
  hosts: string[]
  peers: string[]
  transports: NvmeTransport[]
  port: number | null
  /** Use the NQN although the hosts of an earlier export may be waiting for it. */
  reuse_name?: boolean | undefined
  /** Whether the export starts at once. With false, it is created without ever being served. */
  enabled?: boolean | undefined
}

/** The parameters of `shoal export set` for an NVMe export. */
export interface NvmeChange extends CommonChange {
  hosts: string[]
  remove_hosts: string[]
  reuse_name?: boolean | undefined
}

/** The service for NVMe exports. Methods that take a name throw `not_found` for an unknown one. */
export class NvmeExports {
  readonly #lifecycle: Lifecycle

  constructor(lifecycle: Lifecycle) {
    this.#lifecycle = lifecycle
  }

  async show(name: string, ask: AskSessions) {
    return this.#view(await this.#find(name), ask)
  }

  async #view(found: Found, ask: AskSessions) {
    return nvmeView(found.state, found.service, await this.#lifecycle.sessions(found, ask))
  }

  /**
   * Exports a volume, and returns once it is served.
   * @throws ShoalError `busy` if it is attached; `exists` if it or the port has an export already;
   *   `usage`; as `Lifecycle.launch`.
   */
  async create(request: NewNvmeExport) {
    const state = await this.#lifecycle.cluster.state()
    const {
      volume,
      settings: { protocol },
    } = planExport(state, request)
    if (!request.reuse_name) {
      const flags = {
        nvme: true,
        host: request.hosts,
        peer: request.peers,
        transport: ['tcp', 'rdma'].filter(one => protocol.transports.some(own => own === one)),
        port: request.port,
      }
      await refuseIfAwaited(this.#lifecycle.cluster, volume, { address: protocol.nqn, flags })
    }
    const identity = systemRandom.hex(16)
    const settings = await this.#lifecycle.cluster.change(now => {
      const { settings } = planExport(now, request)
      const writes = { type: 'create_service', volume: volume.id, identity, settings } as const
      return { writes, reply: () => settings }
    })
    const isChoice = request.peers.length === 0
    const wanted = { ...settings, is_enabled: request.enabled ?? true }
    const found = (await this.#lifecycle.launch(volume.id, wanted, isChoice)) as Found
    return nvmeView(found.state, found.service, [])
  }

  /** Changes an export, and returns once the change is in effect. @throws As `Lifecycle.change`. */
  async set(name: string, change: NvmeChange, ask: AskSessions) {
    const found = await this.#find(name)
    const { state } = found
    const added = checkHosts(state, change.hosts)
    const removed = change.remove_hosts.map(host => findHost(state, host).name)
    const port = portOf(found.service) ?? choosePort(state, null)
    const candidate = (text: string, others: Candidate[]) => candidateFor(state, text, port, others)
    const adjust = ({ service }: Found) => {
      const nvme = service.settings.protocol
      const hosts = [...new Set([...nvme.hosts, ...added])].filter(one => !removed.includes(one))
      return { ...nvme, hosts }
    }
    const { volume, settings } = found.service
    const changed = await switchExport(
      this.#lifecycle.cluster,
      { volume, ...settings },
      change,
      () => this.#lifecycle.change(found, change, ask, { candidate, adjust }),
    )
    return this.#view(changed, ask)
  }

  /** Deletes an export, and keeps its volume. @throws As `Lifecycle.delete`. */
  async delete(name: string, force: boolean, ask: AskSessions): Promise<void> {
    await this.#lifecycle.delete(await this.#find(name), force, ask)
  }

  async #find(name: string): Promise<Found> {
    const state = await this.#lifecycle.cluster.state()
    const { id } = findVolume(state, name)
    const service = nvmeExportsOf(state).find(one => one.volume === id)
    if (service) return { state, service }
    throw new ShoalError('not_found', `${name} is not exported over NVMe`, {
      next: 'shoal export list',
    })
  }
}

function checkHosts(state: ClusterState, names: readonly string[]): string[] {
  for (const name of names) requireNqn(identityOf(findHost(state, name)))
  return [...new Set(names)]
}

function portOf({ settings }: NvmeExport): number | undefined {
  return parseHostPort(settings.candidates[0]?.portal ?? '')?.port
}

/**
 * Returns the `wanted` port for an NVMe export, or else the first free one. Each export has a port
 * of its own (docs/internals/failover.md, rule N4).
 */
function choosePort(state: ClusterState, wanted: number | null): number {
  const taken = new Map(nvmeExportsOf(state).map(one => [portOf(one), one]))
  let port = wanted ?? firstPort
  while (wanted === null && taken.has(port)) port++
  const rival = taken.get(port)
  if (!rival) return port
  throw new ShoalError('exists', `the export of ${serviceName(state, rival)} has port ${port}`, {
    next: 'choose another port, or omit --port',
  })
}

/**
 * Returns the address at which a peer serves NVMe by default. It prefers that of the peer's iSCSI
 * portal, which is probably in the storage network.
 */
function defaultHost(state: ClusterState, peer: ClusterState['peers'][number]): string {
  const data = peer.addresses.find(one => one.role === 'data')
  return parseHostPort(portalOf(state, peer.id)?.address ?? data?.address ?? '')?.host ?? ''
}

/** Peers with one address share a kernel, which has room for only one of their subsystems. */
function defaultPeers(state: ClusterState): string[] {
  const byHost = Map.groupBy(possibleCandidates(state), peer => defaultHost(state, peer))
  return [...byHost.values()].map(([first]) => first!.name)
}

function candidateFor(
  state: ClusterState,
  text: string,
  port: number,
  others: Candidate[],
): Candidate {
  const [name = '', given] = text.split('=')
  const peer = requireTrusted(findPeer(state, name), 'serve NVMe')
  const host = given ?? defaultHost(state, peer)
  if (!isIP(host) || /^[0.:]+$/.test(host)) {
    throw new ShoalError('usage', `"${host}" is not an IP address at which ${name} can listen`, {
      next: `name the peer as ${name}=ADDRESS`,
    })
  }
  const { address } = new SocketAddress({
    address: host,
    family: isIP(host) === 6 ? 'ipv6' : 'ipv4',
  })
  const portal = isIP(host) === 6 ? `[${address}]:${port}` : `${address}:${port}`
  const rival = others.find(one => (one.peer === peer.id) !== (one.portal === portal))
  if (rival && (given !== undefined || rival.peer !== peer.id)) {
    throw new ShoalError('usage', `the export already has the path ${rival.portal}`, {
      next: 'give it one address of each peer; to change an address, first remove the peer',
    })
  }
  // A host may still have a controller from the range of a peer that has just been removed.
  let slot = (others.at(-1)?.slot ?? -1) + 1
  while (others.some(one => one.slot === slot % slotCount)) slot++
  return { peer: peer.id, portal, slot: slot % slotCount }
}

/** Returns the volume of a new export, and the settings with which it is created. */
function planExport(state: ClusterState, request: NewNvmeExport) {
  const volume = findVolume(state, request.volume)
  if (serviceOf(state, volume.id)) {
    throw new ShoalError('exists', `${volume.name} is already shared or exported`, {
      next: `shoal volume show ${volume.name}`,
    })
  }
  refuseIfAttached(state, volume)
  const port = choosePort(state, request.port)
  refuseIncomplete(volume)
  const candidates: Candidate[] = []
  for (const text of request.peers.length === 0 ? defaultPeers(state) : new Set(request.peers))
    candidates.push(candidateFor(state, text, port, candidates))
  const protocol = {
    type: 'nvme' as const,
    // Linux resumes its writes before it compares the UUID of the namespace (docs/internals/clients.md).
    nqn: `${namePrefix}:${state.name}:${volume.name}:${volume.id}`,
    transports: [...new Set(request.transports)],
    hosts: checkHosts(state, request.hosts),
  }
  return { volume, settings: { candidates, protocol, is_enabled: false } }
}
