import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { maxMembersIn, planTables } from '../../../src/placement/index.ts'
import { PLACES_DISKS_FEW } from '../../../src/placement/limits.ts'
import type { Policy } from '../../../src/placement/types.ts'
import { Dice, randomDisks } from './support/fixtures.ts'

const test = suite('placement: places')

const POLICIES: readonly Omit<Policy, 'name'>[] = [
  { copies: 3 },
  { copies: 4, domain: 'zone' },
  { copies: 5, domain: 'rack', max_per: { zone: 2 } },
  { copies: 7, domain: 'disk', max_per: { peer: 2, zone: 3 } },
  { copies: 3, labels: ['fast'] },
  { copies: 3, domain: 'zone', localize: { peer: 'z0r0p0' } },
  { copies: 4, domain: 'rack', localize: { zone: 'z1' } },
  { ec: '12+4' },
]

test('it finds as many as a plan does, though it mostly looks at few disks', () => {
  const found = { whole: 0, short: 0 }
  for (let seed = 1; found.whole + found.short < 400; seed++) {
    const dice = new Dice(seed * 7919)
    const disks = randomDisks(dice, { zones: 4, racks: 6, peers: 8, disks: 9 }).map(one => ({
      ...one,
      labels: dice.below(100) === 0 ? ['fast'] : [],
    }))
    if (disks.length <= PLACES_DISKS_FEW) continue
    const places = maxMembersIn({ disks })
    for (const shape of POLICIES) {
      const policy = { name: 'a', ...shape, pgs: 1 }
      const { membersPerPg, table } = planTables({ disks }, [policy]).policies[0]!
      assert.is(places(policy), membersPerPg, `seed ${seed}: ${JSON.stringify(shape)}`)
      found[membersPerPg === table.width ? 'whole' : 'short']++
    }
  }
  assert.ok(found.whole > 50 && found.short > 50, JSON.stringify(found))
})

test.run()
