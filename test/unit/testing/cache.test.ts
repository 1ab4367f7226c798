// Tests which results the runner reuses. A test must run again after any change that could affect it.
import { chmodSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { noCache, openCache } from '../../../scripts/testing/inputs/cache.ts'
import { testEnvironment } from '../../../scripts/testing/inputs/machine.ts'
import { line, passedOne, summary } from '../../../scripts/testing/result.ts'
import { noTime, SampleCheckout, sampleNames, sampleTest } from './sample-checkout.ts'

const test = suite('cached results')
const all = sampleNames.join(' ')
const units = sampleTest('units')
let sample: SampleCheckout
const open = (env = {}) => openCache(sample.root, { ...sample.env, ...env }, 'reuse')
const at = (path: string) => join(sample.root, path)

test.before.each(() => {
  sample = new SampleCheckout()
})
test.after.each(() => sample.remove())

/** Makes a whole run in which every test passes, and names the tests that it has started. */
async function started(env = {}): Promise<string> {
  const cache = open(env)
  const names: string[] = []
  for (const name of sampleNames) {
    await cache.run(sampleTest(name), async () => {
      names.push(name)
      return passedOne(name, noTime)
    })
  }
  return names.join(' ')
}

test('a second run starts nothing, and counts the same cases', async () => {
  assert.is(await started(), all)
  assert.is(await started(), '')
  const result = await sample.run(open(), units, 'false')
  assert.is(line(result), 'ok    unit/units.test.ts  1 passed  cached')
  assert.is(summary([result]), '1 passed, 0 failed')
})

test('a changed file repeats the tests that depend on it, and no others', async () => {
  const repeated = {
    'native/crates/types/src/lib.rs': 'crash search ublk backup units tsc',
    'native/crates/engine/src/lib.rs': 'search ublk backup units tsc',
    'native/crates/ublk/src/lib.rs': 'ublk backup units tsc',
    'native/Cargo.lock': 'crash search ublk backup units tsc',
    'test/golden/frames.txt': 'ublk backup units tsc',
    'integrations/cinder/driver.py': 'backup cinder units tsc',
    'test/helpers/sleep.ts': 'backup cinder units tsc',
    'test/helpers/other.ts': 'backup units tsc',
    'test/unit/units.test.ts': 'units tsc',
    'test/long-results.jsonl': 'tsc',
    'src/commands/rename.ts': 'backup units tsc',
    'docs/operating/backup.md': 'backup tsc',
    'docs/operating/disks.md': 'tsc',
    'man/shoal.1': 'tsc',
    'README.md': 'tsc',
    'node_modules/uvu/index.js': all,
    'tools/fio': all,
  }
  await started()
  for (const [path, names] of Object.entries(repeated)) {
    sample.change(path)
    assert.is(await started(), names, path)
  }
})

test('a file that is added, renamed, made executable or deleted is a change', async () => {
  await started()
  const [added, renamed] = [at('src/commands/add.ts'), at('src/commands/new.ts')]
  const steps = [
    () => sample.change('src/commands/add.ts'),
    () => renameSync(added, renamed),
    () => chmodSync(renamed, 0o755),
    () => rmSync(renamed),
  ]
  for (const step of steps) {
    step()
    assert.is(await started(), 'backup units tsc', String(step))
  }
})

test('another environment, tier or compiled program repeats a test', async () => {
  await started()
  assert.is(await started({ TZ: 'Asia/Tokyo' }), all)
  const built = { ...units, programs: [at('dist/program')] }
  sample.write('dist/program', 'one')
  await sample.run(open(), built)
  assert.ok(open().find(built))
  assert.not(open().find({ ...built, variant: 'release' }))
  sample.write('dist/program', 'another')
  assert.not(open().find(built))
})

test('the order in which cargo reports the programs of a crate repeats nothing', async () => {
  const programs = [at('dist/one'), at('dist/two')]
  await sample.run(open(), { ...units, programs })
  assert.ok(open().find({ ...units, programs: programs.toReversed() }))
})

test('npm and the terminal do not change the environment of the tests', () => {
  const env = { PATH: '/bin', HOME: '/h', npm_config_registry: 'r' }
  const added = {
    TEST_SIZE: 'short',
    npm_lifecycle_event: 'test',
    SSH_TTY: '1',
    PATH: '/r/node_modules/.bin:/bin',
  }
  assert.equal(testEnvironment('/r', { ...env, ...added }), testEnvironment('/r', env))
  assert.is(testEnvironment('/r', env).npm_config_registry, 'r')
})

test('CI, --all and a setting of the tests ignore the record', async () => {
  await started()
  assert.is(open({ CI: '1' }), noCache)
  assert.is(open({ SHOAL_VM_KERNEL: '/boot' }), noCache)
  assert.not(openCache(sample.root, sample.env, 'repeat').find(units))
})

test('a failure or a skip is not cached, and removes an earlier pass', async () => {
  await started()
  await sample.run(openCache(sample.root, sample.env, 'repeat'), units, 'false')
  assert.is(await started(), 'units')
  const skipped = {
    ...passedOne('units', noTime),
    skipped: [{ name: 'units', reason: 'no kernel' }],
  }
  await openCache(sample.root, sample.env, 'repeat').run(units, async () => skipped)
  assert.is(await started(), 'units')
})

test('a pass is not recorded if an input changed meanwhile, even if that was undone', async () => {
  const golden = 'test/golden/frames.txt'
  for (const script of [`echo >${golden}; : >${golden}`, ': >test/golden/a; rm test/golden/a']) {
    assert.is((await sample.run(open(), units, script)).failed, 0)
    assert.not(open().find(units), script)
  }
  // The build lies between the start of a run and its first test.
  const cache = open()
  sample.change('native/crates/engine/src/lib.rs')
  await sample.run(cache, units)
  assert.not(open().find(units))
})

test('a new release repeats the seeds, but not the crash enumeration of the store', async () => {
  await started()
  sample.write('native/Cargo.toml', '[workspace.package]\nversion = "2.0.0"\n')
  sample.write('native/Cargo.lock', 'name = "shoal-store"\nversion = "2.0.0"\n')
  assert.is(await started(), 'search ublk backup units tsc')
})

test('without git, every test runs', async () => {
  await started()
  rmSync(at('.git'), { recursive: true })
  assert.is(await started(), all)
})

test.run()
