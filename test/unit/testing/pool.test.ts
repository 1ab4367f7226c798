// Tests which long tests run at the same time, and in which order.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { estimateSeconds, type Lane, type Planned, Pool } from '../../../scripts/testing/pool.ts'
import { passedOne } from '../../../scripts/testing/result.ts'
import { withCoverage } from '../../../scripts/testing/state-space.ts'
import { noTime } from './sample-checkout.ts'

const test = suite('pool of the long tier')
const planned = (lane: Lane, seconds: number) => ({ lane, seconds })

const tests: Record<string, Planned> = {
  timed1: planned('alone', 5),
  timed2: planned('alone', 1),
  guest1: planned('host', 20),
  guest2: planned('host', 10),
  short: planned('isolated', 1),
  long: planned('isolated', 15),
  kills: planned('isolated', 16),
  crate: planned('rust', 10),
  search: planned('rust', 30),
  soak: planned('soak', 50),
}

test('each lane keeps its rule, and the longest tests start first', async () => {
  const pool = new Pool(3)
  const running = new Map<string, () => void>()
  for (const [name, one] of Object.entries(tests))
    pool.add(one, () => new Promise(done => running.set(name, () => done(passedOne(name, noTime)))))
  const results = pool.run()
  const steps = [
    ['soak search guest1 kills', 'kills'],
    ['soak search guest1 long', 'search'],
    ['soak guest1 long crate', 'long'],
    ['soak guest1 crate short', 'short'],
    ['soak guest1 crate', 'guest1'],
    ['soak crate guest2', 'guest2'],
    ['soak crate', 'crate'],
    ['soak', 'soak'],
    ['timed1', 'timed1'],
    ['timed2', 'timed2'],
  ] as const
  for (const [expected, ending] of steps) {
    const next = results.next()
    await new Promise(setImmediate)
    assert.is([...running.keys()].join(' '), expected)
    running.get(ending)!()
    running.delete(ending)
    assert.is((await next).value.name, ending)
  }
  assert.ok((await results.next()).done)
})

test('the estimate follows the same schedule', () => {
  assert.is(estimateSeconds(Object.values(tests), 3), 50 + 5 + 1)
  assert.is(estimateSeconds(Object.values(tests), 1), 30 + 32 + 40 + 6)
})

test('a search that covers too few states fails', () => {
  const result = { ...passedOne('crash', noTime), detail: '60 crash states\n40 crash states' }
  assert.is(withCoverage(result, 'crash states', 100).failed, 0)
  assert.is(withCoverage(result, 'crash states', 101).failed, 1)
})

test.run()
