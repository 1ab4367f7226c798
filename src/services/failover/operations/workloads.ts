// Implements the `shoal service` operations: it validates a request, and turns it into a workload.
import { normalize } from 'node:path'
import { systemClock } from '../../../common/clock.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import { writeCommands } from '../../../data/documents.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import { isAwaited, switchExport } from '../../../state/exports/awaited-addresses.ts'
import { refuseIfAttached } from '../../../state/exports/held-elsewhere.ts'
import { targetOf } from '../../../state/exports/iscsi.ts'
import {
  isServed,
  reportOf,
  serviceOf,
  serviceTitle,
  shareHost,
} from '../../../state/exports/services.ts'
import {
  isShare,
  newWorkload,
  targetsOf,
  type Workload,
  type WorkloadKind,
  type WorkloadSettings,
  workloadsOf,
  workloadWrite,
} from '../../../state/exports/workloads.ts'
import { requireTrusted } from '../../../state/grants.ts'
import { findVolume } from '../../../state/lookups.ts'
import { withheldVolumes } from '../../../state/sites.ts'
import { findPeer } from '../../cluster/membership/peers.ts'
import { certifiedAccess, defaultNbdPort } from '../../volume/nbd-exports.ts'
import { parseFloatingAddress, refuseIfAddressTaken } from './addresses.ts'
import { type CommonChange, type Found, type Lifecycle, possibleCandidates } from './lifecycle.ts'
import { workloadView } from './view.ts'

/** The parameters of `shoal service create`. Without `peers`, the candidates are chosen. */
export interface NewWorkload {
  name: string
  kind: WorkloadKind
  /** The unit or the domain. */
  target: string | null
  extra_units?: string[] | undefined
  /** The volumes of the service, each as `VOLUME` or `VOLUME:DIR`. */
  volumes: string[]
  mkfs?: WorkloadSettings['mkfs'] | undefined
  address: string | null
  extra_addresses?: string[] | undefined
  probe?: string | null | undefined
  hosts: string[]
  read_only_hosts: string[]
  peers: string[]
  /**
   * Whether the service starts at once. If false, it is only recorded, and its peers are not
   * checked.
   */
  enabled?: boolean | undefined
  reuse_name?: boolean | undefined
}

/** The parameters of `shoal service set`. */
export interface WorkloadChange extends CommonChange {
  /** The new probe: a port, or the name of an allowed command. Null removes the probe. */
  probe?: string | null | undefined
  /** For how long the workload is not restarted; 0 ends that. */
  unsupervised_ms?: number | undefined
  reuse_name?: boolean | undefined
}

/** The types of units that a service can list. systemd cannot start a template, like `db@.service`. */
const unitName = /^\w[\w@.:-]{0,91}(?<!@)\.(service|socket|timer|path|slice|target)$/
const domainName = /^\w[\w@.:-]{0,99}$/
const portMax = 65_535
/** An attempt takes up to half of the hold time, which is 5 s by default. */
const probeTrialMs = 60_000

/** Returns no client sessions, because the clients of a workload are not known. */
const noSessions = async () => []

/** The service for workloads. Methods that take a name throw `not_found` for an unknown one. */
export class Workloads {
  readonly #lifecycle: Lifecycle

  constructor(lifecycle: Lifecycle) {
    this.#lifecycle = lifecycle
  }

  async list() {
    const state = await this.#lifecycle.cluster.state()
    return namedServices(state).map(one => workloadView(state, one))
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
    await this.#lifecycle.cluster.change(state => {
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

  /**
   * Changes a workload, and returns once that is in effect.
   * @throws ShoalError `refused` if a new probe fails while the workload is served; as `Lifecycle.change`.
   */
  async set(name: string, change: WorkloadChange) {
    const found = await this.#find(name)
    const { volume, settings } = found.service
    if (change.enabled)
      for (const one of settings.protocol.volumes) refuseIfReserved(found.state, one)
    const adjust = adjustment(change, await this.#lifecycle.cluster.nowMs())
    adjust(settings.protocol)
    if (changesOnlySupervision(change)) {
      // The operator may be about to repair a service that is down, so this does not wait for it.
      await this.#lifecycle.update<Workload>(volume, ({ service: { settings } }) => ({
        ...settings,
        protocol: adjust(settings.protocol),
      }))
      await this.#lifecycle.untilApplied(volume)
      return this.show(name)
    }
    const mayTry = change.enabled !== false && isServed(found.state, found.service)
    const triedProbe = mayTry ? change.probe : null
    if (triedProbe) await this.#tryProbe(found, triedProbe)
    const apply = () =>
      this.#lifecycle.change(found, change, noSessions, {
        candidate: peer => candidateOf(found.state, peer),
        adjust: ({ service }) => adjust(service.settings.protocol),
      })
    const subject = {
      volume,
      is_enabled: settings.is_enabled,
      command: `shoal service set ${name}`,
    }
    try {
      if (settings.protocol.kind !== 'nbd') await apply()
      else await switchExport(this.#lifecycle.cluster, subject, change, apply)
    } catch (thrown) {
      // After a timeout, the other changes are in force too.
      if (triedProbe && toShoalError(thrown).code !== 'timeout')
        await this.#setProbe(volume, settings.protocol.probe ?? null)
      throw thrown
    }
    return this.show(name)
  }

  #setProbe(volume: number, probe: string | null): Promise<void> {
    return this.#lifecycle.update<Workload>(volume, ({ service: { settings } }) => ({
      ...settings,
      protocol: withProbe(settings.protocol, probe),
    }))
  }

  /** Sets a probe, and takes it back if its first attempt fails, before it causes a restart. */
  async #tryProbe({ service }: Found<Workload>, probe: string): Promise<void> {
    const { cluster } = this.#lifecycle
    await this.#setProbe(service.volume, probe)
    const result = await cluster.until(probeTrialMs, async () => {
      const { service: now } = await this.#find(service.settings.protocol.name)
      const report = reportOf(now, now.owner)
      if (report?.revision !== now.revision) return undefined
      return report.phase === 'serving' || report.error !== null ? report : undefined
    })
    if (result?.phase === 'serving') return
    await this.#setProbe(service.volume, service.settings.protocol.probe ?? null)
    await this.#lifecycle.settle(service.volume).catch(() => undefined)
    throw new ShoalError('refused', `the probe ${probe} does not succeed, so it has not been set`, {
      why: result?.error ?? 'the serving peer has reported no result',
      next: 'correct the probe or the service, and repeat the command',
    })
  }

  /**
   * Moves a workload to the standby `to`, or to each of its other peers in turn, and then back.
   * @throws ShoalError `conflict` if it is not served, or has no other peer; as `Lifecycle.move`.
   */
  async rehearse(name: string, to: string | null) {
    const { state, service } = await this.#find(name)
    const home = peerName(state, service.owner)
    const peers = service.settings.candidates.map(({ peer }) => peerName(state, peer))
    const standbys = (to === null ? peers : [findPeer(state, to).name]).filter(one => one !== home)
    const next = `shoal service show ${name}`
    if (!isServed(state, service))
      throw new ShoalError('conflict', `no peer serves service ${name}`, { next })
    if (standbys.length === 0)
      throw new ShoalError('conflict', `${home} runs ${name}, and a rehearsal needs a standby`, {
        next,
      })
    const moves: { from: string; to: string; pause_ms: number }[] = []
    for (const peer of [...standbys, home]) {
      await this.#lifecycle.untilStandby(service.volume, findPeer(state, peer).id)
      const startMs = systemClock.monotonicMs()
      await this.#lifecycle.move(service.volume, peer)
      const pause_ms = Math.round(systemClock.monotonicMs() - startMs)
      moves.push({ from: moves.at(-1)?.to ?? home, to: peer, pause_ms })
    }
    return { name, moves }
  }

  /** Stops a workload and deletes it. Its volumes are kept. @throws ShoalError `timeout`. */
  async delete(name: string): Promise<void> {
    await this.#lifecycle.remove((await this.#find(name)).service.volume)
  }

  async #find(name: string) {
    const state = await this.#lifecycle.cluster.state()
    const service = namedServices(state).find(one => one.settings.protocol.name === name)
    if (service) return { state, service }
    throw new ShoalError('not_found', `service ${name} does not exist`, {
      next: 'shoal service list',
    })
  }
}

/** Returns the workloads that `shoal service` manages. A share may have the name of one. */
function namedServices(state: ClusterState): Workload[] {
  return workloadsOf(state).filter(one => !isShare(one))
}

/**
 * Returns whether a change does nothing but suspend the supervision of a service. Ending the
 * suspension does not count, because the operator then expects the service to run.
 */
function changesOnlySupervision(change: WorkloadChange): boolean {
  const { probe, unsupervised_ms = 0 } = change
  return unsupervised_ms > 0 && keepsPlacement(change) && probe === undefined
}

function keepsPlacement({ add_peers, remove_peers, serve_on, enabled }: WorkloadChange): boolean {
  return add_peers.length + remove_peers.length === 0 && serve_on === null && enabled === null
}

/** Returns the settings with another probe, or without one for null. @throws ShoalError `usage`. */
function withProbe(old: WorkloadSettings, probe: string | null): WorkloadSettings {
  const { probe: _former, ...settings } = old
  return probe === null ? settings : { ...settings, probe: parseProbe(probe, old) }
}

/** Returns the function that applies a change to the settings. `nowMs` is the cluster time. */
function adjustment(change: WorkloadChange, nowMs: number) {
  const { probe, unsupervised_ms } = change
  return (old: WorkloadSettings): WorkloadSettings => {
    const settings = probe === undefined ? { ...old } : withProbe(old, probe)
    if (unsupervised_ms === 0) delete settings.unsupervised_until_ms
    else if (unsupervised_ms !== undefined) settings.unsupervised_until_ms = nowMs + unsupervised_ms
    return settings
  }
}

function parseProbe(text: string, { kind, address }: WorkloadSettings): string {
  if (kind === 'nbd') throw new ShoalError('usage', 'an NBD service has no probe')
  if (!/^\d+$/.test(text)) return checkName('probe', text)
  if (Number(text) < 1 || Number(text) > portMax)
    throw new ShoalError('usage', `invalid port ${text}`, { next: `use one from 1 to ${portMax}` })
  if (address !== null) return text
  throw new ShoalError('usage', 'only a service with an address can have a port as its probe', {
    next: 'name a command instead, which each peer has in /etc/shoal/services.allow',
  })
}

function candidateOf(state: ClusterState, name: string) {
  return { peer: requireTrusted(findPeer(state, name), 'run a service').id, portal: null, slot: 0 }
}

function newSettings(state: ClusterState, request: NewWorkload): WorkloadSettings {
  const { kind } = request
  const name = checkName('service', request.name)
  const [address = null, ...extra_addresses] = parseAddresses(state, request)
  const targets = kind === 'nbd' ? [exportTarget(request, address)] : programTargets(request)
  const [target, ...extra_units] = targets as [string, ...string[]]
  for (const { protocol: other } of namedServices(state).map(one => one.settings)) {
    if (other.name === name) throw new ShoalError('exists', `service ${name} already exists`)
    const taken = other.kind === kind && targetsOf(other).find(one => targets.includes(one))
    if (taken) throw new ShoalError('exists', `${taken} belongs to the service ${other.name}`)
  }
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
  const settings: WorkloadSettings = {
    type: 'workload',
    name,
    kind,
    target,
    volumes,
    address,
    access,
  }
  if (request.mkfs) {
    if (volumes.every(one => one.dir === null))
      throw new ShoalError('usage', 'only a volume with a mount point can be formatted', {
        next: 'name the volume as NAME:DIR, or omit --mkfs',
      })
    settings.mkfs = request.mkfs
  }
  if (extra_units.length > 0) settings.extra_units = extra_units
  if (extra_addresses.length > 0) settings.extra_addresses = extra_addresses
  if (request.probe) settings.probe = parseProbe(request.probe, settings)
  return settings
}

function parseAddresses(state: ClusterState, { address, extra_addresses = [] }: NewWorkload) {
  const texts = address === null ? extra_addresses : [address, ...extra_addresses]
  const addresses = texts.map(parseFloatingAddress)
  if (new Set(addresses.map(one => shareHost({ address: one }))).size < addresses.length)
    throw new ShoalError('usage', 'an address is named twice')
  for (const one of addresses) refuseIfAddressTaken(state, one)
  return addresses
}

function exportTarget(request: NewWorkload, address: string | null): string {
  const { target, volumes, extra_units = [], extra_addresses = [] } = request
  const hasExtras = target !== null || extra_units.length + extra_addresses.length > 0
  if (hasExtras || address === null || volumes.length > 1 || volumes[0]!.includes(':'))
    throw new ShoalError(
      'usage',
      'an NBD service has one address, and one volume without a directory',
    )
  if (address.includes(':')) throw new ShoalError('usage', 'an NBD service needs an IPv4 address')
  return `${shareHost({ address })}:${defaultNbdPort}`
}

function programTargets(request: NewWorkload): string[] {
  const { kind, target, extra_units = [], hosts, read_only_hosts } = request
  if (hosts.length + read_only_hosts.length > 0)
    throw new ShoalError('usage', 'only an NBD service has hosts')
  if (kind === 'domain' && extra_units.length > 0)
    throw new ShoalError('usage', 'a service runs either a domain or units')
  const targets = [...new Set([target ?? '', ...extra_units])]
  const invalid = targets.find(one => !(kind === 'unit' ? unitName : domainName).test(one))
  if (invalid === undefined) return targets
  throw new ShoalError('usage', `invalid ${kind} "${invalid}"`, {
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
  return { id: requireUnclaimed(state, name), name, dir }
}

/** Returns the ID of a volume for a new workload. @throws ShoalError `not_found`; `busy` if it is in use. */
export function requireUnclaimed(state: ClusterState, name: string): number {
  const volume = findVolume(state, name)
  const rival = serviceOf(state, volume.id)
  if (rival) throw new ShoalError('busy', `${name} belongs to the ${serviceTitle(state, rival)}`)
  refuseIfAttached(state, volume)
  refuseIfReserved(state, volume)
  if (volume.shared || targetOf(state, volume.id))
    throw new ShoalError('busy', `${name} is shared, or exported over iSCSI`)
  return volume.id
}

/** @throws ShoalError `busy` while a mirror or a restore writes to the volume. */
export function refuseIfReserved(
  state: ClusterState,
  { id, name }: { id: number; name: string },
): void {
  if (!withheldVolumes(state).has(id)) return
  throw new ShoalError('busy', `a mirror or a restore is writing to ${name}`, {
    next: `shoal volume show ${name}`,
  })
}

/**
 * Refuses mount points of which one lies within another. Any two services can meet on one peer, and
 * the content of a volume must not choose a mount point.
 */
function refuseOverlap(volumes: WorkloadSettings['volumes']): void {
  const dirs = volumes.flatMap(({ dir }) => (dir === null ? [] : `${dir}/`)).sort()
  const at = dirs.findIndex((dir, index) => dirs[index + 1]?.startsWith(dir))
  if (at < 0) return
  throw new ShoalError('conflict', `the mount points ${dirs[at]} and ${dirs[at + 1]} overlap`, {
    next: 'give each volume of all services a directory of its own',
  })
}
