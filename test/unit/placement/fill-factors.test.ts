// Tests the correction of disk weights by measured fill.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  type PgTable,
  type Policy,
  planTables,
  type TopologyDisk,
} from '../../../src/placement/index.ts'
import { nextFillFactors } from '../../../src/placement/shares/fill-factors.ts'
import { rows, SeededRng } from './support/fixtures.ts'

const test = suite('placement: weights by measured fill')

const DISKS: TopologyDisk[] = Array.from({ length: 24 }, (_, i) => ({
  id: i,
  peer: `p${i >> 1}`,
  weight: i % 3 === 0 ? 200 : 100,
}))

/** Returns the used fraction of each disk, given the size of each PG. */
function fills(table: PgTable, sizes: readonly number[]): Map<unknown, number> {
  const used = new Map<unknown, number>()
  rows(table).forEach((row, pg) => {
    for (const id of row) used.set(id, (used.get(id) ?? 0) + sizes[pg])
  })
  return new Map(DISKS.map(one => [one.id, (used.get(one.id) ?? 0) / (one.weight ?? 1)]))
}

test('disks with large PGs converge to the mean fill, and movement then stops', () => {
  const rng = new SeededRng(8)
  const sizes = Array.from({ length: 1024 }, () => rng.pick([0.2, 0.5, 2]))
  const policy: Policy = { name: 'a', copies: 2, pgs: 1024 }
  let disks = DISKS
  let table = planTables({ disks }, [policy]).policies[0].table
  const widest = () => {
    const list = [...fills(table, sizes).values()]
    return Math.max(...list) - Math.min(...list)
  }
  const before = widest()
  let stableRounds = 0
  for (let round = 0; round < 30; round++) {
    const measured = fills(table, sizes)
    disks = disks.map(one => ({ ...one, fill: Math.min(1, measured.get(one.id) ?? 0) }))
    const factors = new Map(nextFillFactors({ disks }).map(one => [one.id, one.factor]))
    disks = disks.map(one => ({ ...one, factor: factors.get(one.id) ?? 1 }))
    const next = planTables({ disks }, [policy], [table]).policies[0]
    stableRounds = next.moved === 0 ? stableRounds + 1 : 0
    table = next.table
  }
  assert.ok(before > 0.1, `the initial spread is only ${before}`)
  assert.ok(widest() < before / 2, `${widest()} apart, ${before} before`)
  assert.ok(stableRounds >= 3, 'the factors do not converge')
})

test('the factor is unchanged within 2 % of the mean, unmeasured or nearly empty', () => {
  const at = (fill: number | null, factor: number): TopologyDisk => ({
    id: `${fill}`,
    peer: `${fill}`,
    weight: 1,
    fill,
    factor,
  })
  const near = [at(0.5, 1.2), at(0.515, 0.8), at(0.49, 1), at(null, 0.7)]
  assert.equal(
    nextFillFactors({ disks: near })
      .map(one => one.factor)
      .sort(),
    [0.7, 0.8, 1, 1.2],
  )
  const empty = [at(0.001, 1.2), at(0.04, 0.8)]
  assert.equal(
    nextFillFactors({ disks: empty }).map(one => one.factor),
    [1.2, 0.8],
  )
})

test('one correction is at most 10 %, and the factor stays between 0.5 and 2', () => {
  let disks: TopologyDisk[] = [
    { id: 'full', peer: 'a', weight: 1, fill: 1 },
    { id: 'empty', peer: 'b', weight: 1, fill: 0 },
  ]
  for (let round = 0; round < 20; round++) {
    const next = nextFillFactors({ disks })
    disks = disks.map(one => ({
      ...one,
      factor: next.find(other => other.id === one.id)?.factor ?? 1,
    }))
    const [full, empty] = disks
    if (round === 0) {
      assert.ok((full.factor ?? 0) > 0.9 && (full.factor ?? 0) < 0.92)
      assert.ok((empty.factor ?? 0) > 1.09 && (empty.factor ?? 0) < 1.11)
    }
  }
  assert.equal(
    disks.map(one => one.factor),
    [0.5, 2],
  )
})

test.run()
