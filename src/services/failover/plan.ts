// Decides which peer owns each floating service (docs/internals/failover.md, rules F1 and F2). It is
// a pure function of the cluster state and of what the leader observes; `Coordinator` calls it.

import { invariant } from '../../common/invariant.ts'
import { mutant } from '../../common/mutants.ts'
import type { Command } from '../../data/command.ts'
import { isExcluded } from '../../data/presence.ts'
import { type ClusterState, peerName } from '../../data/state.ts'
import { viewsOf, whyIsolated } from '../../state/exports/client-networks.ts'
import {
  allServices,
  candidateState,
  isAble,
  isUnsupervised,
  isWorkload,
  kindOf,
  nvmeExportsOf,
  reportOf,
  type Service,
  serviceTitle,
  volumesOf,
} from '../../state/exports/services.ts'
import type { Workload } from '../../state/exports/workloads.ts'
import { currentWorkload } from '../../state/exports/workloads.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { withheldVolumes } from '../../state/sites.ts'
import { assignCommand, superviseCommand } from './changes.ts'

/** What the leader observes. */
export interface FailoverInput {
  state: ClusterState
  /** The cluster time. */
  nowMs: number
  /** The result of `holdTimeMs`. */
  holdMs: number
  /** The peers that have a lease. */
  live: ReadonlySet<number>
  /** The peers whose lease is over. A new leader counts a peer as neither for a while. */
  lapsed: ReadonlySet<number>
  /** The peers whose control process does not respond. */
  silent: ReadonlySet<number>
  /** For how long the leader has seen the assignment of each workload, by its identity. */
  agesMs?: ReadonlyMap<string, number>
}

/**
 * Why a peer cannot serve, with the `reason` for the event log.
 *
 * - `silent` may be a fault of the leader's own gossip, to which all other peers then seem silent.
 * - `cut_off` only applies to a peer with blocked I/O, so a standby behind the same link lacks it.
 * - `leaving` moves only a workload, and only to a peer that is a first choice.
 * - `isolated` from its clients, which justifies a move only to a first choice that reaches them.
 */
interface Fault {
  kind: 'lapsed' | 'removed' | 'cut_off' | 'failed' | 'overdue' | 'silent' | 'leaving' | 'isolated'
  reason: string
}

/** Returns for how long an owner serves without a confirmation from the leader (rule F3). */
export function holdTimeMs(leaseMs: number): number {
  return Math.max(10_000, 5 * leaseMs)
}

/** Returns how long after the fence a workload is certain to have been paused or killed (rule W1). */
export function fenceWaitMs(holdMs: number): number {
  return 1.2 * holdMs
}

/** Returns how long the orderly stop of a workload may take (rule W3). */
export function stopLimitMs(holdMs: number): number {
  return 9 * holdMs
}

/** Returns for how long a workload stays paused without a permission, before it is killed (rule W2). */
export function pauseLimitMs(holdMs: number): number {
  return 6 * holdMs
}

/** Returns whether a peer is being drained, or is in maintenance at the cluster time `nowMs`. */
export function isLeaving(state: ClusterState, peer: number, nowMs: number): boolean {
  const record = state.peers.find(one => one.id === peer)!
  return record.state === 'draining' || record.maintenance_until_ms > nowMs
}

/** A step of the cluster time does not correct a document, so a workload has no time in its record. */
function assignmentAgeMs({ nowMs, agesMs }: FailoverInput, service: Service): number {
  return isWorkload(service) ? (agesMs?.get(service.identity) ?? 0) : nowMs - service.assigned_ms
}

/** The commands that change one service, which are committed together. */
export interface FailoverStep {
  service: Service
  commands: Command[]
}

/** Returns the steps that are due. */
export function planFailover(input: FailoverInput): FailoverStep[] {
  const loads = new Map<number | null, number>()
  const count = (peer: number | null) => loads.set(peer, (loads.get(peer) ?? 0) + 1)
  for (const service of allServices(input.state)) count(service.owner)
  const commandsFor = (service: Service) => {
    if (isWorkload(service) && hasExpired(service, input.nowMs))
      return [superviseCommand(input.state, service)]
    const fault = service.owner === null ? null : ownerFault(input, service, service.owner)
    const needsOwner = service.settings.is_enabled && (service.owner === null || fault !== null)
    const successor = needsOwner ? chooseSuccessor(input, service, fault, loads) : undefined
    if (successor === undefined)
      return volumesOf(service).flatMap(volume => fenceOverdue(input, service, volume))
    invariant(service.settings.is_enabled, 'a disabled service gets no new owner')
    count(successor)
    return assign(input.state, service, successor, fault)
  }
  return allServices(input.state)
    .map(service => ({ service, commands: commandsFor(service) }))
    .filter(step => step.commands.length > 0)
}

/** Returns the commands of a step, or none if its service has changed since it was planned. */
export function confirmStep(state: ClusterState, { service, commands }: FailoverStep): Command[] {
  // This names the epoch that it expects. Reading the table would conflict with the report of any export.
  if (commands[0]!.type === 'assign_service') return commands
  const current = isWorkload(service)
    ? currentWorkload(state, service)
    : nvmeExportsOf(state).find(one => one.id === service.id)
  return current?.epoch === service.epoch && current.revision === service.revision ? commands : []
}

function hasExpired({ settings }: Workload, nowMs: number): boolean {
  return nowMs >= (settings.protocol.unsupervised_until_ms ?? Infinity)
}

/** Returns why `peer` cannot serve, whatever it has reported, or null. */
function peerFault(input: FailoverInput, peer: number): Fault | null {
  const { state, lapsed } = input
  if (lapsed.has(peer)) return { kind: 'lapsed', reason: 'its lease is over' }
  if (state.peers.some(one => one.id === peer && one.state === 'out'))
    return { kind: 'removed', reason: 'it is being removed' }
  if (state.faults.cut_offs.some(([from]) => from === peer))
    return { kind: 'cut_off', reason: 'it cannot reach all disks' }
  return null
}

function ownerFault(input: FailoverInput, service: Service, owner: number): Fault | null {
  const report = reportOf(service, owner)
  if (report?.phase === 'failed' || report?.phase === 'unfit')
    return { kind: 'failed', reason: report.error ?? 'it failed' }
  const isOverdue = assignmentAgeMs(input, service) > 3 * input.holdMs
  if (report?.epoch !== service.epoch && isOverdue)
    return { kind: 'overdue', reason: 'it did not start the service' }
  // The kernel serves NVMe without a control process, but a floating address expires.
  const isSilent = input.silent.has(owner) && kindOf(service) !== 'nvme'
  const silence: Fault = { kind: 'silent', reason: 'its daemon does not respond' }
  const fault = peerFault(input, owner) ?? (isSilent ? silence : null)
  if (fault) return fault
  if (isWorkload(service) && isLeaving(input.state, owner, input.nowMs))
    return { kind: 'leaving', reason: 'it is drained, or in maintenance' }
  const isolation = isUnsupervised(service) ? null : whyIsolated(input.state, service, owner)
  return isolation === null ? null : { kind: 'isolated', reason: isolation }
}

function chooseSuccessor(
  input: FailoverInput,
  service: Service,
  fault: Fault | null,
  loads: ReadonlyMap<number | null, number>,
): number | undefined {
  const { state, live, silent, nowMs } = input
  const isEligible = (peer: number) =>
    peer !== service.owner &&
    live.has(peer) &&
    !(fault?.kind === 'silent' && silent.has(peer)) &&
    !(fault?.kind === 'cut_off' && isExcluded(state, peer)) &&
    isAble(candidateState(state, service, peer)) &&
    peerFault(input, peer) === null
  const isSecondChoice = (peer: number) => {
    const { phase, error } = reportOf(service, peer)!
    const hasFault = phase !== 'standby' || error !== null || silent.has(peer)
    const isIsolated = whyIsolated(state, service, peer) !== null
    return Number(hasFault || isIsolated || isLeaving(state, peer, nowMs))
  }
  const load = (peer: number) => loads.get(peer) ?? 0
  const eligible = service.settings.candidates.map(one => one.peer).filter(isEligible)
  const rank = (peer: number) => (isExcluded(state, peer) ? 2 : isSecondChoice(peer))
  const isWorthTheMove = (peer: number) => {
    if (fault?.kind === 'leaving') return rank(peer) === 0
    if (fault?.kind !== 'isolated') return true
    const views = viewsOf(state, service)
    const hasNoCarrier = views.get(service.owner!)?.host === null
    const view = views.get(peer)
    const isBetter = view?.state === 'connected' || (hasNoCarrier && Boolean(view?.host))
    return rank(peer) === 0 && isBetter
  }
  const choices = eligible.filter(isWorthTheMove)
  return choices.sort((a, b) => rank(a) - rank(b) || load(a) - load(b))[0]
}

function assign(
  state: ClusterState,
  service: Service,
  owner: number,
  fault: Fault | null,
): Command[] {
  const command = assignCommand(state, service, owner, fault === null || fault.kind === 'leaving')
  if (fault === null) return [command]
  const [from, to] = [peerName(state, service.owner), peerName(state, owner)]
  const move = `${serviceTitle(state, service)} moves from ${from} to ${to}`
  const message = `${move}: ${fault.reason}`.slice(0, 255)
  const subject = `volume ${service.volume}`
  return [
    command,
    { type: 'record_event', severity: 'warn', code: 'service_moved', message, subject },
  ]
}

/**
 * A former owner that keeps its lease but not its promise to detach must not block the new one. One
 * whose daemon is silent gets no time: its address expires, and its NFS server would then delete the
 * clients that no longer reach it from the volume, so that they could not reclaim their locks.
 */
function fenceOverdue(input: FailoverInput, service: Service, volume: number): Command[] {
  const { state, holdMs, silent } = input
  if (mutant('NeverFences')) return []
  const held = volumeWithId(state, volume)?.attachments[0]
  if (!held || held.peer === service.owner) return []
  // The attachment of a mirror's secondary belongs to the transfer of a recovery point.
  if (withheldVolumes(state).has(volume)) return []
  const hasSilentServer = silent.has(held.peer) && kindOf(service) !== 'nvme'
  const mayBeStopping = kindOf(service) === 'workload' && peerFault(input, held.peer) === null
  const limitMs = 2 * holdMs + (mayBeStopping ? stopLimitMs(holdMs) : 0)
  if (!hasSilentServer && assignmentAgeMs(input, service) < limitMs) return []
  const { generation } = held
  return [{ type: 'fence_attachment', volume, generation, reason: 'ordered', head_epoch: null }]
}
