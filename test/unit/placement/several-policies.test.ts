// Tests that the sum over several policies is balanced, and not only each policy.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  type PgTable,
  type Policy,
  planTables,
  type Spread,
  type TopologyDisk,
} from '../../../src/placement/index.ts'
import {
  deviation,
  randomChange,
  randomDisks,
  SeededRng,
  sameTable,
  violations,
} from './support/fixtures.ts'

const test = suite('placement: several policies')

test('each policy and the sum over all policies are within one slot', () => {
  let worstOfSum = 0
  for (let seed = 1; seed <= 60; seed++) {
    const rng = new SeededRng(seed * 31)
    let disks = randomDisks(rng, { zones: 3, racks: 3, peers: 4, disks: 4 })
    const policies: Policy[] = Array.from({ length: 2 + rng.below(7) }, (_, i) => ({
      name: `policy ${i}`,
      ...rng.pick<Partial<Policy>>([
        { copies: 2 },
        { copies: 3 },
        { copies: 3, domain: 'disk' },
        { ec: '4+2', domain: 'disk' },
      ]),
      pgs: rng.pick([16, 64, 128]),
    }))
    let previous: PgTable[] = []
    for (let change = 0; change < 4; change++) {
      const now = planTables({ disks }, policies, previous)
      worstOfSum = Math.max(worstOfSum, deviation(now))
      now.policies.forEach((one, i) => {
        assert.equal(violations(disks, policies[i], one), [])
        const { disk, peer, rack, zone } = one.spread
        assert.ok(
          Math.max(disk, peer, rack, zone) < 1,
          `seed ${seed}: ${JSON.stringify(one.spread)}`,
        )
      })
      previous = now.policies.map(one => one.table)
      const again = planTables({ disks }, policies, previous)
      assert.is(again.moved, 0)
      assert.ok(again.policies.every((one, i) => sameTable(one.table, previous[i])))
      disks = randomChange(rng, disks, seed * 100 + change)
    }
  }
  assert.ok(worstOfSum < 1, `the sum is ${worstOfSum} slots off`)
})

test('the sum is within one slot when policies share only some disks', () => {
  for (let seed = 1; seed <= 60; seed++) {
    const rng = new SeededRng(seed * 7919)
    let disks = withClasses(rng, randomDisks(rng, { zones: 4, racks: 3, peers: 4, disks: 4 }))
    const policies = Array.from({ length: 2 + rng.below(5) }, (_, i) => ({
      name: `policy ${i}`,
      pgs: rng.pick([16, 64, 256]),
      ...rng.pick(rules),
      ...randomSelector(rng, disks),
    }))
    let previous: PgTable[] = []
    for (let change = 0; change < 5; change++) {
      const now = planTables({ disks }, policies, previous)
      assert.ok(deviation(now) < 1, `seed ${seed}, change ${change}: ${JSON.stringify(now.spread)}`)
      for (const one of now.policies) assert.ok(widest(one.spread) < 1)
      previous = now.policies.map(one => one.table)
      assert.is(planTables({ disks }, policies, previous).moved, 0)
      disks = withClasses(rng, randomChange(rng, disks, seed * 100 + change))
    }
  }
})

const rules: Partial<Policy>[] = [
  { copies: 3 },
  { copies: 2, domain: 'rack' },
  { copies: 1, domain: 'disk' },
  { copies: 3, domain: 'disk', max_per: { peer: 2 } },
  { ec: '4+2', domain: 'disk', max_per: { peer: 2 } },
  { copies: 4, max_per: { rack: 2, zone: 3 } },
]

/** Assigns a random class to disks that have none, and a label to a third of those. */
function withClasses(rng: SeededRng, disks: readonly TopologyDisk[]): TopologyDisk[] {
  return disks.map(disk => {
    if (disk.class !== undefined) return disk
    return { ...disk, class: rng.pick(['ssd', 'hdd']), labels: rng.below(3) === 0 ? ['new'] : [] }
  })
}

/** Returns a random disk selector or locality constraint, or none. */
function randomSelector(rng: SeededRng, disks: readonly TopologyDisk[]): Partial<Policy> {
  const one = rng.pick([...disks])
  return rng.pick<Partial<Policy>>([
    {},
    {},
    { class: 'ssd' },
    { labels: ['new'] },
    { localize: { zone: one.zone! } },
    { localize: { peer: one.peer } },
  ])
}

function widest({ disk, peer, rack, zone }: Spread): number {
  return Math.max(disk, peer, rack, zone)
}

test.run()
