// Tests how the row of an erasure-coded PG moves toward its target.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { PgRecord } from '../../../src/data/state.ts'
import { HOLE, nextBatch, planningBase, rowsOf } from '../../../src/placement/index.ts'
import { codedPg } from '../../helpers/fixtures/erasure-fixture.ts'

type States = Record<number, 'draining' | 'out' | 'down'>

/** Computes the batch for one PG of a 2+1 policy. Disks that are `out` are unavailable. */
function batchFor(pg: PgRecord | null, row: number[], states: States = {}, givenUp: number[] = []) {
  const ids = [1, 2, 3, 4, 5, 6]
  const disks = ids.map(id => ({ id, peer: id, weight: 1, state: states[id] ?? ('in' as const) }))
  const slots = Uint16Array.from([0, 1, 2], at => (row[at] ? row[at] - 1 : HOLE))
  const target = { name: 1, pgs: 1, width: 3, disks: ids, slots }
  const available = new Set(ids.filter(id => states[id] !== 'out'))
  const limits = { perDisk: 9, perPeer: 9, total: 9, available, givenUp: new Set(givenUp) }
  return nextBatch([{ name: 1, pgs: pg ? [pg] : [], target, dataShards: 2 }], { disks }, limits)
}

/** Returns the next row as `MEMBERS / LEAVING`, or null if it does not change. */
function next(pg: string, row: number[], states?: States, givenUp?: number[]): string | null {
  const [change] = batchFor(codedPg(pg), row, states, givenUp).changes
  return change ? `${change.members.join(' ')} / ${change.leaving.join(' ')}`.trim() : null
}

test('a member leaves only when the successor at its own position is in sync and available', () => {
  assert.is(next('1:0 2:1 3:2', [1, 4, 5]), '1 4 5 / 2 3')
  assert.is(next('1:0 4:1 5:2+ 2:1 3:2', [1, 4, 5]), '1 4 5 / 3')
  assert.is(next('1:0 4:2 5:1+ 2:1 3:2', [1, 4, 5]), '1 4 5 / 2')
  assert.is(next('1:0 2:1 4:2 3:2', [1, 2, 4], { 4: 'down' }), null)
})

test('the order of the members causes no change', () => {
  assert.is(next('1:0 2:1 3:2', [3, 1, 2]), null)
})

test('a join is not cancelled by a change that can wait', () => {
  const joining = { disk: 5, join_at: 20 }
  const pg = { ...codedPg('1:0 4:1 5:2+ 2:1 3:2'), joining }
  assert.equal(batchFor(pg, [1, 4, 5]).changes, [])
  const queued = batchFor(pg, [6, 4, 5])
  assert.equal([queued.changes, queued.waiting], [[], 1])
  assert.is(batchFor(pg, [1, 4, 3]).changes.length, 1, 'the joiner is no longer wanted')
})

test('if the target has a member and its successor, one moves to the vacant position', () => {
  assert.is(next('1:0 2:1- 4:2+ 3:2', [1, 4, 3], { 2: 'out' }), '1 3 /')
  assert.is(next('1:0 4:2 3:2', [1, 4, 3]), '1 4 /')
  assert.is(next('1:0 3:2', [1, 4, 3]), '1 4 3 /')
  assert.is(next('1:0 2:1 4:2 3:2', [1, 4, 3]), '1 4 / 2')
})

test('a row with fewer than k usable positions does not change, unless it is being recovered', () => {
  const stranded = batchFor(codedPg('1:0 2:1- 4:2 3:2'), [5, 6, 4], { 1: 'down' })
  assert.equal([stranded.changes, stranded.stranded], [[], 1])
  assert.is(next('1:0+ 2:1-7 3:2', [5, 6, 3], { 1: 'out', 2: 'draining' }), '5 6 3 / 2')
})

test('a drain without a replacement keeps the shard, even a stale one', () => {
  const batch = batchFor(codedPg('1:0 2:1 3:2'), [1, 2], { 3: 'draining' })
  assert.equal([batch.changes, batch.stuck], [[], 1])
  assert.is(next('1:0 2:1 3:2-5', [1, 2], { 3: 'draining' }), null)
})

test('a stale shard that may return stays while there is no spare one', () => {
  assert.is(next('1:0 2:1 3:2-5', [1, 2, 4], { 3: 'out' }, [3]), '1 2 4 / 3')
  assert.is(next('1:0 2:1 4:2 3:2-5', [1, 2, 4], { 3: 'out' }, [3]), '1 2 4 /')
  assert.is(next('1:0 2:1 3:2-5', [1, 2, 4], { 3: 'out' }), '1 2 4 /')
})

test('a PG is degraded if it lacks a position, however many disks are in sync', () => {
  const { copies } = batchFor(codedPg('1:0 5:1+ 4:2 3:2'), [1, 5, 4])
  assert.equal(copies, [{ state: 'running', disk: 5, isDegraded: true }])
})

test('a new PG needs k available members', () => {
  assert.equal(batchFor(null, [1]).changes, [])
  assert.equal(batchFor(null, [1, 2, 3], { 2: 'down', 3: 'down' }).changes, [])
  assert.is(batchFor(null, [1, 2, 3], { 3: 'down' }).changes.length, 1)
})

test('planning starts from one member of each position', () => {
  const base = planningBase({ name: 1, pgs: [codedPg('1:0 4:2+ 3:2 2:1')] }, 1, 3)
  assert.equal(rowsOf(base), [[1, 4, 2]])
})

test.run()
