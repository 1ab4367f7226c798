// What the leader's control plane proposes next: a pure function of what it knows. It may be late
// or ask twice; every command is a compare-and-set, so that a wrong guess changes nothing.
import {
  disksInJoinBackoff,
  flapBackoffs,
  flappingDisks,
} from '../../cluster/health/resync-backoff.ts'
import type { Command } from '../../data/command.ts'
import { availableDisks } from '../../data/presence.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Batch } from '../../placement/index.ts'
import { type AbsenceTimes, planAbsences } from './absences.ts'
import { planFillFactors } from './fill-factors.ts'
import { type JoinLimits, planCancels, planJoins } from './joins.ts'
import { planPeerStates, type SessionView } from './liveness.ts'
import { planGrowth } from './pg-growth.ts'
import { planEvictions, planRemovals } from './removals.ts'
import { afterTables, planTableChanges, type TableLimits } from './tables.ts'

export interface ReconcileInput {
  state: ClusterState
  sessions: readonly SessionView[]
  /** Null: nothing can be planned, which is no reason to leave the rest undone. */
  batch: Batch | null
  /** Wall clock of this peer. */
  nowMs: number
  absences: AbsenceTimes
  /** Used bytes by disk, when it is time to look at how full the disks are; null in between. */
  usedBytes: ReadonlyMap<number, number> | null
  /** By disk, as far as the peers told. */
  storeStates: ReadonlyMap<number, string>
}

export type Limits = JoinLimits & TableLimits

export function decide(knowledge: ReconcileInput, limits: Limits): Command[] {
  const { state, sessions, batch, nowMs, usedBytes } = knowledge
  if (!state.is_leader) return []
  const present = presentDisks(state, sessions, knowledge.storeStates)
  const left = presentDisks(state, sessions, new Map())
  const isOpening = ([, now]: [number, string]) => now === 'opening'
  const states = [...knowledge.storeStates].filter(one => !isOpening(one))
  const staying = presentDisks(state, sessions, new Map(states))
  const standing = planPeerStates(state, sessions)
  // A change of standing changes the topology: what follows from it is planned at the next look.
  if (standing.length > 0) return standing
  // Who has what is not known yet: nothing can move.
  if (state.unheard) return []
  const absences = planAbsences(state, knowledge.absences)
  if (absences.length > 0) return absences
  const tables = batch === null ? [] : planTableChanges(state, batch, limits)
  const held = {
    withoutRoom: disksInJoinBackoff(state, nowMs, limits.backoffMsMax),
    flapping: flappingDisks(state, flapBackoffs(state, nowMs, limits.backoffMsMax)),
  }
  const commands = [
    ...planEvictions(state, { present, staying, left }, limits),
    ...planCancels(state, present),
    ...tables,
    ...planJoins(afterTables(state, tables), present, held, limits),
    ...planRemovals(state, left),
  ]
  if (commands.length > 0) return commands
  // New groups are empty: how full the disks are is seen to beside them.
  return [...planGrowth(state), ...(usedBytes === null ? [] : planFillFactors(state, usedBytes))]
}

/** Disks whose stores serve, on peers that are there, as far as the leader knows. */
export function presentDisks(
  state: ClusterState,
  sessions: readonly SessionView[],
  storeStates: ReadonlyMap<number, string>,
): ReadonlySet<number> {
  const absent = new Set(sessions.filter(session => !session.isLive).map(session => session.peer))
  const storeState = (disk: number) => storeStates.get(disk)
  return availableDisks(state, { isPeerUnreachable: id => absent.has(id), storeState })
}
