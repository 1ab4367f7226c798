// Tests the automatic growth of a policy's PG count.
import { readFileSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { decide } from '../../../src/daemon/reconcile/decide.ts'
import { planGrowth } from '../../../src/daemon/reconcile/pg-growth.ts'
import { stepsOf } from '../../../src/daemon/reconcile/tables.ts'
import type { ClusterState, PolicyRecord } from '../../../src/data/state.ts'
import { nextBatch, pgOf, plan } from '../../../src/placement/index.ts'
import { addTo } from '../../../src/services/cluster/capacity/replica-sizes.ts'
import {
  planInput,
  tablesWithTargets,
  topologyOf,
} from '../../../src/services/cluster/placement-input.ts'
import { allowedPgCount, pgsTotalMax } from '../../../src/services/cluster/policies/pg-count.ts'
import { absenceTimes } from '../../helpers/fixtures/absence-times.ts'
import { applyCommand } from '../../helpers/fixtures/apply-command.ts'
import {
  addDisk,
  addPeer,
  emptyState,
  makePg,
  makePolicy,
} from '../../helpers/fixtures/cluster-fixture.ts'

const growth = suite('PG growth')

/**
 * Returns peers with one disk each and a fully placed policy of 128 PGs, which suits three disks.
 */
function cluster(peers: number): { state: ClusterState; policy: PolicyRecord } {
  const state = emptyState()
  for (let n = 1; n <= peers; n++) addDisk(state, addPeer(state, `p${n}`))
  const policy = { ...makePolicy(1, 'default'), pg_count: 128, follows_disks: true }
  state.policies.push(policy)
  place(state)
  return { state, policy }
}

function place(state: ClusterState): void {
  plan(planInput(state)).policies.forEach(({ table }, at) => {
    const rowOf = (index: number) =>
      [...table.slots.subarray(index * table.width, (index + 1) * table.width)]
        .map(slot => table.disks[slot])
        .filter(id => id !== undefined)
        .map(Number)
    const pgs = Array.from({ length: table.pgs }, (_, index) => makePg(index, rowOf(index)))
    state.policies[at]!.pgs = pgs
  })
}

/** Returns the PG counts that `planGrowth` proposes. */
function proposedCounts(state: ClusterState): number[] {
  return planGrowth(state).flatMap(one => (one.type === 'grow_policy' ? [one.pg_count] : []))
}

growth('doubles the PG count once when it is due, and records an event', () => {
  assert.equal(planGrowth(cluster(3).state), [])
  const { state, policy } = cluster(4)
  const [command, event] = planGrowth(state)
  assert.equal(command, { type: 'grow_policy', policy: 1, expected: 128, pg_count: 256 })
  assert.ok(event?.type === 'record_event')
  assert.match(event.message, 'policy default grew from 128 to 256 placement groups')
  const membersOf = () => policy.pgs.map(pg => [...pg.members].sort())
  const before = membersOf()
  applyCommand(state, command!)
  place(state)
  assert.equal(planGrowth(state), [])
  assert.equal(membersOf(), [...before, ...before], 'nothing moves')
})

growth('grows in a single step when many disks are added', () => {
  assert.equal(proposedCounts(cluster(40).state), [2048])
})

growth('one volume fills 96 disks evenly after a growth from three', () => {
  const { state, policy } = cluster(3)
  while (state.disks.length < 96) {
    for (let left = state.disks.length; left > 0; left--)
      addDisk(state, addPeer(state, `p${state.disks.length + 1}`))
    place(state)
    applyCommand(state, planGrowth(state)[0]!)
    place(state)
  }
  const extents = new Map<number, number>()
  const total = 2 ** 20
  for (let extent = 0; extent < total; extent++)
    for (const disk of policy.pgs[pgOf(1n, extent, policy.pg_count)]!.members)
      addTo(extents, disk, 1)
  const fullest = Math.max(...extents.values()) / ((3 * total) / 96)
  assert.ok(fullest < 1.05, `the fullest disk has ${fullest} times the mean`)
})

growth('never shrinks or oscillates when disks come and go', () => {
  const { state } = cluster(4)
  applyCommand(state, planGrowth(state)[0]!)
  place(state)
  for (let round = 0; round < 5; round++) {
    state.disks[3]!.state = round % 2 === 0 ? 'out' : 'in'
    assert.equal(planGrowth(state), [])
  }
})

growth('keeps a count that the operator set', () => {
  const { state, policy } = cluster(4)
  policy.follows_disks = false
  assert.equal(planGrowth(state), [])
})

growth('counts only eligible disks, including those that are down', () => {
  const of = (change: (state: ClusterState) => void) => {
    const { state } = cluster(4)
    change(state)
    return proposedCounts(state)
  }
  assert.equal(
    of(state => {
      state.disks[3]!.state = 'down'
    }),
    [256],
  )
  for (const leavingState of ['draining', 'out'] as const) {
    assert.equal(
      of(state => {
        state.disks[3]!.state = leavingState
      }),
      [],
    )
    assert.equal(
      of(state => {
        state.peers[3]!.state = leavingState
      }),
      [],
    )
  }
  assert.equal(
    of(state => {
      state.disks[3]!.weight = 0
    }),
    [],
  )
  assert.equal(
    of(state => {
      state.policies[0]!.class = 'nvme'
    }),
    [],
  )
  assert.equal(
    of(state => {
      for (const disk of state.disks.slice(1)) disk.labels = ['new']
      state.policies[0]!.labels = ['new']
    }),
    [],
  )
})

growth('waits until the policy itself is fully placed, but not for other policies', () => {
  const { state, policy } = cluster(4)
  policy.pgs[5]!.in_sync = policy.pgs[5]!.members.slice(1)
  assert.equal(planGrowth(state), [])
  place(state)
  // No disk is eligible for this policy.
  state.policies.push({ ...makePolicy(2, 'cold'), class: 'hdd', follows_disks: true })
  assert.equal(proposedCounts(state), [256])
})

growth("respects the cluster's limit on PGs", () => {
  const { state } = cluster(4)
  const other = { ...makePolicy(2, 'other'), pgs: [] }
  state.policies.push({ ...other, pg_count: pgsTotalMax - 383 })
  assert.equal(planGrowth(state), [])
  state.policies[1]!.pg_count--
  assert.equal(proposedCounts(state), [256])
})

growth('grows less near the limit, to leave room for further policies', () => {
  const { state, policy } = cluster(40)
  const other = { ...makePolicy(2, 'other'), pgs: [] }
  state.policies.push({ ...other, pg_count: pgsTotalMax - 2048 })
  assert.equal(proposedCounts(state), [1024])
  policy.pg_count = 1024
  assert.is(allowedPgCount(state, { ...policy, rule: null }, 0), 512, 'a new policy')
})

growth('the limit matches that of the Rust state machine', () => {
  const limits = new URL('../../../native/crates/state/src/limits.rs', import.meta.url)
  const [, shift] = /PGS_TOTAL_MAX: usize = 1 << (\d+);/.exec(readFileSync(limits, 'utf8')) ?? []
  assert.is(pgsTotalMax, 2 ** Number(shift))
})

growth('growth is proposed only when nothing else is pending', () => {
  const { state } = cluster(4)
  const sessions = state.peers.map(({ id }) => ({ peer: id, isLive: true }))
  const limits = { joinsMax: 8, rowsMax: 100, backoffMsMax: 0 }
  const types = (storeStates = new Map<number, string>()) => {
    const now = tablesWithTargets(state, plan(planInput(state)))
    const batch = nextBatch(now, topologyOf(state), stepsOf(state))
    const nowMs = state.time_ms
    const absences = absenceTimes(state, nowMs)
    const input = {
      state,
      sessions,
      batch,
      usedBytes: null,
      nowMs,
      absences,
      storeStates,
      suspended: new Set<number>(),
    }
    return decide(input, limits).map(one => one.type)
  }
  assert.equal(types(), ['grow_policy', 'record_event'])
  assert.not(types(new Map([[1, 'no_space']])).includes('grow_policy'), 'its storage is full')
  addDisk(state, 4)
  assert.not(types().includes('grow_policy'), 'members move to the new disk first')
})

growth.run()
