// Tests the reconciler on erasure-coded policies: single decisions, and whole migrations against the
// real state machine.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { countInSync } from '../../../src/common/shards.ts'
import { planJoins } from '../../../src/daemon/reconcile/joins.ts'
import { planEvictions } from '../../../src/daemon/reconcile/removals.ts'
import { setDisk } from '../../../src/data/command.ts'
import type { ClusterState, PgRecord } from '../../../src/data/state.ts'
import { planRecovery } from '../../../src/services/volume/recovery.ts'
import { codedCluster, commit, reconcile } from '../../helpers/fixtures/erasure-fixture.ts'
import { limits } from '../../helpers/fixtures/reconcile-fixture.ts'

const none = new Set<number>()
const allBut = (absent: number[]) => new Set([1, 2, 3, 4, 5, 6, 7].filter(n => !absent.includes(n)))
const pgsOf = (state: ClusterState) => state.policies[0]!.pgs
const countOn = (state: ClusterState, disk: number) =>
  pgsOf(state).filter(pg => pg.members.includes(disk)).length

function joiner(code: string, pg: string, absent: number[] = [], delayed: number[] = []) {
  const delays = { withoutRoom: new Set(delayed), flapping: none, suspended: none }
  const [command] = planJoins(codedCluster(code, 7, pg), allBut(absent), delays, limits)
  return command?.type === 'pg_join' ? command.items[0]!.disk : null
}

function placed(code: string, peers: number): ClusterState {
  const state = codedCluster(code, peers)
  assert.is(reconcile(state), 0)
  return state
}

function assertComplete(state: ClusterState, width: number): void {
  for (const pg of pgsOf(state)) assert.equal([pg.members.length, countInSync(pg)], [width, width])
}

function fail(state: ClusterState, disk: number): void {
  commit(state, setDisk(disk, { state: 'down' }))
}

test('a join needs k usable positions, and a missing shard goes before a move', () => {
  assert.is(joiner('2+1', '1:0 2:1 3:2-5'), 3)
  assert.is(joiner('2+1', '1:0 2:1 3:2-5', [1]), null)
  assert.is(joiner('2+1', '1:0 2:1! 3:2-5'), null)
  assert.is(joiner('2+1', '1:0 4:1 3:2-5 2:1', [1]), null)
  assert.is(joiner('2+1', '1:0 4:1+ 3:2-5 2:1'), 3)
  assert.is(joiner('2+1', '1:0 4:1+ 3:2-5 2:1', [3]), 4)
})

test('a PG with more than seven members in sync still gets a joiner', () => {
  assert.is(joiner('8+3', '1:0+ 11:1 12:2 13:3 14:4 15:5 16:6 2:7 3:8 4:9 5:10'), null)
  const state = placed('8+3', 12)
  commit(state, setDisk(1, { state: 'draining' }))
  reconcile(state)
  assert.is(countOn(state, 1), 0)
})

test('in a recovery the newest data joins first, and a blank member does not overtake it', () => {
  const pg = '1:0 2:1 3:2+ 4:3-5 5:4-9 6:5+'
  assert.is(joiner('4+2', pg), 5)
  assert.is(joiner('4+2', pg, [5]), 4)
  assert.is(joiner('4+2', pg, [], [5]), null)
  assert.is(joiner('4+2', pg, [4, 5]), 3)
  assert.is(joiner('4+2', pg, [1]), null, 'the loss of another shard needs new consent')
})

test('a removed disk is evicted only if k other positions remain', () => {
  const evictions = (pg: string) => {
    const state = codedCluster('2+1', 4, pg)
    state.disks[0]!.state = 'out'
    const present = allBut([1])
    return planEvictions(state, { present, presentOrOpening: present, peerUp: present }, limits)
  }
  assert.is(evictions('1:0 2:1 3:2').length, 1)
  assert.equal(evictions('1:0 2:1-3 4:2 3:2'), [])
})

test('a drain copies each shard once, and never reduces the redundancy', () => {
  const state = placed('4+2', 8)
  const shards = countOn(state, 1) + countOn(state, 2)
  for (const disk of [1, 2]) commit(state, setDisk(disk, { state: 'draining' }))
  const check = (pg: PgRecord) => assert.is(countInSync(pg), 6)
  assert.is(reconcile(state, { check }), shards)
  assert.is(countOn(state, 1) + countOn(state, 2), 0)
  assertComplete(state, 6)
})

test('a drain settles if it is cancelled, or another disk is lost, at any point', () => {
  for (const passes of [1, 2, 3, 4]) {
    const state = placed('4+2', 7)
    commit(state, setDisk(1, { state: 'draining' }))
    reconcile(state, { passes })
    commit(state, setDisk(1, { state: 'in' }))
    fail(state, 2)
    commit(state, { type: 'give_up_disks', disks: [2] })
    reconcile(state, { check: pg => assert.ok(countInSync(pg) >= 5) })
    assert.is(countOn(state, 2), 0)
    assertComplete(state, 6)
  }
})

test('after the loss of more than m disks, only a recovery lets the PGs be rebuilt', () => {
  const state = placed('2+1', 5)
  const hit = pgsOf(state).filter(pg => [1, 2].every(disk => pg.members.includes(disk)))
  assert.ok(hit.length > 0)
  for (const disk of [1, 2]) fail(state, disk)
  commit(state, { type: 'give_up_disks', disks: [1, 2] })
  reconcile(state)
  for (const { index, members } of hit) assert.equal(pgsOf(state)[index]!.members, members)
  const plan = planRecovery(state, state.volumes[0]!, new Set([1, 2]))
  assert.equal([plan.promotions.length, plan.coded], [hit.length, hit.length])
  for (const promotion of plan.promotions) commit(state, { type: 'pg_promote', ...promotion })
  reconcile(state)
  assertComplete(state, 3)
  assert.is(countOn(state, 1) + countOn(state, 2), 0)
})

test.run()
