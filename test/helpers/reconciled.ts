// A small cluster, looked at again and again by the leader's control plane.
import * as assert from 'uvu/assert'
import {
  planInput,
  tablesWithTargets,
  topologyOf,
} from '../../src/cluster/planning/placement-input.ts'
import {
  decide as decideFrom,
  type Limits,
  type ReconcileInput,
} from '../../src/daemon/reconcile/decide.ts'
import { stepsOf } from '../../src/daemon/reconcile/tables.ts'
import type { Command } from '../../src/data/command.ts'
import type { ClusterState } from '../../src/data/state.ts'
import { nextBatch, plan } from '../../src/placement/index.ts'
import { absenceTimes } from './absence-times.ts'
import { makePg, threePeers } from './cluster-fixture.ts'

export const limits: Limits = { joinsMax: 2, backoffMsMax: 120_000, rowsMax: 100 }
export const allLive = [1, 2, 3].map(peer => ({ peer, isLive: true }))

/** Planned anew at every look, from where the data is. */
export function decide(
  known: Pick<ReconcileInput, 'state' | 'sessions'> & Partial<ReconcileInput>,
  bounds: Limits,
) {
  const nowMs = known.nowMs ?? known.state.time_ms
  const { state } = known
  const now = tablesWithTargets(state, plan(planInput(state)))
  const batch = nextBatch(now, topologyOf(state), stepsOf(state))
  const absences = absenceTimes(state, nowMs)
  const storeStates = known.storeStates ?? new Map()
  return decideFrom({ ...known, nowMs, absences, batch, usedBytes: null, storeStates }, bounds)
}

/** A table that placement is content with, so that only the matter of the test is left to do. */
export function settled(change: (state: ClusterState) => void = () => undefined): ClusterState {
  const state = threePeers()
  state.policies[0]!.pgs = []
  applyTables(state, decide({ state, sessions: allLive }, limits))
  change(state)
  return state
}

export function applyTables(state: ClusterState, commands: Command[]): void {
  for (const command of commands) {
    if (command.type !== 'set_pg_table') continue
    const policy = state.policies.find(one => one.id === command.policy)!
    for (const row of command.changes) {
      const known = policy.pgs.find(pg => pg.index === row.index)
      const members = [...row.members, ...row.leaving]
      const in_sync = known ? known.in_sync.filter(disk => members.includes(disk)) : members
      policy.pgs = policy.pgs.filter(pg => pg.index !== row.index)
      policy.pgs.push({ ...makePg(row.index, members, in_sync), epoch: (known?.epoch ?? 0) + 1 })
    }
    policy.pgs.sort((a, b) => a.index - b.index)
  }
}

/** Half done: the joiner is not in sync yet. */
export function finishJoins(state: ClusterState, command: Command, isRunning = false): void {
  if (command.type !== 'pg_join') return
  for (const item of command.items) {
    const pg = state.policies[0]!.pgs.find(one => one.index === item.pg.index)!
    assert.is(item.expected, pg.epoch)
    if (isRunning) {
      pg.joining = { disk: item.disk, join_at: ++pg.epoch }
      continue
    }
    pg.in_sync = pg.members.filter(disk => pg.in_sync.includes(disk) || disk === item.disk)
    pg.epoch++
  }
}
