// Implements `shoal export` for iSCSI, and `shoal volume reservation`. A target is part of the cluster
// state, and its gateways follow that by themselves (docs/internals/iscsi.md).

import { poll, sleep } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { refuseTwoRoles } from '../../../common/host-rules.ts'
import { isSnapshotName } from '../../../common/names.ts'
import { refuseIncomplete } from '../../../common/unfinished-imports.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import {
  type ClusterState,
  type HostAccess,
  type IscsiTarget,
  peerName,
} from '../../../data/state.ts'
import {
  clearAwaited,
  type ExportSwitch,
  isDisabledSinceRecovery,
  markAwaited,
  noteDisabledTarget,
  refuseIfAwaited,
  switchExport,
} from '../../../state/exports/awaited-addresses.ts'
import { refuseIfAttached } from '../../../state/exports/held-elsewhere.ts'
import { holdName, refuseIfHeld, reuseName } from '../../../state/exports/held-names.ts'
import { isPortalUp, portalOf, targetOf } from '../../../state/exports/iscsi.ts'
import { findVolume, volumeWithId } from '../../../state/lookups.ts'
import { findPeer } from '../../cluster/membership/peers.ts'
import { findHost, revocationMs } from './hosts.ts'
import { OpenLogins, writersOf } from './logins.ts'
import { type TargetView, targetView } from './target-view.ts'

const defaultGatewayCount = 3
const namePrefix = 'iqn.2026-12.dev.shoal'
const serveTimeoutMs = 30_000
const clearTimeoutMs = 20_000
const clearRepeatMs = 1_000
const pollMs = 50

/** The names of the types of persistent reservations, by their codes (SPC-4, 6.15.3.4). */
const reservationTypes: Record<number, string> = {
  1: 'write exclusive',
  3: 'exclusive access',
  5: 'write exclusive, registrants only',
  6: 'exclusive access, registrants only',
  7: 'write exclusive, all registrants',
  8: 'exclusive access, all registrants',
}

/** The parameters of `shoal export create --iscsi`. Without `peers`, the gateways are chosen. */
export interface NewTarget {
  volume: string
  hosts: string[]
  read_only_hosts: string[]
  peers: string[]
  target: string | null
  /** Use `target` although it is held for another volume. */
  reuse_name?: boolean | undefined
  /** Whether the export is served. With false, it is created disabled. */
  enabled?: boolean | undefined
}

/** The parameters of `shoal export set`. */
export interface TargetChange extends ExportSwitch {
  hosts: string[]
  read_only_hosts: string[]
  remove_hosts: string[]
  add_peers: string[]
  remove_peers: string[]
}

/**
 * Exports a volume over iSCSI, and returns once its reachable gateways serve it. Repeating the same
 * request returns the existing target.
 * @throws ShoalError `busy` if the volume is attached; `exists` if it has a different target;
 *   `conflict` if a gateway has no portal or the name is held; `timeout` if the target exists but is
 *   not served yet.
 */
export async function createTarget(cluster: ClusterPort, request: NewTarget): Promise<TargetView> {
  if (isSnapshotName(request.volume)) {
    throw new ShoalError('usage', 'a snapshot cannot be exported over iSCSI', {
      next: `export a clone of it: shoal volume clone ${request.volume} NAME`,
    })
  }
  const planned = planTarget(await cluster.state(), request)
  if (planned) {
    const { volume, access, claim } = planned
    if (!request.reuse_name) {
      const flags = {
        iscsi: true,
        host: request.hosts,
        'read-only-host': request.read_only_hosts,
        peer: request.peers,
        target: request.target,
      }
      await refuseIfAwaited(cluster, volume, { address: claim.name, flags })
      await new OpenLogins(cluster).refuse(volume, writersOf(access))
    }
    if (request.enabled === false) await noteDisabledTarget(cluster, volume.id)
    await cluster.change(now => planTarget(now, request)?.commands ?? [])
    if (request.reuse_name) await reuseName(cluster, claim)
  }
  return untilServed(cluster, request.volume)
}

/** Returns what creates the target, or null if it exists with the requested settings. */
function planTarget(state: ClusterState, request: NewTarget) {
  const volume = findVolume(state, request.volume)
  const access = accessOf(state, request)
  const named = request.peers.map(name => gatewayNamed(state, name))
  const existing = targetOf(state, volume.id)
  if (existing) {
    requireSame(existing, request, access, named)
    return null
  }
  refuseIncomplete(volume)
  refuseIfAttached(state, volume)
  const name = request.target?.toLowerCase() ?? defaultName(state, volume)
  const peers = named.length > 0 ? named : chooseGateways(state)
  const claim = { kind: 'iscsi', name, owner: volume.id } as const
  if (!request.reuse_name) refuseIfHeld(state, claim)
  const commands: Command[] = [{ type: 'create_target', volume: volume.id, name, peers, access }]
  if (request.enabled === false) {
    const unchanged = { add_peers: [], remove_peers: [], grant: [], revoke: [] }
    commands.push({ type: 'update_target', volume: volume.id, ...unchanged, is_enabled: false })
  }
  return { volume, access, claim, commands }
}

/**
 * Returns the default IQN of a volume's target, which contains the volume's ID. An initiator
 * reconnects to a deleted target indefinitely, and then resumes its writes. The ID keeps those away
 * from another volume that has taken the name.
 */
function defaultName(state: ClusterState, volume: { id: number; name: string }): string {
  return `${namePrefix}:${state.name}:${volume.name}:${volume.id}`.replaceAll('_', '-')
}

function requireSame(
  target: IscsiTarget,
  request: NewTarget,
  access: HostAccess[],
  peers: number[],
) {
  const isGranted = ({ host, read_only }: HostAccess) =>
    target.access.some(one => one.host === host && one.read_only === read_only)
  const isGateway = (peer: number) => target.gateways.some(one => one.peer === peer)
  const hasName = (request.target?.toLowerCase() ?? target.name) === target.name
  const hasState = (request.enabled ?? target.is_enabled) === target.is_enabled
  if (access.every(isGranted) && peers.every(isGateway) && hasName && hasState) return
  throw new ShoalError('exists', `${request.volume} is already exported with other settings`, {
    next: `change them with: shoal export set ${request.volume}`,
  })
}

/**
 * Returns the permissions of the named hosts.
 * @throws ShoalError `not_found`; `usage` if a host is in both lists.
 */
export function accessOf(
  state: ClusterState,
  request: Pick<NewTarget, 'hosts' | 'read_only_hosts'>,
) {
  const grant = (read_only: boolean) => (name: string) => ({
    host: findHost(state, name).name,
    read_only,
  })
  refuseTwoRoles(request.hosts, request.read_only_hosts)
  return [...request.hosts.map(grant(false)), ...request.read_only_hosts.map(grant(true))]
}

function gatewayNamed(state: ClusterState, name: string): number {
  const { id } = findPeer(state, name)
  if (portalOf(state, id)) return id
  throw new ShoalError('conflict', `${name} has no iSCSI portal`, {
    next: `shoal peer set ${name} --iscsi-portal ADDRESS`,
  })
}

/**
 * Returns up to three peers with working portals. It prefers other zones and racks than those already
 * chosen, and then the peers that serve the fewest targets.
 * @throws ShoalError `conflict` if there is none.
 */
export function chooseGateways(state: ClusterState): number[] {
  const served = Map.groupBy(
    state.iscsi.targets.flatMap(one => one.gateways),
    one => one.peer,
  )
  const load = ({ id }: { id: number }) => served.get(id)?.length ?? 0
  const candidates = state.peers.filter(
    ({ id, state: role }) => role === 'in' && portalOf(state, id) && isPortalUp(state, id),
  )
  const chosen: typeof candidates = []
  const sharing = (level: 'zone' | 'rack', { domains }: (typeof candidates)[number]) =>
    chosen.filter(one => domains[level] !== '' && one.domains[level] === domains[level]).length
  while (candidates.length > 0 && chosen.length < defaultGatewayCount) {
    candidates.sort(
      (a, b) =>
        sharing('zone', a) - sharing('zone', b) ||
        sharing('rack', a) - sharing('rack', b) ||
        load(a) - load(b),
    )
    chosen.push(candidates.shift()!)
  }
  if (chosen.length > 0) return chosen.map(one => one.id)
  throw new ShoalError('conflict', 'no peer has a working iSCSI portal', {
    next: 'for at least two peers: shoal peer set PEER --iscsi-portal ADDRESS',
  })
}

async function untilServed(cluster: ClusterPort, name: string): Promise<TargetView> {
  const served = await poll(serveTimeoutMs, pollMs, async () => {
    const view = await showTarget(cluster, name)
    const down = (await cluster.state()).peers.filter(one => one.state === 'down')
    const isAwaited = ({ peer, state }: TargetView['paths'][number]) =>
      state === 'starting' || (state === 'unreachable' && !down.some(one => one.name === peer))
    return view.paths.some(isAwaited) ? undefined : view
  })
  if (served) return served
  throw new ShoalError('timeout', `the export of ${name} exists, but not all gateways serve it`, {
    next: `check shoal status, and the paths: shoal export show ${name}`,
  })
}

function findTarget(state: ClusterState, name: string): IscsiTarget {
  const target = targetOf(state, findVolume(state, name).id)
  if (target) return target
  throw new ShoalError('not_found', `volume ${name} is not exported over iSCSI`, {
    next: 'list the exports: shoal export list',
  })
}

/**
 * Returns the target of a volume, with the sessions of the gateways that reply within a second.
 * @throws ShoalError `not_found`.
 */
export async function showTarget(cluster: ClusterPort, name: string): Promise<TargetView> {
  const state = await cluster.state()
  const target = findTarget(state, name)
  const status = await cluster.data.request('iscsi.status', { volume: target.volume })
  return targetView(state, target, status)
}

/**
 * Changes the hosts or the gateways of a target, or enables or disables it. A host that has lost
 * access can no longer write when this returns. Idempotent.
 * @throws ShoalError `not_found`; `conflict` if no gateway would remain, or if old hosts may be waiting;
 *   `busy` if it is to be disabled while initiators are logged in.
 */
export async function setTarget(cluster: ClusterPort, name: string, change: TargetChange) {
  const { target, command } = planUpdate(await cluster.state(), name, change)
  const { volume, grant, revoke } = command
  if (change.enabled === false && !change.force) await refuseIfInUse(cluster, name)
  if (change.enabled === false && target.is_enabled) await noteDisabledTarget(cluster, volume)
  const admitted = writersOf(grant).filter(host => !target.access.some(one => one.host === host))
  if (!change.reuse_name) await new OpenLogins(cluster).refuse({ id: volume, name }, admitted)
  const isOrderly =
    change.enabled === false && !change.force && (await new OpenLogins(cluster).areClosed(target))
  const apply = () => cluster.change(state => planUpdate(state, name, change).command)
  await switchExport(cluster, target, change, apply, isOrderly)
  const losesAccess = ({ host, read_only }: HostAccess) =>
    revoke.includes(host) || (!read_only && change.read_only_hosts.includes(host))
  if (target.access.some(losesAccess)) await sleep(revocationMs)
  return untilServed(cluster, name)
}

function planUpdate(state: ClusterState, name: string, change: TargetChange) {
  const target = findTarget(state, name)
  const add_peers = change.add_peers.map(peer => gatewayNamed(state, peer))
  const remove_peers = change.remove_peers.map(peer => findPeer(state, peer).id)
  const isLeft = target.gateways.some(one => !remove_peers.includes(one.peer))
  if (!isLeft && add_peers.length === 0 && change.enabled !== false) {
    throw new ShoalError('conflict', `${name} would have no gateway`, {
      next: `add one with --add-peer PEER, or add --disable --force until there is one; or end the export: shoal export delete ${name}`,
    })
  }
  const grant = accessOf(state, change)
  const revoke = change.remove_hosts.map(host => findHost(state, host).name)
  const { volume } = target
  const fields = { volume, add_peers, remove_peers, grant, revoke, is_enabled: change.enabled }
  if (change.enabled && !change.reuse_name) refuseIfRecovered(state, target, name)
  return { target, command: { type: 'update_target', ...fields } as const }
}

function refuseIfRecovered(state: ClusterState, target: IscsiTarget, name: string): void {
  if (target.is_enabled || !isDisabledSinceRecovery(state, target.volume)) return
  throw new ShoalError('conflict', `the cluster was recovered since ${name} was last served`, {
    why: 'hosts that were connected before would continue with their cached data and their waiting writes, although the volume may have changed',
    next: `stop or disconnect those hosts, and then: shoal export set ${name} --enable --reuse-name`,
  })
}

async function refuseIfInUse(cluster: ClusterPort, name: string): Promise<void> {
  const { paths } = await showTarget(cluster, name)
  const users = new Set(paths.flatMap(one => one.sessions).map(one => one.host ?? one.initiator))
  const silent = paths.filter(one => one.state === 'unreachable').map(one => one.peer)
  if (users.size === 0 && silent.length === 0) return
  const message =
    users.size > 0
      ? `${name} is in use by ${[...users].join(', ')}`
      : `${name} may be in use through ${silent.join(', ')}, which did not reply`
  throw new ShoalError('busy', message, { next: 'log the initiators out, or use --force' })
}

/**
 * Deletes a target with its reservations. Its name is held if initiators may be waiting for it, which
 * those of a disabled target do unnoticed.
 * @throws ShoalError `busy` if initiators may be logged in, unless `force` is set.
 */
export async function deleteTarget(cluster: ClusterPort, target: IscsiTarget, force: boolean) {
  const { volume, name, is_enabled } = target
  if (!force) await refuseIfInUse(cluster, volumeWithId(await cluster.state(), volume)!.name)
  const mayBeAwaited = force || !is_enabled || !(await new OpenLogins(cluster).areClosed(target))
  if (mayBeAwaited) {
    await holdName(cluster, { kind: 'iscsi', name, owner: volume })
    await markAwaited(cluster, volume, name)
  }
  await cluster.change(state => {
    if (targetOf(state, volume)?.id === target.id) return { type: 'delete_target', volume }
    throw new ShoalError('not_found', `export ${target.id} does not exist`, {
      next: 'list the exports: shoal export list',
    })
  })
  if (!mayBeAwaited) await clearAwaited(cluster, volume, name)
}

/**
 * Returns the SCSI reservations of a volume. A registration's `peer` is null if it covers all gateways.
 * @throws ShoalError `not_found`.
 */
export async function showReservations(cluster: ClusterPort, name: string) {
  await cluster.tryCatchUp()
  const state = await cluster.state()
  const { volume, gateways } = findTarget(state, name)
  const found = await cluster.data.request('iscsi.reservations', { volume })
  const peerOf = (tag: number) => {
    const gateway = gateways.find(one => one.tag === tag)
    return gateway ? peerName(state, gateway.peer) : `removed gateway ${tag}`
  }
  return {
    volume: name,
    generation: found.generation,
    type: reservationTypes[found.reservation_type ?? 0] ?? null,
    reserved_by: found.reserved_by,
    registrations: found.registrations.map(({ key, initiator, isid, tag, is_holder }) => ({
      key: `0x${key}`,
      initiator,
      isid,
      peer: tag === 0 ? null : peerOf(tag),
      holder: is_holder,
    })),
  }
}

/**
 * Removes all SCSI reservations and registrations of a volume. A gateway does so under the volume's
 * lock, unless the export is disabled.
 * @throws ShoalError `not_found`; `conflict` if a host has registered meanwhile; `timeout`.
 */
export async function clearReservations(cluster: ClusterPort, name: string): Promise<void> {
  const { generation } = await showReservations(cluster, name)
  const { volume } = findTarget(await cluster.state(), name)
  const changed = async () => {
    const found = await cluster.data.request('iscsi.reservations', { volume })
    return found.generation === generation ? undefined : found
  }
  const after = await poll(clearTimeoutMs, pollMs, async () => {
    if (!(await changed())) await cluster.data.request('iscsi.clear', { volume })
    return cluster.until(clearRepeatMs, changed)
  })
  if (!after) {
    throw new ShoalError('timeout', `no gateway has cleared the reservations of ${name} yet`, {
      why: 'that needs a running gateway and a quorum, and may still happen when they return',
      next: `if the gateways stay down, repeat this after: shoal export set ${name} --disable --force`,
    })
  }
  if (after.registrations.length > 0) {
    throw new ShoalError('conflict', `a host has changed the keys of ${name} meanwhile`, {
      next: `check them, and stop that host first: shoal volume reservation show ${name}`,
    })
  }
  const event = { code: 'reservations_cleared', subject: `volume ${volume}` }
  const message = `the SCSI reservations of ${name} were cleared`
  await cluster.recordEvent({ severity: 'warn', message, ...event })
}
