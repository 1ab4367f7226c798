// Computes the output of `shoal status` as a pure function of what the local peer knows. It
// collects the findings of the other modules in this folder and adds those about peers, disks and
// policies. The daemon gathers the input.

import type { Static } from 'typebox'
import { countPositions } from '../../../common/shards.ts'
import { downDisks, excludedDisks, type Observations } from '../../../data/presence.ts'
import type { DataStatus, TaskProgress, TimeReport } from '../../../data/protocol.ts'
import {
  type Address,
  type ClusterState,
  dataShards,
  hasMissingDisks,
  headPeer,
  isActive,
  memberNoun,
  type PeerRecord,
  type PolicyRecord,
  peerName,
  width,
} from '../../../data/state.ts'
import type { ClaimOutcome } from '../../../state/documents/tie-break.ts'
import { countReplicas } from '../../../state/holdings.ts'
import { policiesReadBy } from '../../../state/lookups.ts'
import { activeCounts, attachedVolumes } from '../../../state/volume-subsets.ts'
import { blockedIoFindings, blockingPeers, effectivePolicyState } from '../blocked-io.ts'
import { capacityView, type DiskCapacity } from '../capacity/capacity-view.ts'
import { type DiskSpaces, usedBytesOf } from '../capacity/disk-space.ts'
import { maxReplicasWithout } from '../placement-input.ts'
import { joinTasks } from '../tasks/join-tasks.ts'
import { layerTasks } from '../tasks/layer-tasks.ts'
import { bytesPerMember, rebuildId } from '../tasks/movement.ts'
import { type RunningScrub, scrubTasks } from '../tasks/scrub-tasks.ts'
import type { TaskView } from '../tasks/task-view.ts'
import {
  type Availability,
  availabilityOf,
  displayState,
  type PolicyState,
  volumesOf,
  volumesText,
  worstState,
} from '../views.ts'
import { ageFindings } from './age-findings.ts'
import { alertTargetFindings } from './alert-findings.ts'
import { authorityFindings } from './authority-findings.ts'
import { type CacheFailures, cacheFindings } from './cache-findings.ts'
import { type Subject, withCauses, zoneFindings } from './causes.ts'
import { certificateFindings } from './certificate-findings.ts'
import { clockFindings } from './clock-findings.ts'
import { commandFindings } from './command-findings.ts'
import { cutOffFindings, cutOffVolumes, exclusionFindings } from './cut-off-peers.ts'
import {
  closedStoreFindings,
  damagedIndexFindings,
  diskFullFindings,
  enlargedDiskFindings,
  type Fullness,
  nearlyFullFindings,
  outgrownBackupFindings,
  slowDiskFindings,
} from './disk-findings.ts'
import { hungDriveFindings, removedDriveFindings } from './drive-findings.ts'
import { failureDomainFindings } from './failure-domain-violations.ts'
import { iscsiFindings } from './iscsi-findings.ts'
import { labelFindings } from './label-findings.ts'
import { linkFindings, outsideNetworkFindings, type PathFaults } from './link-findings.ts'
import {
  type Liveness,
  livenessOf,
  reachAdvice,
  type Sightings,
  withReturnedPeers,
} from './liveness.ts'
import { type LoopFailures, loopFindings } from './loop-findings.ts'
import { lostBlockFindings } from './lost-blocks.ts'
import { lostRangeFindings } from './lost-ranges.ts'
import { lostWritesFinding } from './lost-writes.ts'
import { withMaintenance } from './maintenance-findings.ts'
import { marginFindings } from './margin-findings.ts'
import { mediaFindings } from './media-findings.ts'
import { downPeerAdvice, writeOffAdvice } from './offline-advice.ts'
import { keyFindings, reservationFindings } from './option-findings.ts'
import { type DiskQueues, overloadFindings } from './overload.ts'
import { projectFindings } from './project-findings.ts'
import { rebuildForecast } from './rebuild-forecast.ts'
import { shrinkAdvice, singleReplicaFindings } from './redundancy-findings.ts'
import { replacementAdvice, replacementFindings } from './replacement-findings.ts'
import type { FlapBackoff } from './resync-backoff.ts'
import { flappingFindings } from './resync-backoff.ts'
import { scheduleFindings } from './schedule-findings.ts'
import type { StatusSchema } from './schemas.ts'
import { serviceFindings } from './service-findings.ts'
import { recoveringFinding, unprotectedFindings } from './shard-findings.ts'
import { siteFindings } from './site-findings.ts'
import { type SmartData, smartFindings } from './smart-findings.ts'
import {
  makeRoomAdvice,
  noSpaceFindings,
  peerLossFindings,
  snapshotSpaceFindings,
  withRecycleBinAdvice,
} from './space-findings.ts'
import { assessLosses, survivalOf } from './survival.ts'
import { pausedTaskFindings, resumeRebuildAdvice } from './task-findings.ts'
import { claimFindings } from './tie-break-findings.ts'
import { unrepairedBlockFindings } from './unrepaired-blocks.ts'
import { voterFindings } from './voter-findings.ts'

/** A problem as the operator sees it: a stable code, a description, and the step to take next. */
export interface Reason {
  code: string
  message: string
  next: string
  /** Set if the maintenance of a peer explains it. No alert is sent for it. */
  planned?: boolean
  /** The index of the reason from which this one follows. `withCauses` sets it. */
  cause?: number
}

/** Severity of a finding. The cluster's health is that of its worst finding. */
export type Health = 'ok' | 'warn' | 'error'

/** The output of `shoal status`. */
export type StatusView = Static<typeof StatusSchema>

/**
 * The input of `clusterStatus`. Maps are keyed by disk ID and contain only the disks whose peer has
 * reported a value.
 */
export interface StatusInput extends Sightings {
  state: ClusterState
  spaces: DiskSpaces
  /** Median latency of small writes, in microseconds. */
  writeUs: ReadonlyMap<number, number>
  /** What each disk has run out of space for. */
  fullness: ReadonlyMap<number, Fullness>
  smart?: SmartData
  time?: TimeReport
  /** State of each disk's store. */
  storeStates: ReadonlyMap<number, string>
  /** The bytes to which each disk could be resized; at most its size if it was not enlarged. */
  possibleSizes?: ReadonlyMap<number, number>
  /** The IDs of the disks that have no room to back up the cluster state. */
  outgrownBackups?: ReadonlySet<number>
  /** The IDs of the disks on which thick volumes have reserved more than is free. */
  overcommitted?: ReadonlySet<number>
  queues?: DiskQueues
  /** The IDs of the disks on which a replica has lost an index page. */
  damagedIndexes?: ReadonlySet<number>
  /** The IDs of the disks whose drive or log device was removed. */
  removedDrives?: ReadonlySet<number>
  /** Current addresses of the local peer, if they could be determined. */
  addresses?: readonly Address[]
  /** Findings about the local peer that do not derive from the cluster state. */
  ownFindings?: readonly Finding[]
  /** The outcome of this peer's latest claim at the tie-breaker. */
  claim?: ClaimOutcome | undefined
  loopFailures?: LoopFailures
  cacheFailures?: CacheFailures
  pathFaults?: PathFaults
  tasks: readonly TaskProgress[]
  /** Scrubs that are reported as running anywhere in the cluster. */
  scrubs: readonly RunningScrub[]
  /** Flapping peers and disks whose resync is delayed. */
  backoffs: readonly FlapBackoff[]
  /** The cluster-wide rebuild, rebalance and drain tasks. */
  movement: readonly TaskView[]
  data: DataStatus
}

/** The input with the reconciled view of the peers, which replaces that of gossip. */
type View = StatusInput & Liveness

/** A reason together with its effect on the cluster's health. */
export interface Finding extends Reason {
  health: Health
  /** The parts that it concerns. It is listed under a more fundamental finding about one of them. */
  about?: readonly Subject[]
}

/** Returns the findings that derive from what each peer reports about its disks. */
function reportedDiskFindings({ state, ...input }: StatusInput): Finding[] {
  return [
    ...closedStoreFindings(state, input.storeStates, input.self),
    ...smartFindings(state, input.smart),
    ...slowDiskFindings(state, input.writeUs),
    ...mediaFindings(state, input.spaces),
    ...overloadFindings(state, input.queues ?? new Map()),
    ...diskFullFindings(state, input.fullness),
    ...reservationFindings(state, input.overcommitted ?? new Set()),
    ...damagedIndexFindings(state, input.damagedIndexes ?? new Set()),
    ...outgrownBackupFindings(state, input.outgrownBackups ?? new Set()),
    ...cacheFindings(state, input.cacheFailures, input.presenceOf),
  ]
}

/** Returns the findings about the ways in which clients reach volumes. */
function accessFindings(state: ClusterState): Finding[] {
  const fronts = [...iscsiFindings(state), ...serviceFindings(state), ...labelFindings(state)]
  return [...fronts, ...authorityFindings(state)]
}

/** Returns the findings about data that is lost, or could be. */
function dataFindings(state: ClusterState): Finding[] {
  return [
    ...singleReplicaFindings(state),
    ...lostBlockFindings(state),
    ...lostRangeFindings(state),
    ...unrepairedBlockFindings(state),
    ...failureDomainFindings(state),
  ]
}

/** Returns the findings about peers and the network. `current` includes the peers that have returned. */
function reachabilityFindings(current: ClusterState, view: View): Finding[] {
  const { state } = view
  return [
    ...zoneFindings(current, view),
    ...peerFindings(current, view),
    ...blockedIoFindings(state, view.presenceOf, view.isRunning),
    ...cutOffFindings(state),
    ...exclusionFindings(state),
    ...linkFindings(state, view.pathFaults ?? new Map()),
    ...outsideNetworkFindings(state),
    ...silentPeerFindings(view),
  ]
}

/** Computes the cluster's health, its reasons, summary counts and running tasks. */
export function clusterStatus(reported: StatusInput): StatusView {
  const input: View = { ...reported, ...livenessOf(reported.state, reported) }
  const { state, spaces } = input
  const current = withReturnedPeers(state, input)
  const seen = observationsOf(input)
  const capacity = capacityView(state, spaces, seen)
  const losses = assessLosses(state, seen, input.pathFaults ?? new Map())
  const away = downDisks(state)
  const availabilities = state.policies.map(policy => availabilityOf(policy, away))
  const consensus = voterFindings(current, input.self, input, input.addresses)
  const others = [
    ...(input.ownFindings ?? []),
    ...claimFindings(state, input.self, input.claim),
    ...reachabilityFindings(current, input),
    ...loopFindings(state, input.loopFailures ?? new Map(), input.presenceOf),
    ...commandFindings(state, input.time?.time_ms ?? state.time_ms),
    ...[clockFindings, certificateFindings].flatMap(find => find(state, input.time)),
    ...allDiskFindings(input, capacity.disks),
    ...noSpaceFindings(input.movement),
    ...snapshotSpaceFindings(state),
    ...pausedTaskFindings(state),
    ...siteFindings(state, input.time?.time_ms ?? state.time_ms, input.time?.offset_ms ?? 0),
    ...scheduleFindings(state, input.time?.time_ms ?? state.time_ms),
    ...accessFindings(state),
    ...keyFindings(state, input.time?.time_ms ?? state.time_ms),
    ...alertTargetFindings(state),
    ...peerLossFindings(capacity.policies),
    ...policyFindings(input, availabilities),
    ...dataFindings(state),
    ...marginFindings(state, losses),
    ...ageFindings(state, input.time?.time_ms ?? state.time_ms),
    ...projectFindings(state),
    ...flappingFindings(state, input.backoffs),
    ...movementFindings(input.movement),
    ...replacementFindings(state),
  ]
  // A refused clone opens no disk and has a stale state, so any other advice would be wrong.
  const own = state.duplicate ? consensus : [...consensus, ...withRecycleBinAdvice(state, others)]
  const now = { nowMs: input.time?.time_ms ?? state.time_ms, presenceOf: input.presenceOf }
  const findings = withCauses(current, withMaintenance(state, own, now), input)
  return {
    health: worst(findings.map(finding => finding.health)),
    reasons: findings.map(toReason),
    ...(losses.length > 0 && { survival: survivalOf(losses) }),
    cluster: {
      name: state.name,
      id: state.cluster_id,
      map_epoch: state.map_epoch,
      leader: state.peers.find(peer => peer.id === state.leader)?.name ?? null,
    },
    peers: current.peers.map(peer => ({
      name: peer.name,
      state: displayState(state, peer, input.presenceOf(peer.id)),
    })),
    disks: {
      total: state.disks.length,
      in: state.disks.filter(disk => disk.state === 'in' && !away.has(disk.id)).length,
      down: away.size,
    },
    capacity: capacitySummary(capacity),
    volumes: volumeCounts(input, availabilities),
    tasks: allTasks(input, bytesPerMember(state, usedBytesOf(spaces))),
  }
}

function observationsOf({ self, presenceOf, storeStates }: View): Observations {
  return {
    self,
    isPeerUnreachable: id => presenceOf(id) === 'down',
    storeState: id => storeStates.get(id),
  }
}

function capacitySummary({ raw, policies }: ReturnType<typeof capacityView>) {
  return {
    ...raw,
    policies: policies.map(({ name, available, limited_by }) => ({ name, available, limited_by })),
  }
}

/** Returns a finding as the API shows it. */
export function toReason({ health, code, message, next, planned, cause }: Finding) {
  const optional = { ...(planned && { planned }), ...(cause !== undefined && { cause }) }
  return { code, severity: health, message, next, ...optional }
}

function allDiskFindings(input: StatusInput, capacities: readonly DiskCapacity[]): Finding[] {
  const { state } = input
  return [
    ...missingDiskFindings(state),
    ...unreportedDiskFindings(state),
    ...removedDriveFindings(state, input.removedDrives ?? new Set()),
    ...hungDriveFindings(state, input.storeStates),
    ...diskFindings(state),
    ...reportedDiskFindings(input),
    ...nearlyFullFindings(state, capacities, input.fullness),
    ...enlargedDiskFindings(state, input.possibleSizes ?? new Map()),
  ]
}

function allTasks(input: StatusInput, memberBytes: number): TaskView[] {
  return [
    ...input.movement,
    ...input.tasks.map(taskView),
    ...joinTasks(input.data, memberBytes),
    ...scrubTasks(input.state, input.scrubs),
    ...layerTasks(input.state),
  ]
}

function volumeCounts(
  { state, presenceOf, isRunning }: View,
  availabilities: Availability[],
): StatusView['volumes'] {
  const cutOff = cutOffVolumes(state)
  // A peer that runs although it is down has clients, but reaches no leader and not all replicas.
  const isolated = state.peers.filter(peer => peer.state === 'down' && isRunning(peer.id))
  for (const volume of state.reachable ? attachedVolumes(state) : [])
    if (isolated.some(peer => peer.id === headPeer(volume))) cutOff.add(volume.id)
  const ofPolicy = new Map(
    state.policies.map((policy, i) => [
      policy.id,
      effectivePolicyState(state, policy, presenceOf, availabilities[i]!.state),
    ]),
  )
  const total = [...activeCounts(state).values()].reduce((sum, count) => sum + count, 0)
  const isHealthy =
    cutOff.size === 0 &&
    ![...ofPolicy.values()].some(one => ['degraded', 'blocked', 'empty'].includes(one))
  if (isHealthy) return { total, degraded: 0, blocked: 0 }
  const states = state.volumes
    .filter(isActive)
    .map(volume =>
      cutOff.has(volume.id)
        ? 'blocked'
        : worstState(policiesReadBy(state, volume).map(id => ofPolicy.get(id)!)),
    )
  const count = (...wanted: PolicyState[]) => states.filter(one => wanted.includes(one)).length
  return { total, degraded: count('degraded'), blocked: count('blocked', 'empty') }
}

/** Returns the highest severity. */
export function worst(healths: Health[]): Health {
  if (healths.includes('error')) return 'error'
  return healths.includes('warn') ? 'warn' : 'ok'
}

function peerFindings(state: ClusterState, { self, isRunning, presenceOf }: View): Finding[] {
  // A draining peer is never marked down. Its absence matters until it is empty and has no vote.
  const hasFailedInDrain = ({ id, state: recorded }: PeerRecord) => {
    if (recorded !== 'draining' || presenceOf(id) !== 'down' || isRunning(id)) return false
    if (state.voters.includes(id)) return true
    const held = countReplicas(state)
    return state.disks.some(disk => disk.peer === id && held(disk.id).pgs > 0)
  }
  return state.peers
    .filter(peer => peer.state === 'down' || hasFailedInDrain(peer))
    .filter(peer => !hasMissingDisks(state, peer.id))
    .map(peer => (isRunning(peer.id) ? isolatedFinding(peer, self) : downFinding(state, peer)))
}

/** The local peer is evidently running, so starting it is not the advice. */
const checkOwnNetwork = "if this persists, check this peer's network: shoal doctor"

function isolatedFinding({ id, name }: PeerRecord, self: number | null): Finding {
  const message = `peer ${name} is running, but the cluster considers it down`
  const repair = `if this persists, repair the network between ${name} and the leader: shoal peer links ${name}`
  return {
    health: 'warn',
    code: 'peer_down',
    message,
    next: id === self ? checkOwnNetwork : repair,
    about: [`peer ${id}`],
  }
}

/** Once a peer's replicas are being rebuilt elsewhere, starting it is no longer the advice. */
function downFinding(state: ClusterState, peer: PeerRecord): Finding {
  const { id, name } = peer
  const own = state.disks.filter(disk => disk.peer === id)
  const isGivenUp = own.length > 0 && own.every(disk => disk.state === 'out')
  const detail = isGivenUp ? ': its replicas are being rebuilt elsewhere' : ''
  return {
    health: 'warn',
    code: 'peer_down',
    message: `peer ${name} is down${detail}${rebuildForecast(state, own)}`,
    next: replacementAdvice(state, peer) ?? downPeerAdvice(state, name, own, isGivenUp),
    about: [`peer ${id}`],
  }
}

/** Reports peers that are `in` although no gossip has arrived from them for a long time. */
function silentPeerFindings({ state, presenceOf }: StatusInput): Finding[] {
  // Without a leader, such a peer is shown as down, and the lack of a leader is the finding.
  if (!state.reachable) return []
  return state.peers
    .filter(peer => peer.state === 'in' && presenceOf(peer.id) === 'down')
    .map(peer => ({
      health: 'warn' as const,
      code: 'peer_silent',
      message: `no gossip received from peer ${peer.name}, although the leader considers it up`,
      next: `check the daemon on ${peer.name}, and that its gossip.listen address is reachable`,
    }))
}

function missingDiskFindings(state: ClusterState): Finding[] {
  return state.disks
    .filter(disk => state.missing.includes(disk.id))
    .map(disk => ({
      health: 'error' as const,
      code: 'disk_missing',
      message:
        `disk ${disk.id} (${disk.path}) has been missing since the cluster was restored from ` +
        'its disks: volumes with a replica on it are blocked',
      next:
        'on the peer that has it: shoal disk add PATH --existing; ' +
        `if it is permanently lost: shoal disk remove ${disk.id} --force`,
      about: [`disk ${disk.id}` as const],
    }))
}

function unreportedDiskFindings(state: ClusterState): Finding[] {
  // The cluster waits for missing disks without a limit, and they have their own findings.
  if (!state.unreported?.length || state.missing.length > 0) return []
  const names = state.unreported.map(id => `disk ${id}`).join(', ')
  return [
    {
      health: 'error',
      code: 'disks_unreported',
      message: `the cluster was just recovered; volumes are blocked until replicas are reported by ${names}`,
      next: 'start all remaining peers; after a few seconds the cluster continues without the others',
    },
  ]
}

function diskFindings(state: ClusterState): Finding[] {
  return state.disks
    .filter(disk => disk.state === 'down')
    .map(disk => ({
      health: 'warn' as const,
      code: 'disk_down',
      message: `disk ${disk.id} (${disk.path}) on ${peerName(state, disk.peer)} is down${rebuildForecast(state, [disk])}`,
      next:
        `on ${peerName(state, disk.peer)}: shoal disk show ${disk.id} gives the cause; if the disk is ` +
        `permanently lost: ${writeOffAdvice(state, [disk], `shoal disk remove ${disk.id}`)}`,
      about: [`disk ${disk.id}` as const],
    }))
}

function policyFindings(view: View, availabilities: readonly Availability[]): Finding[] {
  const { state, presenceOf, movement } = view
  const lacksSpace = movement.some(task => task.id === rebuildId && task.state === 'no_space')
  return state.policies.flatMap((policy, i) => {
    const availability = availabilities[i]!
    const advice = () => adviceFor(view, policy, lacksSpace)
    const about = (): Subject[] => [
      `policy ${policy.id}`,
      ...[...missingMembers(policy, downDisks(state))].map(id => `disk ${id}` as const),
    ]
    const isBeingBuilt = isUnusedAndGrowing(state, policy, availability)
    if (availability.state === 'blocked' && !isBeingBuilt) {
      const lost = lostWritesFinding(state, policy)
      if (lost) return [lost]
      const recovering = recoveringFinding(state, policy, advice)
      if (recovering) return [recovering]
      // The `io_waits` finding covers this case, and adds that reads are blocked too.
      const isReported = blockingPeers(state, policy, presenceOf).length > 0
      if (isReported) return []
      return [{ ...blockedFinding(state, policy, availability, advice()), about: about() }]
    }
    if (availability.state === 'degraded' || isBeingBuilt) {
      const degraded = { ...degradedFinding(state, policy, availability, advice()), about: about() }
      return [degraded, ...unprotectedFindings(state, policy, availability, degraded.next)]
    }
    if (availability.state === 'empty') return [emptyFinding(policy)]
    return []
  })
}

/** A policy without volumes requires its new replicas at once, as after a join. That blocks no client. */
function isUnusedAndGrowing(
  state: ClusterState,
  policy: PolicyRecord,
  availability: Availability,
): boolean {
  if (availability.state !== 'blocked' || availability.unreadable > 0) return false
  return volumesOf(state, policy.id).length === 0 && downDisks(state).size === 0
}

function blockedFinding(
  state: ClusterState,
  policy: PolicyRecord,
  { unreadable }: Availability,
  advice: string,
): Finding {
  const lack =
    dataShards(policy) === 1
      ? 'no available replica'
      : `fewer than ${dataShards(policy)} available shards`
  const reads =
    unreadable === 0
      ? 'reads still work'
      : `reads are also blocked in ${unreadable} placement groups with ${lack}`
  return {
    health: 'error',
    code: 'writes_blocked',
    message:
      `${volumesText(state, policy)}: writes are blocked, fewer than ${policy.min_in_sync} ${memberNoun(policy)}s are ` +
      `available and in sync; ${reads}`,
    next:
      unreadable === 0
        ? advice
        : `${advice}; if the data is permanently lost: shoal policy recover ${policy.name}`,
  }
}

const waitForResync = 'wait for the resync to finish'

function degradedFinding(
  state: ClusterState,
  policy: PolicyRecord,
  { short }: Availability,
  advice: string,
): Finding {
  const { pgs } = policy
  const isJoining = pgs.some(pg => pg.joining !== null)
  return {
    health: 'warn',
    code: 'degraded',
    message:
      `${volumesText(state, policy)}: ${short} of ${pgs.length} placement groups have ` +
      `fewer than ${width(policy)} ${memberNoun(policy)}s available and in sync`,
    next: isJoining ? waitForResync : advice,
  }
}

function emptyFinding(policy: PolicyRecord): Finding {
  return {
    health: 'warn',
    code: 'no_placement',
    message: `policy ${policy.name} has no disks to place data on`,
    next: `add disks on at least ${width(policy)} peers: shoal disk add DEV`,
  }
}

/** Returns the IDs of the disks that are out of sync in some PG of the policy, or are among `away`. */
function missingMembers({ pgs }: PolicyRecord, away: ReadonlySet<number>): Set<number> {
  const missing = new Set<number>()
  for (const { members, in_sync } of pgs) {
    for (const disk of members) if (!in_sync.includes(disk) || away.has(disk)) missing.add(disk)
  }
  return missing
}

/**
 * Returns the step that restores the policy's missing replicas, as far as it can be determined.
 * `lacksSpace` means that the rebuild has stopped, so waiting would not help.
 */
function adviceFor(
  { state, self, isRunning }: View,
  policy: PolicyRecord,
  lacksSpace: boolean,
): string {
  const away = downDisks(state)
  const excluded = excludedDisks(state)
  const missing = missingMembers(policy, away)
  const peers = new Map<number | null, PeerRecord>()
  const down: number[] = []
  let isRebuilding = false
  for (const disk of state.disks) {
    const peer = state.peers.find(one => one.id === disk.peer)
    if (!missing.has(disk.id)) continue
    if (disk.state === 'out' || peer?.state === 'out') isRebuilding = true
    else if (peer && (peer.state !== 'in' || excluded.has(disk.id))) peers.set(peer.id, peer)
    else if (disk.state === 'down') down.push(disk.id)
  }
  const isSelfDown = peers.delete(self)
  const others = [...peers.values()]
  const areBack = peers.size + Number(isSelfDown) > 0 && others.every(peer => isRunning(peer.id))
  if (areBack && !state.reachable)
    return 'the replicas are resynced once this peer reaches a leader'
  // A peer that is excluded, but not down, holds a lease.
  const runs = (id: number) => isRunning(id) || peers.get(id)?.state === 'in'
  if (others.length > 0) return reachAdvice(others, runs)
  if (isSelfDown) return checkOwnNetwork
  if (down.length > 0) return `check the disks that are down: ${down.join(', ')}`
  if (lacksSpace) return makeRoomAdvice
  if (state.tasks.is_rebuild_paused) return resumeRebuildAdvice
  if (isRebuilding) return `wait for the ${memberNoun(policy)}s to be rebuilt on other disks`
  // Every PG has all its members, and none of them is down.
  if (policy.pgs.every(pg => countPositions(pg, pg.members) >= width(policy))) return waitForResync
  const places = maxReplicasWithout(state, away)(policy)
  if (places >= width(policy)) return `wait for the ${memberNoun(policy)}s to be created`
  return `add disks on more peers: shoal disk add DEV${shrinkAdvice(state, policy, places)}`
}

/** Converts a task that the data process reported. Such tasks have no rate or time estimate. */
export function taskView(task: TaskProgress): TaskView {
  const { id, kind, state, done, total, unit, message } = task
  const unmeasured = { rate: null, eta_seconds: null, members_left: null }
  return { id, kind, state, done, total, unit, message, ...unmeasured }
}

/** Reports blocked tasks, which do not finish without the operator's help. A replacement has its own finding. */
function movementFindings(movement: readonly TaskView[]): Finding[] {
  return movement
    .filter(task => task.state === 'blocked' && task.kind !== 'replace')
    .map(task => ({
      health: 'warn' as const,
      code: 'placement_blocked',
      message: task.message ?? task.id,
      next:
        task.kind === 'drain'
          ? 'add disks that the policies can use, or cancel the drain; to continue with fewer peers: shoal policy set POLICY --replicas N; to exchange a peer: shoal peer replace OLD NEW'
          : 'correct the rack and zone of the peers named above: shoal peer set PEER --domain rack=RACK,zone=ZONE',
    }))
}
