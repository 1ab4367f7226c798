// Tests which long tests run at the same time, and in which order.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Journal } from '../../../scripts/testing/journal.ts'
import { LongPlan } from '../../../scripts/testing/long-plan.ts'
import { estimateSeconds, type Lane, type Planned, Pool } from '../../../scripts/testing/pool.ts'
import { passedOne } from '../../../scripts/testing/result.ts'
import { withCoverage } from '../../../scripts/testing/state-space.ts'
import { SampleCheckout } from './sample-checkout.ts'

const test = suite('pool of the long tier')
const planned = (lane: Lane, seconds: number, guardsData = false) => ({ lane, seconds, guardsData })

const tests: Record<string, Planned> = {
  timed1: planned('alone', 5),
  timed2: planned('alone', 1),
  guest1: planned('host', 20),
  guest2: planned('host', 10),
  short: planned('isolated', 1),
  long: planned('isolated', 15),
  kills: planned('isolated', 10, true),
  crate: planned('rust', 30),
  search: planned('rust', 10, true),
  soak: planned('soak', 50),
}

test('each lane keeps its rule, and the tests that guard data start first', async () => {
  const pool = new Pool(3)
  const running = new Map<string, () => void>()
  for (const [name, one] of Object.entries(tests))
    pool.add(one, () => new Promise(done => running.set(name, () => done(passedOne(name, 0)))))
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
  assert.is(estimateSeconds(Object.values(tests), 1), 30 + 26 + 40 + 6)
})

test('a test gets its lane from its name and from the programs that its modules start', () => {
  const sample = new SampleCheckout()
  sample.write('test/helpers/debian.ts', "execFileSync('apt-get', args)")
  const lanes = {
    'e2e/a/plain.long.test.ts': ['', 'isolated'],
    'e2e/a/downloads.long.test.ts': [`import '${'../../helpers/debian.ts'}'`, 'host'],
    'e2e/a/packs.long.test.ts': ["npm('pack')", 'alone'],
    'e2e/a/latency.timed.test.ts': ['', 'alone'],
    'e2e/soak/soak.long.test.ts': ['', 'soak'],
    'vm/guest.long.test.ts': ['', 'host'],
  }
  for (const [name, [text]] of Object.entries(lanes)) sample.write(join('test', name), text!)
  const plan = new LongPlan(sample.root, new Journal(sample.root, []))
  try {
    for (const [name, [, lane]] of Object.entries(lanes)) {
      const one = { name, subject: { module: join('test', name) }, variant: '', programs: [] }
      assert.is(plan.of(one, true).lane, lane, name)
      assert.is(plan.of(one, false).lane, lane === 'alone' ? 'alone' : 'host', name)
    }
  } finally {
    sample.remove()
  }
})

test('a search that covers too few states fails', () => {
  const result = { ...passedOne('crash', 0), detail: '60 crash states\n40 crash states' }
  assert.is(withCoverage(result, 'crash states', 100).failed, 0)
  assert.is(withCoverage(result, 'crash states', 101).failed, 1)
})

test.run()
