// Repeats the checks of plan.test.ts and minimality.test.ts for thousands of topologies and longer
// histories.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type PgTable, type Policy, planTables } from '../../../src/placement/index.ts'
import { sized } from '../../helpers/size.ts'
import {
  deviation,
  randomChange,
  randomDisks,
  rows,
  SeededRng,
  violations,
} from './support/fixtures.ts'
import { checkMediaHistory } from './support/media-history.ts'
import { leastMovement } from './support/oracle.ts'

const test = suite('placement: thousands of random histories')

const POLICIES: readonly Policy[] = [
  { name: 'a', copies: 1, domain: 'disk' },
  { name: 'a', copies: 2 },
  { name: 'a', copies: 3 },
  { name: 'a', copies: 3, domain: 'rack' },
  { name: 'a', copies: 3, domain: 'zone' },
  { name: 'a', copies: 4, domain: 'rack', max_per: { zone: 2 } },
  { name: 'a', copies: 5, max_per: { rack: 2 } },
  { name: 'a', copies: 7, domain: 'disk', max_per: { peer: 2, zone: 4 } },
  { name: 'a', ec: '4+2', max_per: { rack: 2 } },
  { name: 'a', ec: '8+3', domain: 'disk', max_per: { peer: 2, rack: 4 } },
  { name: 'a', ec: '12+4' },
]

test('topologies with 10 changes: constraints and shares hold', () => {
  for (let seed = 1; seed <= sized(200, 4_000); seed++) {
    const rng = new SeededRng(seed * 104_729)
    let disks = randomDisks(rng, { zones: 4, racks: 4, peers: 6, disks: 6 })
    const policy = { ...rng.pick(POLICIES), pgs: rng.pick([1, 2, 4, 16, 64, 256]) }
    let previous: PgTable[] | undefined
    for (let change = 0; change < 10; change++) {
      const now = planTables({ disks }, [policy], previous)
      const what = `seed ${seed}, change ${change}`
      assert.equal(violations(disks, policy, now.policies[0]), [], what)
      assert.ok(deviation(now) < 1, `${what}: ${JSON.stringify(now.spread)}`)
      previous = now.policies.map(one => one.table)
      disks = randomChange(rng, disks, seed * 100 + change)
    }
  }
})

test('topologies with 5 changes: movement is optimal or nearly so', () => {
  let steps = 0
  let optimal = 0
  for (let seed = 1; seed <= sized(150, 1_500); seed++) {
    const rng = new SeededRng(seed * 15_485_863)
    let disks = randomDisks(rng, { zones: 4, racks: 4, peers: 6, disks: 4 })
    const policy = { ...rng.pick(POLICIES), pgs: rng.pick([16, 64, 128]) }
    let previous: PgTable[] | undefined
    for (let change = 0; change < 5; change++) {
      const now = planTables({ disks }, [policy], previous)
      if (previous !== undefined) {
        const least = leastMovement(disks, policy, now.policies[0], rows(previous[0]))
        const allowed = least >= 20 ? least * 1.05 : least + 2
        assert.ok(now.moved <= allowed, `seed ${seed}, change ${change}: ${now.moved}, ${least}`)
        steps++
        if (now.moved === least) optimal++
      }
      previous = now.policies.map(one => one.table)
      disks = randomChange(rng, disks, seed * 100 + change)
    }
  }
  assert.ok(optimal >= steps * 0.99, `${optimal} of ${steps} plans were optimal`)
})

test('2,000 topologies x 8 changes: hybrid policies and shared drives', () => {
  for (let seed = 1; seed <= 2000; seed++) checkMediaHistory(seed, 8)
})

test.run()
