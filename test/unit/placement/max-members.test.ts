// Checks `maxMembersIn` against full plans.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { maxMembersIn, planTables } from '../../../src/placement/index.ts'
import { SAMPLE_DISKS_MAX } from '../../../src/placement/limits.ts'
import type { Policy } from '../../../src/placement/types.ts'
import { randomDisks, SeededRng } from './support/fixtures.ts'

const test = suite('placement: members per PG')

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

test('the sampled result equals that of a full plan', () => {
  const found = { whole: 0, short: 0 }
  for (let seed = 1; found.whole + found.short < 400; seed++) {
    const rng = new SeededRng(seed * 7919)
    const disks = randomDisks(rng, { zones: 4, racks: 6, peers: 8, disks: 9 }).map(one => ({
      ...one,
      labels: rng.below(100) === 0 ? ['fast'] : [],
    }))
    if (disks.length <= SAMPLE_DISKS_MAX) continue
    const maxMembers = maxMembersIn({ disks })
    for (const shape of POLICIES) {
      const policy = { name: 'a', ...shape, pgs: 1 }
      const { membersPerPg, table } = planTables({ disks }, [policy]).policies[0]!
      assert.is(maxMembers(policy), membersPerPg, `seed ${seed}: ${JSON.stringify(shape)}`)
      found[membersPerPg === table.width ? 'whole' : 'short']++
    }
  }
  assert.ok(found.whole > 50 && found.short > 50, JSON.stringify(found))
})

test.run()
