// Tests which tests the gate and the full run have, how they are divided, and what the gate costs.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { gateTimeReport } from '../../../scripts/testing/gate-time.ts'
import { drivers } from '../../../scripts/testing/inputs/digests.ts'
import { Journal } from '../../../scripts/testing/journal.ts'
import { LongCatalog } from '../../../scripts/testing/long-catalog.ts'
import { LongPlan } from '../../../scripts/testing/long-plan.ts'
import { type Build, passedOne } from '../../../scripts/testing/result.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { SampleCheckout } from './sample-checkout.ts'

const test = suite('the gate and the full run')
const real = new LongCatalog(packageRoot)
const namesOf = (tests: { name: string }[]) => tests.map(one => one.name)
const importOf = (path: string) => `import '${path}'`
let sample: SampleCheckout

test.before.each(() => {
  sample = new SampleCheckout()
})
test.after.each(() => sample.remove())

test('a new test belongs to both tiers, and is short in the gate if it has sizes', () => {
  sample.write('test/e2e/new/plain.long.test.ts', '')
  sample.write('test/e2e/new/sized.long.test.ts', importOf('./scenario.ts'))
  sample.write('test/e2e/new/scenario.ts', importOf('../../helpers/size.ts'))
  sample.write('native/crates/new/src/lib.rs', 'var_os("SHOAL_SIM_LONG")')
  const added = (tier: 'gate' | 'long') =>
    namesOf(new LongCatalog(sample.root).testsOf(tier)).filter(name => name.includes('new'))
  const [plain, sized] = ['e2e/new/plain.long.test.ts', 'e2e/new/sized.long.test.ts']
  assert.equal(added('long'), ['rust new', plain, sized])
  assert.equal(added('gate'), ['rust new (short)', plain, `${sized} (short)`])
})

test('the gate has the guests, the upgrades, the mutants and the tests of every guarantee', () => {
  const gate = namesOf(real.testsOf('gate'))
  const page = real.digests.textOf('docs/internals/reliability.md')
  const table = page.slice(page.indexOf('## Checking the guarantees')).split(/^## /m)[1]!
  const guarantees = table.match(/(?<=\.\.\/test\/)(e2e|vm)\/[^)]+\.test\.ts/g)!
  const guards = /^vm\/(shoal|ublk|upgrades)|^e2e\/(crashes|integrity|recovery|soak|upgrades)\//
  const required = [
    ...guarantees,
    ...namesOf(real.testsOf('long')).filter(name => guards.test(name)),
    ...['rust sim', 'rust store', 'rust meta', 'unit/sim/control-mutants.long.test.ts'],
  ]
  assert.equal(
    required.filter(name => !gate.includes(name) && !gate.includes(`${name} (short)`)),
    [],
  )
})

test('the folders of the drivers exist', () => {
  for (const folder of Object.values(drivers).flat())
    assert.ok(real.digests.tree.below(folder).length > 0, `update ${folder} in digests.ts`)
})

test('the parts of the full run have every test once', () => {
  const tests = real.testsOf('long')
  const parts = new LongPlan(real.digests, new Journal(packageRoot)).divide(tests, 12)
  assert.equal(namesOf(parts.flat()).sort(), namesOf(tests).sort())
  assert.ok(parts.every(part => part.length > 0))
})

test('a test gets its lane from its name and from the programs that its modules start', () => {
  sample.write('test/helpers/debian.ts', "execFileSync('apt-get', args)")
  const lanes = {
    'e2e/a/plain.long.test.ts': ['', 'isolated'],
    'e2e/a/downloads.long.test.ts': [importOf('../../helpers/debian.ts'), 'host'],
    'e2e/a/packs.long.test.ts': ["npm('pack')", 'alone'],
    'e2e/a/latency.timed.test.ts': ['', 'alone'],
    'e2e/soak/soak.long.test.ts': ['', 'soak'],
    'vm/guest.long.test.ts': ['', 'host'],
  }
  for (const [name, [text]] of Object.entries(lanes)) sample.write(join('test', name), text!)
  const catalog = new LongCatalog(sample.root)
  const plan = new LongPlan(catalog.digests, new Journal(sample.root))
  for (const [name, [, lane]] of Object.entries(lanes)) {
    const one = catalog.testsOf('long').find(other => other.name === name)!
    assert.is(plan.of(one, true).lane, lane, name)
    assert.is(plan.of(one, false).lane, lane === 'alone' ? 'alone' : 'host', name)
  }
})

test('only a pass in the same form and on the shipped build counts as measured', () => {
  sample.write('test/vm/sized.long.test.ts', importOf('../helpers/size.ts'))
  const catalog = new LongCatalog(sample.root)
  const journal = new Journal(sample.root)
  const record = (name: string, hours: number, build: Build) => {
    const times = { ms: hours * 3_600_000, cpuMs: hours * 3_600_000 }
    const run = { commit: '0123abcd', build, date: '2026-01-02' }
    journal.record(passedOne(name, times), run, catalog.names())
  }
  record('e2e/backup.test.ts', 2, 'shipped')
  record('rust ublk', 1, 'checked')
  record('e2e/platforms/cinder.long.test.ts', 4, 'checked')
  record('vm/sized.long.test.ts', 9, 'shipped')
  const report = gateTimeReport(catalog, journal, 2)
  assert.match(report, 'measured   3.00 hours for 2 of them')
  assert.match(report, 'estimated  14400 s  e2e/platforms/cinder')
  assert.match(report, 'estimated  10800 s  vm/sized.long.test.ts (short)')
})

test.run()
