// Tests the batches that move PGs to their targets: the concurrency limits, and the rules for when
// a member may leave.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  HOLE,
  type Id,
  type Policy,
  planTables,
  type TopologyDisk,
} from '../../../src/placement/index.ts'
import {
  type CurrentPg,
  nextBatch,
  nextBatchAsync,
  type PolicyMigration,
  planningBase,
} from '../../../src/placement/migration/batch.ts'
import { chooseRetained } from '../../../src/placement/migration/leaving-members.ts'
import { disk, rows, SeededRng } from './support/fixtures.ts'

const test = suite('placement: migration')

const WIDTH = 3
const PGS = 64
const POLICY: Policy = { name: 'a', copies: WIDTH, pgs: PGS }
const LIMITS = { perDisk: 2, perPeer: 3, total: 12 }

interface Row {
  members: Id[]
  inSync: Id[]
}

/** A model of the part of the cluster state that batches change. */
class Cluster {
  readonly rows: Row[]
  disks: TopologyDisk[]

  constructor(disks: TopologyDisk[]) {
    this.disks = disks
    const { table } = planTables({ disks }, [POLICY]).policies[0]
    this.rows = rows(table).map(members => ({ members, inSync: members.slice() }))
  }

  now(): CurrentPg[] {
    return this.rows.map((row, index) => ({ index, members: row.members, in_sync: row.inSync }))
  }

  /** Plans a target from the current rows. */
  target(): PolicyMigration {
    const base = planningBase({ name: 'a', pgs: this.now() }, PGS, WIDTH)
    const { table } = planTables({ disks: this.disks }, [POLICY], [base]).policies[0]
    return { name: 'a', pgs: this.now(), target: table }
  }

  /** Applies the next batch as the cluster state would, and asserts that no PG loses redundancy. */
  commit(policy: PolicyMigration, limits = LIMITS): number {
    const batch = nextBatch([policy], { disks: this.disks }, limits)
    for (const { index, members, leaving } of batch.changes) {
      const row = this.rows[index]
      const list = [...members, ...leaving]
      const kept = row.inSync.filter(id => list.includes(id))
      const least = Math.min(WIDTH, row.inSync.length)
      assert.ok(kept.length >= least, `pg ${index} is left with ${kept}`)
      row.members = list
      row.inSync = row.inSync.filter(id => list.includes(id))
      assert.ok(row.inSync.length > 0)
    }
    return batch.changes.length
  }

  filling(): Id[] {
    return this.rows.flatMap(row => row.members.filter(id => !row.inSync.includes(id)))
  }

  /** Completes one random fill. */
  finishOne(rng: SeededRng): void {
    const open = this.rows.filter(row => row.members.length > row.inSync.length)
    const row = rng.pick(open)
    row.inSync.push(rng.pick(row.members.filter(id => !row.inSync.includes(id))))
  }
}

function peers(count: number): TopologyDisk[] {
  return Array.from({ length: count * 2 }, (_, i) => disk(0, 0, i >> 1, i & 1, 4))
}

/**
 * Asserts the limits. Fills in `before` may exceed them, because they resume when a disk returns.
 */
function checkLimits(cluster: Cluster, before: Id[] = []): void {
  const filling = activeFills(cluster)
  assert.ok(filling.length <= Math.max(LIMITS.total, before.length))
  const peerOf = new Map(cluster.disks.map(one => [one.id, one.peer]))
  const of = (list: unknown[], one: unknown) => list.filter(other => other === one).length
  const peersOf = (list: Id[]) => list.map(id => peerOf.get(id))
  for (const id of filling) assert.ok(of(filling, id) <= Math.max(LIMITS.perDisk, of(before, id)))
  for (const peer of peersOf(filling)) {
    const most = Math.max(LIMITS.perPeer, of(peersOf(before), peer))
    assert.ok(of(peersOf(filling), peer) <= most)
  }
}

/**
 * Returns the fills in progress. A disk that is out is not filled, even if a row still lists it.
 */
function activeFills(cluster: Cluster): Id[] {
  const out = cluster.disks.filter(one => one.state === 'out').map(one => one.id)
  return cluster.filling().filter(id => !out.includes(id))
}

/** Runs the migration to completion, and returns the number of members filled. */
function runToCompletion(cluster: Cluster, rng: SeededRng): number {
  const target = cluster.target().target
  let filled = 0
  for (let round = 0; round < 5000; round++) {
    const before = activeFills(cluster)
    const changed = cluster.commit({ name: 'a', pgs: cluster.now(), target })
    checkLimits(cluster, before)
    if (cluster.filling().length > 0) {
      cluster.finishOne(rng)
      filled++
    } else if (changed === 0) {
      assert.ok(
        JSON.stringify(cluster.rows.map(row => row.members)) === JSON.stringify(rows(target)),
      )
      return filled
    }
  }
  return assert.unreachable('the migration does not finish') as never
}

test('a drain stays within the limits, keeps redundancy and reaches its target', () => {
  for (let seed = 1; seed <= 20; seed++) {
    const rng = new SeededRng(seed)
    const cluster = new Cluster(peers(6))
    const held = cluster.rows.filter(row => row.members.some(id => String(id).startsWith('z0r0p2')))
    cluster.disks = cluster.disks.map(one =>
      one.peer === 'z0r0p2' ? { ...one, state: 'draining' } : one,
    )
    assert.is(runToCompletion(cluster, rng), held.length)
  }
})

test('a migration finishes even if the topology changes midway', () => {
  for (let seed = 1; seed <= 30; seed++) {
    const rng = new SeededRng(seed)
    const cluster = new Cluster(peers(6))
    for (let change = 0; change < 6; change++) {
      const peer = `z0r0p${rng.below(6)}`
      const state = rng.pick(['in', 'draining', 'out'] as const)
      cluster.disks = cluster.disks.map(one => (one.peer === peer ? { ...one, state } : one))
      if (cluster.disks.filter(one => (one.state ?? 'in') === 'in').length < 6) {
        cluster.disks = cluster.disks.map(one => ({ ...one, state: 'in' }))
      }
      for (let step = rng.below(8); step > 0; step--) {
        const before = activeFills(cluster)
        cluster.commit(cluster.target())
        checkLimits(cluster, before)
        if (cluster.filling().length > 0) cluster.finishOne(rng)
      }
    }
    runToCompletion(cluster, rng)
  }
})

test('the out-of-sync members of a peer that is out do not count against the limits', () => {
  const cluster = new Cluster(peers(6))
  const isGone = (id: Id) => String(id).startsWith('z0r0p2')
  cluster.disks = cluster.disks.map(one => (isGone(one.id) ? { ...one, state: 'out' } : one))
  for (const row of cluster.rows) row.inSync = row.inSync.filter(id => !isGone(id))
  const lost = cluster.filling().length
  assert.ok(lost > LIMITS.total, 'they exceed the total limit')
  const target = cluster.target()
  cluster.commit(target)
  checkLimits(cluster)
  assert.is(cluster.filling().filter(id => !isGone(id)).length, LIMITS.total)
})

test('a drain that is cancelled before it starts moves nothing', () => {
  const cluster = new Cluster(peers(5))
  const holders = () => cluster.rows.map(row => row.members.slice().sort())
  const before = holders()
  const paused = { perDisk: 0, perPeer: 0, total: 0 }
  const [first] = cluster.disks
  cluster.disks[0] = { ...first, state: 'draining' }
  cluster.commit(cluster.target(), paused)
  cluster.disks[0] = first
  assert.is(runToCompletion(cluster, new SeededRng(1)), 0)
  assert.ok(JSON.stringify(holders()) === JSON.stringify(before))
})

test('nextBatchAsync returns the same batch and yields to the event loop', async () => {
  const pgs = 32_768
  const disks = peers(8)
  const policy: Policy = { name: 'a', copies: WIDTH, pgs }
  const full = rows(planTables({ disks }, [policy]).policies[0].table)
  const now = full.map((members, index) => ({ index, members, in_sync: members }))
  const changed = disks.map((one, i) => (i === 0 ? { ...one, state: 'draining' as const } : one))
  const base = planningBase({ name: 'a', pgs: now }, pgs, WIDTH)
  const { table } = planTables({ disks: changed }, [policy], [base]).policies[0]
  const all = [{ name: 'a', pgs: now, target: table }]
  let iterations = 0
  const count = () => {
    iterations++
    immediate = setImmediate(count)
  }
  let immediate = setImmediate(count)
  const found = await nextBatchAsync(all, { disks: changed }, LIMITS)
  clearImmediate(immediate)
  assert.equal(found, nextBatch(all, { disks: changed }, LIMITS))
  assert.ok(iterations >= pgs / 8192 - 1, `${iterations} iterations`)
})

test('the most degraded PGs go first', () => {
  const cluster = new Cluster(peers(6))
  cluster.disks = cluster.disks.map(one => (one.peer === 'z0r0p0' ? { ...one, state: 'out' } : one))
  const hit = cluster.rows.filter(row => row.members.some(id => String(id).startsWith('z0r0p0')))
  assert.ok(hit.length > 6)
  for (const row of hit.slice(0, 3)) row.inSync = row.inSync.slice(0, 1)
  for (const row of hit.slice(0, 3))
    row.members = row.inSync.concat(row.members.filter(id => id !== row.inSync[0]))
  const policy = cluster.target()
  const batch = nextBatch([policy], { disks: cluster.disks }, { perDisk: 9, perPeer: 9, total: 6 })
  const fewest = batch.changes.map(({ index }) => policy.pgs[index].in_sync.length)
  assert.equal(fewest.slice().sort(), fewest, 'sorted by the number of in-sync replicas')
})

test('a paused migration starts no fills but drops replaced members', () => {
  const cluster = new Cluster(peers(5))
  const rng = new SeededRng(2)
  cluster.disks = cluster.disks.map((one, i) => (i === 0 ? { ...one, state: 'draining' } : one))
  const { target } = cluster.target()
  cluster.commit({ name: 'a', pgs: cluster.now(), target })
  const paused = { perDisk: 0, perPeer: 0, total: 0 }
  const begun = cluster.filling().length
  assert.ok(begun > 0)
  while (cluster.filling().length > 0) {
    cluster.finishOne(rng)
    cluster.commit({ name: 'a', pgs: cluster.now(), target }, paused)
  }
  assert.ok(cluster.rows.every(row => row.members.length === WIDTH))
})

test('a row that moves entirely drops one replica for each one filled', () => {
  const cluster = new Cluster(peers(10))
  cluster.disks = cluster.disks.map((one, i) => (i < 10 ? { ...one, state: 'draining' } : one))
  const whole = cluster.rows.filter(row => row.members.every(id => /p[0-4]d/.test(String(id))))
  assert.ok(whole.length > 0, 'no row is on the drained peers alone')
  const { target } = cluster.target()
  const rng = new SeededRng(4)
  const everything = { perDisk: 99, perPeer: 99, total: 999 }
  for (let round = 0; round < 999; round++) {
    cluster.commit({ name: 'a', pgs: cluster.now(), target }, everything)
    for (const row of cluster.rows) assert.is(row.inSync.length, WIDTH)
    if (cluster.filling().length === 0) return
    cluster.finishOne(rng)
  }
  assert.unreachable('the migration does not finish')
})

test('out disks are dropped first, then those that share a failure domain', () => {
  const place = (id: string, rack: string, state: TopologyDisk['state'] = 'in') =>
    [id, { id, peer: `p${id}`, rack, state }] as const
  const overrides = new Map<Id, TopologyDisk>([
    place('a', 'r1'),
    place('x', 'r2', 'draining'),
    place('y', 'r1'),
    place('z', 'r3', 'out'),
  ])
  const chosen = (others: Id[], settled: Id[], count: number) =>
    chooseRetained(others, settled, count, { disksById: overrides, isAvailable: () => true })
  assert.equal(chosen(['x', 'y', 'z'], ['a'], 2), ['x', 'y'])
  assert.equal(chosen(['x', 'y', 'z'], ['a'], 1), ['x'])
  assert.equal(chosen(['x', 'y', 'gone'], [], 2), ['x', 'y'])
  assert.equal(chosen(['x'], [], 2), ['x'])
})

/** Returns the members of a single PG after one batch toward `target`. */
function membersAfter(
  now: Omit<CurrentPg, 'index'>,
  target: Id[],
  unavailable: Id[],
  overrides: TopologyDisk[] = [],
): readonly Id[] {
  const disks = ['a', 'b', 'c', 'd'].map(id => ({ id, peer: `p${id}` }))
  const merged = disks.map(one => overrides.find(({ id }) => id === one.id) ?? one)
  const available = new Set(merged.map(one => one.id).filter(id => !unavailable.includes(id)))
  const slots = Uint16Array.from(target, id => {
    const at = merged.findIndex(one => one.id === id)
    return at < 0 ? HOLE : at
  })
  const names = merged.map(one => one.id)
  const table = { name: 'a', pgs: 1, width: target.length, disks: names, slots }
  const policy = { name: 'a', pgs: [{ index: 0, ...now }], target: table }
  const { changes } = nextBatch([policy], { disks: merged }, { ...LIMITS, available })
  const [change] = changes
  return change === undefined ? now.members : [...change.members, ...change.leaving]
}

test('a stale replica stays while no in-sync replica is available', () => {
  const now = { members: ['a', 'b'], in_sync: ['a'] }
  assert.equal(membersAfter(now, ['a', 'd'], ['a']), ['a', 'b'], 'b was drained')
  assert.equal(membersAfter(now, ['c', 'd'], ['a', 'b']), ['a', 'b'], 'both were marked out')
  assert.equal(membersAfter(now, ['a', 'd'], []), ['a', 'd'], 'a is available')
  const invalid = { ...now, out: [{ disk: 'a', full: true }] }
  assert.equal(membersAfter(invalid, ['a', 'd'], []), ['a', 'b'], 'the replica on a is invalid')
})

test('the stale replica of an absent disk stays until two replicas are in sync', () => {
  const pgs = (in_sync: string[], members: string[]) => [{ index: 0, members, in_sync }]
  const names = ['a', 'b', 'd']
  const disks = names.map(id => ({
    id,
    peer: `p${id}`,
    state: id === 'b' ? ('out' as const) : ('in' as const),
  }))
  const target = { name: 'x', pgs: 1, width: 2, disks: names, slots: Uint16Array.of(0, 2) }
  const next = (now: CurrentPg[], givenUp: string[]) => {
    const limits = { ...LIMITS, available: new Set(['a', 'd']), givenUp: new Set(givenUp) }
    const [change] = nextBatch([{ name: 'x', pgs: now, target }], { disks }, limits).changes
    return change && [...change.members, ...change.leaving]
  }
  assert.equal(next(pgs(['a'], ['a', 'b']), ['b']), ['a', 'd', 'b'])
  assert.equal(next(pgs(['a'], ['a', 'd', 'b']), ['b']), undefined, 'd is being filled')
  assert.equal(next(pgs(['a', 'd'], ['a', 'd', 'b']), ['b']), ['a', 'd'])
  assert.equal(next(pgs(['a'], ['a', 'b']), []), ['a', 'd'], 'the operator removed it')
})

test('the stale replica of an absent disk stays if it has no replacement', () => {
  const disks = [
    { id: 'a', peer: 'pa', state: 'in' as const },
    { id: 'b', peer: 'pb', state: 'out' as const },
  ]
  const target = { name: 'x', pgs: 1, width: 2, disks: ['a', 'b'], slots: Uint16Array.of(0, HOLE) }
  const pgs = [{ index: 0, members: ['a', 'b'], in_sync: ['a'] }]
  const limits = { ...LIMITS, available: new Set(['a']), givenUp: new Set(['b']) }
  const { changes } = nextBatch([{ name: 'x', pgs, target }], { disks }, limits)
  assert.equal(changes, [], 'dropping b would make its store delete the replica')
})

test('a new PG is not created while none of its members is available', () => {
  const names = ['a', 'b', 'c']
  const disks = names.map(id => ({
    id,
    peer: `p${id}`,
    state: id === 'c' ? ('in' as const) : ('down' as const),
  }))
  const target = { name: 'x', pgs: 2, width: 2, disks: names, slots: Uint16Array.of(0, 1, 1, 2) }
  const { changes } = nextBatch([{ name: 'x', pgs: [], target }], { disks }, LIMITS)
  assert.equal(
    changes.map(one => one.index),
    [1],
  )
})

test('reducing the replica count keeps an available replica', () => {
  const now = { members: ['a', 'b'], in_sync: ['a', 'b'] }
  assert.equal(membersAfter(now, ['a'], ['a']), ['a', 'b'])
  const down = [{ id: 'a', peer: 'pa', state: 'down' as const }]
  assert.equal(membersAfter(now, ['a'], [], down), ['a', 'b'], 'a is down in the topology')
  assert.equal(membersAfter(now, ['a'], []), ['a'])
})

test('of two draining members, the unavailable one is dropped first', () => {
  const now = { members: ['c', 'd', 'a', 'b'], in_sync: ['c', 'a', 'b'] }
  const drained = ['a', 'b'].map(id => ({ id, peer: `p${id}`, state: 'draining' as const }))
  assert.equal(membersAfter(now, ['c', 'd'], ['a'], drained), ['c', 'd', 'b'])
  assert.equal(membersAfter(now, ['c', 'd'], ['b'], drained), ['c', 'd', 'a'])
})

/** Returns draining disks for the last argument of `membersAfter`. */
function drained(...ids: string[]): TopologyDisk[] {
  return ids.map(id => ({ id, peer: `p${id}`, state: 'draining' }))
}

test('a draining member without a replacement stays while it is out of sync', () => {
  const now = { members: ['a', 'b', 'c'], in_sync: ['a', 'b'] }
  const short = ['a', 'b', 'none']
  assert.equal(membersAfter(now, short, [], drained('c')), ['a', 'b', 'c'])
  assert.equal(membersAfter(now, short, ['c'], drained('c')), ['a', 'b', 'c'], 'still unavailable')
  const emptied = { ...now, out: [{ disk: 'c', full: true }] }
  assert.equal(
    membersAfter(emptied, short, [], drained('c')),
    ['a', 'b', 'c'],
    'needs a full rebuild',
  )
  const two = { members: ['a', 'b'], in_sync: ['a'] }
  assert.equal(membersAfter(two, ['a', 'none'], [], drained('b')), ['a', 'b'])
  const both = { members: ['a', 'b', 'c'], in_sync: ['a', 'c'] }
  assert.equal(membersAfter(both, ['a', 'none', 'none'], [], drained('b', 'c')), ['a', 'b', 'c'])
})

test('a stale draining member leaves if it is replaced, surplus or out', () => {
  const now = { members: ['a', 'b', 'c'], in_sync: ['a', 'b'] }
  assert.equal(membersAfter(now, ['a', 'b', 'd'], [], drained('c')), ['a', 'b', 'd'])
  assert.equal(membersAfter(now, ['a', 'b'], [], drained('c')), ['a', 'b'])
  const out = [{ id: 'c', peer: 'pc', state: 'out' as const }]
  assert.equal(membersAfter(now, ['a', 'b', 'none'], [], out), ['a', 'b'])
  const beside = { members: ['a', 'b', 'c'], in_sync: ['a', 'b', 'c'] }
  assert.equal(membersAfter(beside, ['a', 'b', 'd'], [], drained('c')), ['a', 'b', 'd', 'c'])
})

test('a draining peer that died does not block its replacements', () => {
  const cluster = new Cluster(peers(6))
  const isLeft = (id: Id) => String(id).startsWith('z0r0p2')
  cluster.disks = cluster.disks.map(one => (isLeft(one.id) ? { ...one, state: 'draining' } : one))
  for (const row of cluster.rows) row.inSync = row.inSync.filter(id => !isLeft(id))
  assert.ok(cluster.filling().length > LIMITS.total, 'they exceed the total limit')
  const available = new Set(cluster.disks.map(one => one.id).filter(id => !isLeft(id)))
  const batch = nextBatch([cluster.target()], { disks: cluster.disks }, { ...LIMITS, available })
  assert.is(batch.running, LIMITS.total, 'fills in progress')
})

test('a full disk does not block the moves that would free space on it', () => {
  const cluster = new Cluster(peers(3))
  const isFull = (id: Id) => String(id).startsWith('z0r0p2')
  for (const row of cluster.rows) row.inSync = row.inSync.filter(id => !isFull(id))
  assert.ok(cluster.filling().length > LIMITS.total, 'they exceed the total limit')
  cluster.disks = peers(4)
  const withoutRoom = new Set(cluster.disks.map(one => one.id).filter(isFull))
  const topology = { disks: cluster.disks }
  const { changes } = nextBatch([cluster.target()], topology, { ...LIMITS, withoutRoom })
  const isNew = (id: Id) => String(id).startsWith('z0r0p3')
  assert.is(changes.filter(({ members }) => members.some(isNew)).length, LIMITS.perPeer)
})

test('invalid limits are rejected', () => {
  const cluster = new Cluster(peers(4))
  const policy = cluster.target()
  const topology = { disks: cluster.disks }
  for (const total of [Number.NaN, -1, 0.5]) {
    assert.throws(() => nextBatch([policy], topology, { ...LIMITS, total }), /total/)
  }
})

test('a disk that is in a row but no longer in the topology does not block migration', () => {
  const cluster = new Cluster(peers(5))
  const rng = new SeededRng(3)
  cluster.disks = cluster.disks.slice(1)
  assert.ok(runToCompletion(cluster, rng) > 0)
})

test.run()
