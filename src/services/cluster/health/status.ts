// Computes the output of `shoal status` as a pure function of what the local peer knows. The features
// supply their own findings. This folder adds what would be survived, and groups the findings by cause.

import type { Static } from 'typebox'
import { toShoalError } from '../../../common/errors.ts'
import type { Finding, Health } from '../../../common/finding.ts'
import { downDisks, type Observations, unrecordedAbsences } from '../../../data/presence.ts'
import type { DataStatus, TaskProgress, TimeReport } from '../../../data/protocol.ts'
import { type ClusterState, headPeer, isActive, peerName } from '../../../data/state.ts'
import { policiesReadBy } from '../../../state/lookups.ts'
import { activeCounts, attachedVolumes } from '../../../state/volume-subsets.ts'
import { type TaskView, taskView } from '../../tasks/task-view.ts'
import { Abilities } from '../abilities.ts'
import { cutOffVolumes } from '../availability/cut-off-peers.ts'
import { unverifiedFinding } from '../availability/unverified-replicas.ts'
import { effectivePolicyState } from '../blocked-io.ts'
import { capacityView } from '../capacity/capacity-view.ts'
import { withRecycleBinAdvice } from '../capacity/health.ts'
import type { HealthContext, HealthSources, LocalContext } from '../health-source.ts'
import { livenessOf, type Sightings, withDeadDrainers, withReturnedPeers } from '../liveness.ts'
import type { PeerReports } from '../peer-reports.ts'
import { layerTasks } from '../tasks/layer-tasks.ts'
import { resyncTasks } from '../tasks/resync-task.ts'
import { scrubTasks } from '../tasks/scrub-tasks.ts'
import { displayState, type PolicyState, worstState } from '../views.ts'
import { withCauses } from './causes.ts'
import { failedTaskFinding, machineFindings } from './machine-findings.ts'
import { withMaintenance } from './maintenance-findings.ts'
import { marginFindings } from './margin-findings.ts'
import type { StatusSchema } from './schemas.ts'
import { summaryOf } from './summary.ts'
import { assessLosses, survivalOf } from './survival.ts'

/** The output of `shoal status`. */
export type StatusView = Static<typeof StatusSchema>

/** The input of `clusterStatus`. */
export interface StatusInput extends Sightings {
  state: ClusterState
  time?: TimeReport
  reports: PeerReports
  data: DataStatus
  /** The tasks of the local data process. */
  tasks: readonly TaskProgress[]
  /** The cluster-wide rebuild, rebalance and drain tasks. */
  movement: readonly TaskView[]
  /** The backups, restores, verifications and mirror transfers. */
  protection?: readonly TaskView[]
}

/** Computes the cluster's health, its reasons, summary counts and running tasks. */
export function clusterStatus(input: StatusInput, sources: HealthSources): StatusView {
  const { state, self, time, reports, movement } = input
  const liveness = livenessOf(state, input)
  const storeStates = reports.storeStates()
  const seen: Observations = {
    self,
    isPeerUnreachable: id => liveness.presenceOf(id) === 'down',
    hasFailedSystemDisk: id => reports.hasFailedSystemDisk(id),
    storeState: id => storeStates.get(id),
  }
  const capacity = capacityView(state, reports.spaces(), seen)
  const nowMs = time?.time_ms ?? state.time_ms
  const context: HealthContext = {
    state,
    self,
    time,
    nowMs,
    reports,
    movement,
    capacity,
    ...liveness,
  }
  const current = withReturnedPeers(state, liveness)
  const losses = assessLosses(state, seen, reports.pathFaults())
  const all = [
    ...findingsOf(context, sources),
    ...marginFindings(state, losses, new Abilities(state, seen)),
  ]
  // A refused clone opens no disk and has a stale state, so any other advice would be wrong.
  const own = state.duplicate
    ? all.filter(one => one.code === 'peer_cloned')
    : withRecycleBinAdvice(state, all)
  const findings = withCauses(current, withMaintenance(state, own, context), liveness)
  const { blockedIds, ...volumes } = volumeCounts(context)
  const answers = {
    reasons: findings.map(toReason),
    ...(losses.length > 0 && { survival: survivalOf(losses) }),
    volumes,
  }
  return {
    health: worst(findings.map(finding => finding.health)),
    summary: summaryOf(withDeadDrainers(state, liveness), answers, blockedIds),
    ...answers,
    cluster: {
      name: state.name,
      id: state.cluster_id,
      map_epoch: state.map_epoch,
      leader: state.peers.find(peer => peer.id === state.leader)?.name ?? null,
    },
    peers: current.peers.map(peer => ({
      name: peer.name,
      state: displayState(state, peer, liveness.presenceOf(peer.id)),
    })),
    disks: diskCounts(current, seen),
    capacity: capacitySummary(capacity),
    tasks: allTasks(input),
  }
}

/**
 * Returns the findings of all sources, and those that the peers report about their machines. A source that
 * throws becomes a finding, so that a bug in one feature does not hide the health of the others.
 */
export function findingsOf<Context extends LocalContext>(
  context: Context,
  sources: HealthSources<Context>,
): Finding[] {
  const found = Object.entries(sources).flatMap(([subject, source]) => {
    try {
      return source(context)
    } catch (thrown) {
      const name = peerName(context.state, context.self)
      return failedTaskFinding(
        name,
        `check the health of the ${subject}`,
        toShoalError(thrown).message,
      )
    }
  })
  return [...found, ...machineFindings(context)]
}

/** Returns a finding as the API shows it. */
export function toReason({ health, code, message, next, brief, planned, cause }: Finding) {
  const optional = {
    ...(brief && { brief }),
    ...(planned && { planned }),
    ...(cause !== undefined && { cause }),
  }
  return { code, severity: health, message, next, ...optional }
}

/** Returns the highest severity. */
export function worst(healths: Health[]): Health {
  if (healths.includes('error')) return 'error'
  return healths.includes('warn') ? 'warn' : 'ok'
}

function diskCounts(state: ClusterState, seen: Observations): StatusView['disks'] {
  const away = new Set([...downDisks(state), ...unrecordedAbsences(state, seen)])
  const serving = state.disks.filter(disk => disk.state === 'in' && !away.has(disk.id))
  return { total: state.disks.length, in: serving.length, down: away.size }
}

function capacitySummary({ raw, policies }: HealthContext['capacity']) {
  return {
    ...raw,
    policies: policies.map(({ name, available, limited_by }) => ({ name, available, limited_by })),
  }
}

function allTasks(input: StatusInput): TaskView[] {
  const { state, reports, movement, tasks, data, protection = [] } = input
  return [
    ...movement,
    ...tasks.map(taskView),
    ...resyncTasks(state, data),
    ...scrubTasks(state, reports.scrubs()),
    ...layerTasks(state),
    ...protection,
  ]
}

function volumeCounts(context: HealthContext): StatusView['volumes'] & { blockedIds: number[] } {
  const { state, presenceOf, isRunning } = context
  const cutOff = cutOffVolumes(state)
  // A peer that runs although it is down has clients, but reaches no leader and not all replicas.
  const isolated = state.peers.filter(peer => peer.state === 'down' && isRunning(peer.id))
  for (const volume of state.reachable ? attachedVolumes(state) : [])
    if (isolated.some(peer => peer.id === headPeer(volume))) cutOff.add(volume.id)
  const ofPolicy = new Map(
    state.policies.map(policy => [
      policy.id,
      unverifiedFinding(context, policy)
        ? 'blocked'
        : effectivePolicyState(state, policy, presenceOf),
    ]),
  )
  const total = [...activeCounts(state).values()].reduce((sum, count) => sum + count, 0)
  const isHealthy =
    cutOff.size === 0 &&
    ![...ofPolicy.values()].some(one => ['degraded', 'blocked', 'empty'].includes(one))
  if (isHealthy) return { total, degraded: 0, blocked: 0, blockedIds: [] }
  const active = state.volumes.filter(isActive)
  const states = active.map(volume =>
    cutOff.has(volume.id)
      ? 'blocked'
      : worstState(policiesReadBy(state, volume).map(id => ofPolicy.get(id)!)),
  )
  const idsOf = (...wanted: PolicyState[]) =>
    active.filter((_, index) => wanted.includes(states[index]!)).map(one => one.id)
  const blockedIds = idsOf('blocked', 'empty')
  return { total, degraded: idsOf('degraded').length, blocked: blockedIds.length, blockedIds }
}
