// Tests which results of the long tier keep scripts/package from building a release.
import { spawnSync } from 'node:child_process'
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Journal } from '../../../scripts/testing/journal.ts'
import { blocksRelease } from '../../../scripts/testing/pending.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { sampleTest } from './sample-checkout.ts'

const test = suite('the release gate')
const root = mkdtempSync(join(tmpdir(), 'shoal-gate-'))
test.after(() => rmSync(root, { recursive: true }))

test('only the skip of a manual test is excused', () => {
  const excused = (name: string) =>
    (['missing', 'failed', 'skipped', 'stale'] as const).filter(
      reason => !blocksRelease({ test: { ...sampleTest('units'), name }, reason }),
    )
  assert.equal(excused('e2e/manual/pynfs.long.test.ts'), ['skipped'])
  assert.equal(excused('vm/boot.long.test.ts'), [])
})

test('a skip shows the last pass, and does not replace a failure', () => {
  const journal = new Journal(root, ['one'])
  const result = { name: 'one', passed: 0, failed: 0, skipped: [], ms: 0, detail: '' }
  const skip = { skipped: [{ name: 'one', reason: 'absent' }] }
  const record = (commit: string, fields: object) =>
    journal.record({ ...result, ...fields }, { commit, build: 'release', date: '2026-01-02' })
  record('a1', { passed: 1 })
  record('b2', skip)
  record('c3', skip)
  assert.match(journal.table(), 'skipped (passed on a1)')
  record('d4', { failed: 1 })
  record('e5', skip)
  assert.is(journal.whyPending('one', []), 'failed')
})

test('pending results stop a release before its build, but no other package', () => {
  const write = (path: string, text: string) =>
    writeFileSync(join(root, path), text, { mode: 0o755 })
  for (const name of ['bin', 'scripts']) mkdirSync(join(root, name))
  copyFileSync(join(packageRoot, 'scripts/package'), join(root, 'scripts/package'))
  symlinkSync(process.execPath, join(root, 'bin/with-node'))
  for (const path of ['bin/dpkg-shlibdeps', 'scripts/setup']) write(path, '#!/bin/sh')
  const buildStarted = 42
  write('scripts/build', `#!/bin/sh\nexit ${buildStarted}`)
  const status = (version: string, isPending: boolean, ...args: string[]) => {
    write('package.json', JSON.stringify({ version }))
    write('scripts/long-tests.ts', `process.exit(${Number(isPending)})`)
    const env = { PATH: `${root}/bin:${process.env.PATH}` }
    return spawnSync(join(root, 'scripts/package'), args, { env }).status
  }
  assert.is(status('2.0.0', true), 1)
  assert.is(status('2.0.0', false), buildStarted)
  assert.is(status('2.0.0', true, '--local'), buildStarted)
  assert.is(status('2.0.0-rc.1', true), buildStarted)
})

test.run()
