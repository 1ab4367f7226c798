// The operations that all floating services have in common. Each changes the cluster state, and then
// waits for the reports of the candidates (docs/internals/failover.md).

import { isDeepStrictEqual } from 'node:util'
import { sleep } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { parseHostPort } from '../../../common/host-port.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import {
  type Candidate,
  type ClusterState,
  type PeerRecord,
  peerName,
} from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import { newTaskId, startTask } from '../../../state/documents/tasks.ts'
import { markAwaited, retireAddress } from '../../../state/exports/awaited-addresses.ts'
import { networkViews } from '../../../state/exports/client-networks.ts'
import { holdName } from '../../../state/exports/held-names.ts'
import {
  allServices,
  candidateState,
  isAble,
  isServed,
  isWorkload,
  kindOf,
  type NvmeExport,
  reportOf,
  type Service,
  type Settings,
  serviceCommand,
  serviceName,
  serviceOf,
  serviceTitle,
  shareHost,
  volumesOf,
} from '../../../state/exports/services.ts'
import type { Share } from '../../../state/exports/shares.ts'
import { isShare } from '../../../state/exports/workloads.ts'
import { isTrusted } from '../../../state/grants.ts'
import { findVolume, volumeWithId } from '../../../state/lookups.ts'
import { findPeer } from '../../cluster/membership/peers.ts'
import { settleFollowers } from '../../tasks/task-steps.ts'
import { assignCommand, deleteCommand, updateAndAssign, updateCommand } from '../changes.ts'
import { fenceWaitMs, isLeaving, stopLimitMs } from '../plan.ts'
import { probeSource } from '../servers/file-server.ts'
import { socketsOn } from '../sockets.ts'
import { fileServers } from '../workloads/share-host.ts'
import { type Acceptance, PeerTrials } from './peer-trials.ts'
import { type FirstStart, faultsOf, firstStartTask, isHopeless, startError } from './start-task.ts'
import type { Sessions } from './view.ts'

/** The limit of the cluster state. */
const candidatesMax = 8
const defaultCandidateCount = 3

/** A service, and the state that has it. */
export interface Found<S extends Service = NvmeExport> {
  state: ClusterState
  service: S
}

/** Asks a peer for the clients of a service. It returns null if the peer does not answer. */
export type AskSessions = (peer: string, volume: string) => Promise<Sessions>

/** The changes that apply to every service. */
export interface CommonChange {
  add_peers: string[]
  remove_peers: string[]
  /** Move the service to this candidate. */
  serve_on: string | null
  enabled: boolean | null
  /** Disable the service although clients are connected, or remove the only peer that can serve it. */
  force: boolean
}

/** The parts of a change that depend on the protocol. */
export interface ProtocolChange<S extends Service> {
  /** Turns a name from `add_peers` into a candidate, given the others. */
  candidate: (text: string, others: Candidate[]) => Candidate
  /** Returns the new settings of the protocol. */
  adjust: (found: Found<S>) => Settings['protocol']
}

/** Returns the possible default candidates: from each zone in turn, the least loaded first. */
export function possibleCandidates(state: ClusterState): PeerRecord[] {
  const load = ({ id }: PeerRecord) =>
    allServices(state).filter(one => one.settings.candidates.some(({ peer }) => peer === id)).length
  const peers = state.peers.filter(one => one.state === 'in' && !one.witness && isTrusted(one))
  peers.sort((a, b) => Number(a.client) - Number(b.client) || load(a) - load(b))
  const zones = Map.groupBy(peers, peer => peer.domains.zone)
  const turn = (peer: PeerRecord) => zones.get(peer.domains.zone)!.indexOf(peer)
  peers.sort((a, b) => Number(a.client) - Number(b.client) || turn(a) - turn(b))
  return peers.slice(0, candidatesMax)
}

/** Creates, changes and deletes services. */
export class Lifecycle {
  readonly cluster: ClusterPort
  readonly trials: PeerTrials
  readonly selfId: () => number | null
  readonly #holdMs: number

  constructor(cluster: ClusterPort, selfId: () => number | null, holdMs: number) {
    this.cluster = cluster
    this.trials = new PeerTrials(cluster, selfId)
    this.selfId = selfId
    this.#holdMs = holdMs
  }

  /**
   * Gives a new, disabled service the `wanted` settings. If those enable it, this returns once it is
   * served. With `isChoice`, only the first candidates that are able to serve are kept.
   * A service that no peer can serve is deleted again.
   * @throws ShoalError `unsupported` if candidates are unfit; `conflict` if the start fails; `timeout`
   *   if the service exists but is not served yet.
   */
  async launch(volume: number, wanted: Settings, isChoice: boolean) {
    try {
      const peers = wanted.candidates.map(one => one.peer)
      const able = await this.#ableAmong(volume, peers, isChoice)
      const kept = isChoice ? able.slice(0, defaultCandidateCount) : peers
      const candidates = wanted.candidates.filter(one => kept.includes(one.peer))
      if (wanted.is_enabled) return await this.#startFirst(volume, { ...wanted, candidates })
      await this.update(volume, () => ({ ...wanted, candidates }))
      return await this.#current(volume)
    } catch (thrown) {
      const isStarting = thrown instanceof ShoalError && thrown.code === 'timeout'
      if (!isStarting) await this.remove(volume)
      throw thrown
    }
  }

  /** Enables a new service as a task, and waits for some time until it is served. */
  async #startFirst(volume: number, settings: Settings): Promise<Found<Service>> {
    const found = await this.#current(volume)
    const id = newTaskId(`start-${serviceName(found.state, found.service)}`)
    await this.#revise(volume, async ({ state, service }) => {
      const title = `the first start of ${serviceTitle(state, service)}`
      const data = { volume, identity: service.identity }
      const task = { id, kind: firstStartTask, title, data, peer: this.selfId()!, destinations: [] }
      return [updateCommand(state, service, settings), startTask(state, task)]
    })
    try {
      return await this.#untilServed(volume, id)
    } finally {
      // The task must read its outcome before a service that has failed is deleted.
      const isOwn = (data: FirstStart) => data.volume === volume
      await this.cluster
        .change(state => settleFollowers(state, firstStartTask, isOwn).writes)
        .catch(() => undefined)
    }
  }

  /** Waits for the first reports of `peers`. Unless `isChoice`, all that are up must be able to serve. */
  async #ableAmong(volume: number, peers: number[], isChoice: boolean): Promise<number[]> {
    const { state, service } = await this.#waitFor(volume, this.#holdMs, ({ state, service }) =>
      peers.every(peer => candidateState(state, service, peer) !== 'pending'),
    )
    const able = peers.filter(peer => isAble(candidateState(state, service, peer)))
    const unfit = peers.filter(peer => reportOf(service, peer)?.phase === 'unfit')
    if (isChoice ? able.length > 0 : unfit.length === 0) return able
    const faults = (isChoice ? peers : unfit).map(
      peer =>
        `${peerName(state, peer)}: ${reportOf(service, peer)?.error ?? 'it does not respond'}`,
    )
    const subject = isChoice ? 'no peer can' : `${peerName(state, unfit[0]!)} cannot`
    throw new ShoalError('unsupported', `${subject} serve ${serviceTitle(state, service)}`, {
      why: faults.join('; '),
      next: 'correct that, or choose other peers; on each of them, check: shoal doctor',
    })
  }

  /** Replaces the settings. `change` runs in a transaction. */
  async update<S extends Service = NvmeExport>(
    volume: number,
    change: (found: Found<S>) => Settings | Promise<Settings>,
  ): Promise<void> {
    await this.#revise(volume, async found => [
      updateCommand(found.state, found.service, await change(found as Found<S>)),
    ])
  }

  async #revise(volume: number, decide: (found: Found<Service>) => Promise<Write[]>) {
    await this.cluster.change(async () => decide(await this.#current(volume)))
  }

  /**
   * Applies a change, and returns once the result is served. Its move is part of the same commit. The
   * change is taken back if the new owner fails to start.
   * @throws ShoalError `busy` if clients would be cut off; `conflict`; `unsupported`; `timeout`.
   */
  async change<S extends Service>(
    found: Found<S>,
    change: CommonChange,
    ask: AskSessions,
    { candidate, adjust }: ProtocolChange<S>,
  ): Promise<Found<S>> {
    const { state, service } = found
    const { volume } = service
    if (change.enabled === false && !change.force) await this.refuseIfInUse(found, ask)
    const removed = change.remove_peers.map(name => findPeer(state, name).id)
    const all = [...service.settings.candidates]
    for (const text of change.add_peers) {
      const added = candidate(text, all)
      if (!all.some(one => one.peer === added.peer)) all.push(added)
    }
    const protocol = adjust(found)
    const kept = all.filter(one => !removed.includes(one.peer))
    if (change.serve_on !== null) refuseAsOwner(found, change, kept, await this.cluster.nowMs())
    let before: Settings = service.settings
    let applied = before
    const apply = (accept: Acceptance = () => []) =>
      this.#revise(volume, async current => {
        before = current.service.settings
        const is_enabled = change.enabled ?? before.is_enabled
        const isSame = current.service.revision === service.revision
        applied = {
          candidates: remainingCandidates(current, removed, is_enabled && !change.force),
          is_enabled,
          protocol: isSame ? protocol : adjust(current as Found<S>),
        }
        const { state: now, service: old } = current
        if (change.serve_on === null) return [updateCommand(now, old, applied), ...accept(now)]
        const owner = requireStandby(current, change.serve_on, is_enabled)
        return [...updateAndAssign(now, old, applied, owner), ...accept(now)]
      })
    const added = all.slice(service.settings.candidates.length)
    const peers = added.map(one => one.peer)
    if (added.length === 0) await apply()
    else {
      await this.trials.run(volume, added, async accept => {
        await this.#ableAmong(volume, peers, false)
        await apply(accept)
      })
    }
    if (change.serve_on === null) return (await this.settle(volume)) as Found<S>
    const moved = await this.#untilMoved(volume, change.serve_on).catch(async thrown => {
      // After a timeout, the service is still starting.
      if (!(thrown instanceof ShoalError && thrown.code === 'conflict')) throw thrown
      const candidates = before.candidates.filter(one => !peers.includes(one.peer))
      await this.#revert(volume, applied, { ...before, candidates })
      throw thrown
    })
    return moved as Found<S>
  }

  /** Gives a service its `earlier` settings, unless another request has replaced the `applied` ones. */
  #revert(volume: number, applied: Settings, earlier: Settings): Promise<unknown> {
    const asStored = (settings: Settings) => JSON.parse(JSON.stringify(settings))
    return this.#revise(volume, async ({ state, service }) =>
      isDeepStrictEqual(asStored(service.settings), asStored(applied))
        ? [updateCommand(state, service, earlier)]
        : [],
    )
  }

  /**
   * Moves a service to the standby `peer`, and returns once that serves it.
   * @throws ShoalError `conflict` if that is no standby, or fails to start it; `timeout`.
   */
  async move(volume: number, peer: string): Promise<Found<Service>> {
    await this.#revise(volume, async found => {
      const { state, service } = found
      const owner = requireStandby(found, peer, service.settings.is_enabled)
      return owner === service.owner ? [] : [assignCommand(state, service, owner)]
    })
    return this.#untilMoved(volume, peer)
  }

  async #untilMoved(volume: number, peer: string): Promise<Found<Service>> {
    const settled = await this.settle(volume)
    requireOwner(settled, peer)
    return settled
  }

  /** Gives a former owner some time to report that it stands by. */
  async untilStandby(volume: number, peer: number): Promise<void> {
    const isDone = ({ state, service }: Found<Service>) =>
      !['starting', 'pending'].includes(candidateState(state, service, peer))
    await this.#waitFor(volume, this.#holdMs, isDone)
  }

  /**
   * Waits until the owner, if there is one, has applied the current settings. It need not serve them.
   * @throws ShoalError `timeout`.
   */
  async untilApplied(volume: number): Promise<void> {
    const { revision } = (await this.#current(volume)).service
    const isDone = ({ service }: Found<Service>) =>
      service.owner === null || (reportOf(service, service.owner)?.revision ?? 0) >= revision
    const found = await this.#waitFor(volume, 3 * this.#holdMs, isDone)
    if (isDone(found)) return
    const { state, service } = found
    throw new ShoalError(
      'timeout',
      `${peerName(state, service.owner)} has not confirmed the change`,
      {
        next: `check shoal status, and: ${serviceCommand(state, service, 'show')}`,
      },
    )
  }

  /** Waits until the current settings are served or, if they disable it, the volume is detached. */
  async settle(volume: number): Promise<Found<Service>> {
    const { service } = await this.#current(volume)
    return service.settings.is_enabled ? this.#untilServed(volume) : this.#untilDetached(volume)
  }

  /** `task` is the ID of the task of a first start. */
  async #untilServed(volume: number, task?: string): Promise<Found<Service>> {
    const { revision } = (await this.#current(volume)).service
    const isDone = ({ state, service }: Found<Service>) =>
      isServed(state, service) && reportOf(service, service.owner)!.revision >= revision
    const hasFailed = ({ state, service }: Found<Service>) =>
      isHopeless(state, service, revision, task !== undefined)
    const found = await this.#waitFor(
      volume,
      9 * this.#holdMs,
      one => isDone(one) || hasFailed(one),
    )
    if (isDone(found)) return found
    const { state, service } = found
    if (task && hasFailed(found)) throw startError(state, service)
    const title = serviceTitle(state, service)
    throw new ShoalError('timeout', `${title} has the new settings, but is not served yet`, {
      why: faultsOf(state, service),
      next: `check shoal status, and: ${serviceCommand(state, service, 'show')}`,
      data: { is_starting: true, ...(task && { task }) },
    })
  }

  /** The leader fences an owner that does not detach within twice the hold time. */
  async #untilDetached(volume: number): Promise<Found<Service>> {
    const isDone = ({ state, service }: Found<Service>) =>
      volumesOf(service).every(id => !volumeWithId(state, id)?.attachments.length)
    const stopMs =
      kindOf((await this.#current(volume)).service) === 'workload' ? stopLimitMs(this.#holdMs) : 0
    const found = await this.#waitFor(volume, stopMs + 4 * this.#holdMs, isDone)
    if (isDone(found)) {
      // A holder that was fenced has not confirmed the end of the workload (rule W1).
      const holder = isWorkload(found.service) && found.service.holder
      if (holder) await sleep(fenceWaitMs(holder.hold_ms))
      return found
    }
    const title = serviceTitle(found.state, found.service)
    throw new ShoalError('timeout', `${title} is disabled, but its volume is still attached`, {
      next: 'check shoal status, and repeat the command',
    })
  }

  /**
   * Stops a service, and deletes it. The volume is kept. Its address is held if clients may
   * be waiting for it, which those of a service that is not served do unnoticed.
   * @throws ShoalError `busy` if clients may be connected, unless `force` is set; `timeout`.
   */
  async delete(found: Found<NvmeExport | Share>, force: boolean, ask: AskSessions): Promise<void> {
    if (!force) await this.refuseIfInUse(found, ask)
    const { volume, settings } = found.service
    const { protocol } = settings
    const mayBeAwaited = force || !isServed(found.state, found.service)
    const address = protocol.type === 'nvme' ? protocol.nqn : shareHost(protocol)
    await markAwaited(this.cluster, volume, address)
    if (mayBeAwaited && protocol.type !== 'nvme')
      await holdName(this.cluster, { kind: 'share', name: address, owner: volume })
    await this.remove(volume)
    if (!mayBeAwaited) await retireAddress(volume, address, this.cluster)
  }

  /** Stops a service regardless of its clients, and deletes it. @throws ShoalError `timeout`. */
  async remove(volume: number): Promise<void> {
    await this.update(volume, ({ service }) => ({ ...service.settings, is_enabled: false }))
    const { service } = await this.#untilDetached(volume)
    await this.#revise(volume, async now => {
      if (now.service.epoch === service.epoch && !now.service.settings.is_enabled)
        return [deleteCommand(now.state, now.service)]
      const message = `${serviceTitle(now.state, service)} was enabled while it was being deleted`
      throw new ShoalError('conflict', message, { next: 'repeat the command' })
    })
    // If this fails, the document ends with its volume.
    await this.cluster
      .change(networkViews.edit(service.identity, () => undefined))
      .catch(() => undefined)
  }

  /** @throws ShoalError `busy` if clients may be connected. */
  async refuseIfInUse(found: Found<Service>, ask: AskSessions): Promise<void> {
    const sessions = await this.sessions(found, ask)
    const title = serviceTitle(found.state, found.service)
    const { protocol, is_enabled } = found.service.settings
    if (is_enabled && protocol.type === 'nvme' && protocol.transports.includes('rdma')) {
      throw new ShoalError('busy', `${title} may be in use: RDMA connections cannot be listed`, {
        next: 'disconnect the hosts, and use --force',
      })
    }
    if (sessions?.length === 0) return
    const clients = [...new Set(sessions?.map(one => parseHostPort(one)?.host))]
    const message = sessions
      ? `${title} is in use by ${clients.slice(0, 5).join(', ')}`
      : `${title} may be in use: ${peerName(found.state, found.service.owner)} did not reply`
    throw new ShoalError('busy', message, { next: 'disconnect the clients, or use --force' })
  }

  /** Returns the clients that are connected to the owner. */
  async sessions({ state, service }: Found<Service>, ask: AskSessions): Promise<Sessions> {
    if (service.owner === null) return []
    const { name } = volumeWithId(state, service.volume)!
    if (service.owner === this.selfId()) return connectionsOf(service, service.owner)
    return ask(peerName(state, service.owner), name)
  }

  /** Returns the clients of a volume's service that are connected to this peer. */
  async localSessions(name: string): Promise<string[]> {
    const state = await this.cluster.state()
    const service = serviceOf(state, findVolume(state, name).id)
    return service ? connectionsOf(service, this.selfId()) : []
  }

  async #current(volume: number): Promise<Found<Service>> {
    const state = await this.cluster.state()
    const service = serviceOf(state, volume)
    if (service) return { state, service }
    throw new ShoalError('not_found', 'the service has been deleted meanwhile')
  }

  /** Returns the last state that it has seen, also after a timeout. */
  async #waitFor(volume: number, limitMs: number, isDone: (found: Found<Service>) => boolean) {
    const probe = async () => {
      const found = await this.#current(volume)
      return isDone(found) ? found : undefined
    }
    return (await this.cluster.until(limitMs, probe)) ?? this.#current(volume)
  }
}

/**
 * Returns the candidates without the `removed` peers.
 * @throws ShoalError `conflict` if none remains or, with `mustContinue`, none could replace the owner.
 */
function remainingCandidates(
  { state, service }: Found<Service>,
  removed: number[],
  mustContinue: boolean,
) {
  const title = serviceTitle(state, service)
  const remaining = service.settings.candidates.filter(one => !removed.includes(one.peer))
  if (remaining.length === 0 && removed.length > 0) {
    throw new ShoalError('conflict', `${title} would have no peer`, {
      next: `add one with --add-peer, or: ${serviceCommand(state, service, 'delete')}`,
    })
  }
  const stateOf = ({ peer }: Candidate) => candidateState(state, service, peer)
  const losesOwner = isServed(state, service) && removed.includes(service.owner!)
  if (!mustContinue || !losesOwner || remaining.map(stateOf).some(isAble)) return remaining
  throw new ShoalError('conflict', `only ${peerName(state, service.owner)} can serve ${title}`, {
    why: remaining.map(one => `${peerName(state, one.peer)} is ${stateOf(one)}`).join('; '),
    next: 'repair or add another peer first, or use --force',
  })
}

/** Returns the TCP connections to a service on this machine, which is the peer `self`. */
export async function connectionsOf(service: Service, self: number | null) {
  if (isWorkload(service) && !isShare(service)) return []
  const { protocol, candidates } = service.settings
  const portal = candidates.find(one => one.peer === self)?.portal
  const local =
    protocol.type === 'nvme'
      ? parseHostPort(portal ?? '')
      : { host: shareHost(protocol), port: fileServers[protocol.kind].port }
  const sockets = local ? await socketsOn(local.port) : []
  const connected = sockets.filter(one => one.state === 'established' && one.host === local?.host)
  const isProbe = (remote: string) =>
    protocol.type !== 'nvme' && parseHostPort(remote)?.host === probeSource(shareHost(protocol))
  return connected
    .map(one => one.remote)
    .filter(one => !isProbe(one))
    .sort()
}

/** Refuses, before anything has changed, a move to a peer that the change cannot leave as a standby. */
function refuseAsOwner(
  { state, service }: Found<Service>,
  change: CommonChange,
  kept: Candidate[],
  nowMs: number,
): void {
  const { id, name } = findPeer(state, change.serve_on!)
  if (isWorkload(service) && isLeaving(state, id, nowMs))
    throw new ShoalError('conflict', `${name} is drained, or in maintenance`)
  const isEnabled = change.enabled ?? service.settings.is_enabled
  const isCandidate = kept.some(one => one.peer === id)
  if (isEnabled && isCandidate && candidateState(state, service, id) !== 'down') return
  throw new ShoalError('conflict', `${name} is not a standby of ${serviceTitle(state, service)}`, {
    next: serviceCommand(state, service, 'show'),
  })
}

/** Returns the ID of the peer `name`. @throws ShoalError `conflict` unless it is the owner or a standby. */
function requireStandby({ state, service }: Found<Service>, name: string, isEnabled: boolean) {
  const { id } = findPeer(state, name)
  const isReady = isEnabled && candidateState(state, service, id) === 'standby'
  if (id === service.owner || isReady) return id
  throw new ShoalError('conflict', `${name} is not a standby of ${serviceTitle(state, service)}`, {
    why: reportOf(service, id)?.error ?? null,
    next: serviceCommand(state, service, 'show'),
  })
}

/** A service whose start fails on the peer `name` is taken over by another candidate. */
function requireOwner({ state, service }: Found<Service>, name: string): void {
  const { id } = findPeer(state, name)
  if (service.owner === id) return
  throw new ShoalError('conflict', `${serviceTitle(state, service)} failed to move to ${name}`, {
    why: reportOf(service, id)?.error ?? null,
    next: `check where it is served, and retry: ${serviceCommand(state, service, 'show')}`,
  })
}
