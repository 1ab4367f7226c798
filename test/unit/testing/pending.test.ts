// Tests which results in the journal of the long tier count for a checkout.
import { execFileSync } from 'node:child_process'
import { copyFileSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { openCache } from '../../../scripts/testing/inputs/cache.ts'
import { Journal, journalPath } from '../../../scripts/testing/journal.ts'
import { LongCatalog } from '../../../scripts/testing/long-catalog.ts'
import { pendingTests, recordingWarnings, resultAges } from '../../../scripts/testing/pending.ts'
import { line } from '../../../scripts/testing/result.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { SampleCheckout, sampleTest } from './sample-checkout.ts'

const test = suite('pending long tests')
const [ublk, backup, units] = [sampleTest('ublk'), sampleTest('backup'), sampleTest('units')]
let here: SampleCheckout

test.before.each(() => {
  here = new SampleCheckout()
})
test.after.each(() => here.remove())

const journalOf = ({ root }: SampleCheckout) => new Journal(root)
const digestsOf = ({ root }: SampleCheckout) => new LongCatalog(root).digests

async function record(one = backup, script = 'true', env = {}): Promise<void> {
  const cache = openCache(here.root, { ...here.env, ...env }, 'journal')
  const run = { commit: '0123abcd', build: 'release', date: '2026-01-02' } as const
  journalOf(here).record(await here.run(cache, one, script), run, [
    ublk.name,
    backup.name,
    units.name,
  ])
}

function pending(tests = [ublk, backup, units], checkout = here): string {
  const found = pendingTests(digestsOf(checkout), journalOf(checkout), tests, {})
  return found.map(one => `${/ublk|backup|units/.exec(one.test.name)} ${one.reason}`).join(', ')
}

test('exactly the stale, failed and missing tests are pending, and the table stays', async () => {
  await record(ublk, 'false')
  await record(backup)
  assert.is(pending(), 'ublk failed, units missing')
  await record(ublk)
  await record(units)
  here.change('README.md')
  assert.is(pending(), '')
  const table = journalOf(here).table()
  here.change('test/e2e/backup.test.ts')
  assert.is(pending(), 'backup stale')
  here.change('test/golden/frames.txt')
  assert.is(pending(), 'ublk stale, backup stale, units stale')
  assert.is(journalOf(here).table(), table)
})

test('a pass counts in another checkout, and with other tools and variables', async () => {
  await record(backup, 'true', { CI: '1', TZ: 'Asia/Tokyo', SHOAL_UPGRADE_BUILD_DIR: '/build' })
  const there = new SampleCheckout()
  try {
    there.change('node_modules/uvu/index.js')
    copyFileSync(join(here.root, journalPath), join(there.root, journalPath))
    assert.is(pending([backup], there), '')
  } finally {
    there.remove()
  }
})

test('a pass of a shortened test, of a foreign addon or of changing inputs is stale', async () => {
  await record(backup, 'true', { SHOAL_SOAK_MINUTES: '1' })
  assert.is(pending([backup]), 'backup stale')
  const withAddon = { ...backup, programs: [join(here.root, 'tools/fio')] }
  await record(withAddon)
  assert.is(pending([withAddon, backup]), 'backup stale')
  await record(backup, 'touch src/commands/rename.ts')
  assert.is(pending([backup]), 'backup stale')
})

test('the age of a result is listed with the code that it examines', async () => {
  await record(ublk)
  await record(backup)
  here.change('src/commands/rename.ts')
  const nowMs = Date.parse('2026-01-12T12:00:00Z')
  assert.equal(resultAges(digestsOf(here), journalOf(here), [ublk, backup, units], nowMs), [
    'current  rust ublk: 10 days old, from 0123abcd, examines rust',
    'stale    e2e/backup.test.ts: 10 days old, from 0123abcd, examines code',
    'missing  unit/units.test.ts',
  ])
})

test('the log of a run and an editor on the journal make no pass stale', async () => {
  here.change('.gitignore', readFileSync(join(packageRoot, '.gitignore'), 'utf8'))
  here.write('nohup.out', '')
  await record(backup, 'echo ok | tee nohup.out long.log test/.long-results.jsonl.swp')
  assert.is(pending([backup]), '')
})

test('a pass that is stale at once names the file or folder that has changed', async () => {
  const lineAfter = async (script: string) =>
    line(await here.run(openCache(here.root, here.env, 'journal'), backup, script))
  assert.not.match(await lineAfter('true'), 'stale')
  assert.match(await lineAfter('touch scripts/build'), 'stale: "scripts/build" changed')
  assert.match(await lineAfter('touch test/new'), 'stale: "test" changed')
})

test('a setting and an untracked file are reported before a run', () => {
  execFileSync('git', ['add', '.'], { cwd: here.root })
  assert.equal(recordingWarnings(here.root, { SHOAL_PYNFS: '/pynfs' }), [])
  here.write('notes.txt', '')
  const warnings = recordingWarnings(here.root, { SHOAL_SOAK_MINUTES: '1' })
  assert.match(warnings.join(), /SHOAL_SOAK_MINUTES is set.*notes.txt is untracked/)
})

test.run()
