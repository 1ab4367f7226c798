// Tests that the reconciler neither discards a version of a disputed block, nor lets a copy outvote one
// (docs/internals/protocol.md, rule 63).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { pgOf } from '../../../src/placement/lookup/pg-hash.ts'
import {
  addDisk,
  addPeer,
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import {
  applyTables,
  decide,
  finishJoins,
  limits,
} from '../../helpers/fixtures/reconcile-fixture.ts'

const test = suite('disputed placement groups')
const block = 5000

/** Returns four peers, and a policy whose PGs are all on the first `copies` of them. */
function disputedCluster(copies: number) {
  const state = threePeers()
  addDisk(state, addPeer(state, 'p4'))
  const policy = { ...makePolicy(1, 'default', copies), min_in_sync: 1 }
  policy.pgs = [0, 1, 2, 3].map(index => makePg(index, [1, 2, 3].slice(0, copies)))
  state.policies = [policy]
  state.volumes.push(makeVolume(7, 'db'))
  const disputed = [{ layer: 7, first: block, count: 1 }]
  state.damage = [{ volume: 7, ranges: [], unlisted_blocks: 0, unlisted_scrub: 0, disputed }]
  const index = pgOf(7n, Math.floor(block / policy.blocks_per_extent), policy.pg_count)
  return { state, policy, pg: () => policy.pgs[index]! }
}

/** Runs passes, and completes each join at once. */
function settle(state: ClusterState): void {
  for (let pass = 0; pass < 20; pass++) {
    const sessions = state.peers.map(one => ({ peer: one.id, isLive: one.state !== 'down' }))
    const commands = decide({ state, sessions }, limits)
    applyTables(state, commands)
    for (const command of commands) finishJoins(state, command)
  }
}

function giveUp(state: ClusterState, disk: number): void {
  state.peers[disk - 1]!.state = 'down'
  state.disks[disk - 1]!.state = 'out'
  state.given_up.push(disk)
  for (const pg of state.policies[0]!.pgs) pg.in_sync = pg.in_sync.filter(one => one !== disk)
}

test('a drain moves the other PGs, and this one after the dispute', () => {
  const { state, policy, pg } = disputedCluster(2)
  state.disks[1]!.state = 'draining'
  settle(state)
  assert.equal(pg().members, [1, 2])
  assert.is(policy.pgs.filter(one => one.members.includes(2)).length, 1)
  state.damage = []
  settle(state)
  assert.not.ok(pg().members.includes(2))
})

test('a change of the number of replicas neither adds nor drops one', () => {
  for (const copies of [1, 3]) {
    const { state, policy, pg } = disputedCluster(2)
    policy.redundancy = { replicas: { copies } }
    settle(state)
    assert.equal(pg().members, [1, 2])
    assert.is(policy.pgs.filter(one => one.members.length === copies).length, 3)
  }
})

test('an absent third replica is not replaced by a copy, and may return', () => {
  const { state, pg } = disputedCluster(3)
  giveUp(state, 3)
  settle(state)
  assert.equal(pg().members, [1, 2, 3])
  state.peers[2]!.state = state.disks[2]!.state = 'in'
  state.given_up = []
  settle(state)
  assert.equal(pg().in_sync, [1, 2, 3])
})

test('a last replica is copied, and the absent one keeps its data without being outvoted', () => {
  const { state, pg } = disputedCluster(2)
  giveUp(state, 2)
  settle(state)
  assert.is(pg().in_sync.length, 2)
  assert.ok(pg().members.includes(2))
  state.peers[1]!.state = state.disks[1]!.state = 'in'
  state.given_up = []
  settle(state)
  assert.ok(pg().members.includes(2) && !pg().in_sync.includes(2))
})

test('a disk that the operator removes leaves', () => {
  const { state, pg } = disputedCluster(2)
  giveUp(state, 2)
  state.given_up = []
  settle(state)
  assert.not.ok(pg().members.includes(2))
  assert.is(pg().in_sync.length, 2)
})

test('a copy that has started is cancelled', () => {
  const { state, policy, pg } = disputedCluster(2)
  const { index } = pg()
  policy.pgs[index] = {
    ...makePg(index, [1, 3, 2], [1, 2]),
    out: [{ disk: 3, out_at: 0, full: true }],
    joining: { disk: 3, join_at: 1 },
  }
  const sessions = state.peers.map(one => ({ peer: one.id, isLive: true }))
  assert.ok(decide({ state, sessions }, limits).some(one => one.type === 'pg_cancel_join'))
})

test.run()
