// Tests that a pending test of the gate keeps scripts/package from building a release.
import { spawnSync } from 'node:child_process'
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'

const test = suite('the release gate')
const root = mkdtempSync(join(tmpdir(), 'shoal-gate-'))
test.after(() => rmSync(root, { recursive: true }))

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
