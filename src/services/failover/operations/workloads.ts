// Implements the `shoal service` operations: it validates a request, and turns it into a workload.
import { normalize } from 'node:path'
import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import { revise } from '../../../data/batches.ts'
import { writeCommands } from '../../../data/documents.ts'
import type { ClusterState } from '../../../data/state.ts'
import { isAwaited, switchExport } from '../../../state/exports/awaited-addresses.ts'
import { refuseIfAttached } from '../../../state/exports/held-elsewhere.ts'
import { targetOf } from '../../../state/exports/iscsi.ts'
import { serviceOf, serviceTitle, shareHost } from '../../../state/exports/services.ts'
import {
  newWorkload,
  type Workload,
  type WorkloadSettings,
  workloadsOf,
  workloadWrite,
} from '../../../state/exports/workloads.ts'
import { requireTrusted } from '../../../state/grants.ts'
import { findVolume } from '../../../state/lookups.ts'
import { reservedVolumes } from '../../../state/sites.ts'
import { findPeer } from '../../cluster/membership/peers.ts'
import { certifiedAccess, defaultNbdPort } from '../../volume/nbd-exports.ts'
import { type CommonChange, type Lifecycle, possibleCandidates } from './lifecycle.ts'
import { parseShareAddress, refuseIfAddressTaken } from './shares.ts'
import { workloadView } from './view.ts'

/** The parameters of `shoal service create`. Without `peers`, the candidates are chosen. */
export interface NewWorkload {
  name: string
  kind: WorkloadSettings['kind']
  /** The unit or the domain. */
  target: string | null
  /** Each is `VOLUME` or `VOLUME:DIR`. */
  volumes: string[]
  address: string | null
  hosts: string[]
  read_only_hosts: string[]
  peers: string[]
  /** If false, it is only recorded, and its peers are not checked. */
  enabled?: boolean | undefined
  reuse_name?: boolean | undefined
}

/** The clients of a workload are not known. */
const noSessions = async () => []

/** The service for workloads. Methods that take a name throw `not_found` for an unknown one. */
export class Workloads {
  readonly #lifecycle: Lifecycle

  constructor(lifecycle: Lifecycle) {
    this.#lifecycle = lifecycle
  }

  async list() {
    const state = await this.#lifecycle.cluster.state()
    return workloadsOf(state).map(one => workloadView(state, one))
  }

  async show(name: string) {
    const { state, service } = await this.#find(name)
    return workloadView(state, service)
  }

  /**
   * Creates a workload, and returns once it runs.
   * @throws ShoalError `usage`; `exists` if its name, unit, domain or address is taken; `busy` if a
   *   volume is in use; as `Lifecycle.launch`.
   */
  async create(request: NewWorkload) {
    const identity = systemRandom.hex(16)
    let created!: Workload
    await revise(this.#lifecycle.cluster, 'workloads', state => {
      const protocol = newSettings(state, request)
      const named = [...new Set(request.peers)]
      const peers = named.length > 0 ? named : possibleCandidates(state).map(one => one.name)
      const candidates = peers.map(name => candidateOf(state, name))
      created = newWorkload(identity, { candidates, is_enabled: false, protocol })
      return writeCommands([workloadWrite(state, created, created)])
    })
    if (request.enabled !== false) {
      const settings = { ...created.settings, is_enabled: true }
      await this.#lifecycle.launch(created.volume, settings, request.peers.length === 0)
    }
    return this.show(request.name)
  }

  /** Changes a workload, and returns once that is in effect. @throws As `Lifecycle.change`. */
  async set(name: string, change: CommonChange & { reuse_name?: boolean | undefined }) {
    const found = await this.#find(name)
    const { volume, settings } = found.service
    if (change.enabled)
      for (const one of settings.protocol.volumes) refuseIfReserved(found.state, one)
    const apply = () =>
      this.#lifecycle.change(found, change, noSessions, {
        candidate: peer => candidateOf(found.state, peer),
        adjust: ({ service }) => service.settings.protocol,
      })
    const subject = {
      volume,
      is_enabled: settings.is_enabled,
      command: `shoal service set ${name}`,
    }
    if (settings.protocol.kind !== 'nbd') await apply()
    else await switchExport(this.#lifecycle.cluster, subject, { ...change, force: true }, apply)
    return this.show(name)
  }

  /** Stops a workload and deletes it. Its volumes are kept. @throws ShoalError `timeout`. */
  async delete(name: string): Promise<void> {
    await this.#lifecycle.remove((await this.#find(name)).service.volume)
  }

  async #find(name: string) {
    const state = await this.#lifecycle.cluster.state()
    const service = workloadsOf(state).find(one => one.settings.protocol.name === name)
    if (service) return { state, service }
    throw new ShoalError('not_found', `service ${name} does not exist`, {
      next: 'shoal service list',
    })
  }
}

function candidateOf(state: ClusterState, name: string) {
  return { peer: requireTrusted(findPeer(state, name), 'run a service').id, portal: null, slot: 0 }
}

function newSettings(state: ClusterState, request: NewWorkload): WorkloadSettings {
  const { kind } = request
  const name = checkName('service', request.name)
  const address = request.address === null ? null : parseShareAddress(request.address)
  const target = kind === 'nbd' ? exportTarget(request) : programTarget(request)
  for (const { protocol: other } of workloadsOf(state).map(one => one.settings)) {
    if (other.name === name) throw new ShoalError('exists', `service ${name} already exists`)
    if (other.kind === kind && other.target === target)
      throw new ShoalError('exists', `${target} belongs to the service ${other.name}`)
  }
  if (address !== null) refuseIfAddressTaken(state, address)
  const volumes = request.volumes.map(text => parseVolume(state, text))
  if (new Set(volumes.map(one => one.id)).size < volumes.length)
    throw new ShoalError('usage', 'a volume is named twice')
  refuseOverlap([...volumes, ...workloadsOf(state).flatMap(one => one.settings.protocol.volumes)])
  if (kind === 'nbd' && !request.reuse_name && isAwaited(state, volumes[0]!.id, target)) {
    throw new ShoalError('conflict', `the hosts of an earlier export may be waiting at ${target}`, {
      why: 'they would overwrite newer data when they reconnect',
      next: 'stop those clients, and then run shoal service create with --reuse-name',
    })
  }
  const access = certifiedAccess(state, request)
  return { type: 'workload', name, kind, target, volumes, address, access }
}

function exportTarget({ target, address, volumes }: NewWorkload): string {
  if (target === null && address !== null && volumes.length === 1 && !volumes[0]!.includes(':'))
    return `${shareHost({ address })}:${defaultNbdPort}`
  throw new ShoalError('usage', 'an NBD service has an address, and one volume without a directory')
}

function programTarget({ kind, target, hosts, read_only_hosts }: NewWorkload): string {
  if (hosts.length + read_only_hosts.length > 0)
    throw new ShoalError('usage', 'only an NBD service has hosts')
  const isName = target !== null && /^\w[\w@.:-]{0,99}$/.test(target)
  if (isName && (kind === 'domain' || target.endsWith('.service'))) return target
  throw new ShoalError('usage', `invalid ${kind} "${target ?? ''}"`, {
    next: `use a name such as ${kind === 'unit' ? 'postgresql@15-main.service' : 'vm0'}`,
  })
}

function parseVolume(state: ClusterState, text: string): WorkloadSettings['volumes'][number] {
  const [name, dir = null] = text.split(/:(.*)/s) as [string, string?]
  if (dir !== null && (!/^(\/[\w@.+-]+)+$/.test(dir) || normalize(dir) !== dir)) {
    throw new ShoalError('usage', `invalid mount point "${dir}"`, {
      next: 'use an absolute path without spaces or a final slash, such as /var/lib/postgresql',
    })
  }
  const volume = findVolume(state, name)
  const rival = serviceOf(state, volume.id)
  if (rival) throw new ShoalError('busy', `${name} belongs to the ${serviceTitle(state, rival)}`)
  refuseIfAttached(state, volume)
  refuseIfReserved(state, volume)
  if (volume.shared || targetOf(state, volume.id))
    throw new ShoalError('busy', `${name} is shared, or exported over iSCSI`)
  return { id: volume.id, name, dir }
}

function refuseIfReserved(state: ClusterState, { id, name }: { id: number; name: string }): void {
  if (!reservedVolumes(state).has(id)) return
  throw new ShoalError('busy', `a mirror or a restore is writing to ${name}`, {
    next: `shoal volume show ${name}`,
  })
}

/** Any two services can meet on one peer, and the content of a volume must not choose a mount point. */
function refuseOverlap(volumes: WorkloadSettings['volumes']): void {
  const dirs = volumes.flatMap(({ dir }) => (dir === null ? [] : `${dir}/`)).sort()
  const at = dirs.findIndex((dir, index) => dirs[index + 1]?.startsWith(dir))
  if (at < 0) return
  throw new ShoalError('conflict', `the mount points ${dirs[at]} and ${dirs[at + 1]} overlap`, {
    next: 'give each volume of all services a directory of its own',
  })
}
