// Decides which commands the leader's control process proposes next, as a pure function of its
// input. The input may be stale and a command may be proposed twice; this is safe because every
// command is a compare-and-set, or a peer's liveness, which the next pass corrects.
// `ReconcileLoop` calls it in each pass.

import type { Command } from '../../data/command.ts'
import { availableDisks } from '../../data/presence.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Batch } from '../../placement/index.ts'
import {
  disksInJoinBackoff,
  flapBackoffs,
  flappingDisks,
} from '../../services/cluster/availability/resync-backoff.ts'
import type { DiskSpaces } from '../../services/cluster/capacity/disk-space.ts'
import type { DiskQueues } from '../../services/cluster/peer-reports.ts'
import { planAutomaticPolicy } from '../../services/cluster/policies/default-policy.ts'
import { planMinInSync } from '../../services/cluster/policies/min-in-sync.ts'
import { type AbsenceTimes, planAbsences } from './absences.ts'
import { planFillFactors } from './fill-factors.ts'
import { type JoinLimits, planCancels, planJoins } from './joins.ts'
import { planPeerStates, planResumedDrains, type SessionView } from './liveness.ts'
import { planGrowth } from './pg-growth.ts'
import { planEvictions, planRemovals } from './removals.ts'
import { planReversals } from './reversals.ts'
import { afterTables, planTableChanges, type TableLimits } from './tables.ts'

/** Everything that one reconciliation pass bases its decisions on. */
export interface ReconcileInput {
  state: ClusterState
  sessions: readonly SessionView[]
  /** The next placement steps, or null if planning failed. The other decisions are still made. */
  batch: Batch | null
  /** Wall-clock time on this peer. */
  nowMs: number
  absences: AbsenceTimes
  /** Used bytes by disk ID if a fill-factor correction is due, otherwise null. */
  usedBytes: ReadonlyMap<number, number> | null
  /** The last reported space of the disks. */
  spaces?: DiskSpaces
  /** The queue lengths of the disks, which the fill-factor correction also takes into account. */
  queues?: DiskQueues | undefined
  /** The last reported store state, by disk ID. */
  storeStates: ReadonlyMap<number, string>
  /** IDs of the disks that are too full to continue copying new replicas. */
  suspended: ReadonlySet<number>
  /** The IDs of the policies whose PGs must not split now. */
  unsplittable?: ReadonlySet<number>
}

/** Limits on the work that the reconciler starts. */
export type Limits = JoinLimits & TableLimits

/** Returns the commands to propose, in order; none unless this peer is the leader. */
export function decide(input: ReconcileInput, limits: Limits): Command[] {
  const { state, sessions, batch, nowMs, usedBytes, suspended } = input
  if (!state.is_leader) return []
  const present = presentDisks(state, sessions, input.storeStates)
  const peerUp = presentDisks(state, sessions, new Map())
  const isOpening = ([, now]: [number, string]) => now === 'opening'
  const states = [...input.storeStates].filter(one => !isOpening(one))
  const presentOrOpening = presentDisks(state, sessions, new Map(states))
  const peerStates = planPeerStates(state, sessions)
  // A change of a peer's state changes the topology, so the rest is left to the next pass.
  if (peerStates.length > 0) return peerStates
  // After a recovery, nothing can move until the disks have reported their replicas.
  if (state.unreported) return []
  const absences = planAbsences(state, input.absences)
  if (absences.length > 0) return absences
  const drains = planResumedDrains(state)
  if (drains.length > 0) return drains
  const redundancy = planAutomaticPolicy(state, input.spaces)
  // A change of redundancy makes the batch obsolete.
  const isPlanned = batch !== null && redundancy.length === 0
  const tables = isPlanned ? planTableChanges(state, batch, limits) : []
  const delayed = {
    withoutRoom: disksInJoinBackoff(state, nowMs, limits.backoffMsMax),
    flapping: flappingDisks(state, flapBackoffs(state, nowMs, limits.backoffMsMax)),
    suspended,
  }
  const commands = [
    ...planEvictions(state, { present, presentOrOpening, peerUp }, limits),
    ...planCancels(state, present, suspended),
    ...redundancy,
    ...tables,
    ...planJoins(afterTables(state, tables), present, delayed, limits),
    ...planRemovals(state, peerUp),
    ...planMinInSync(state),
    ...planReversals(state, input.spaces ?? new Map()),
  ]
  if (commands.length > 0) return commands
  // Smaller PGs may even out the disks, so fill factors are corrected only afterwards.
  // A store whose backing storage is full cannot record a split, and would then serve no reads either.
  const isBackingFull = [...input.storeStates.values()].includes('no_space')
  const splits = isBackingFull ? [] : planGrowth(state, input.unsplittable)
  if (splits.length > 0 || usedBytes === null) return splits
  return planFillFactors(state, usedBytes, input.queues)
}

/** Returns the IDs of the disks whose store is serving and whose peer has a live session. */
export function presentDisks(
  state: ClusterState,
  sessions: readonly SessionView[],
  storeStates: ReadonlyMap<number, string>,
): ReadonlySet<number> {
  const absent = new Set(sessions.filter(session => !session.isLive).map(session => session.peer))
  const storeState = (disk: number) => storeStates.get(disk)
  return availableDisks(state, { isPeerUnreachable: id => absent.has(id), storeState })
}
