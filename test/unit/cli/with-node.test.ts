// Tests the launcher bin/with-node.
import { execFileSync, spawnSync } from 'node:child_process'
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'

const withNode = suite('with-node')

withNode('without Node.js, the error suggests scripts/setup', () => {
  const root = mkdtempSync(join(tmpdir(), 'shoal-no-node-'))
  const bin = join(root, 'shoal/bin')
  mkdirSync(bin, { recursive: true })
  copyFileSync(join(packageRoot, 'bin/with-node'), join(bin, 'with-node'))
  for (const tool of ['dirname', 'uname']) {
    const path = execFileSync('sh', ['-c', `command -v ${tool}`], { encoding: 'utf8' }).trim()
    symlinkSync(path, join(root, tool))
  }
  const ran = spawnSync('/bin/sh', [join(bin, 'with-node'), 'x.js'], {
    encoding: 'utf8',
    env: { PATH: root },
  })
  rmSync(root, { recursive: true })
  assert.is(ran.status, 1)
  assert.match(ran.stderr, /^error: no Node\.js/)
  assert.match(ran.stderr, /^next: .*scripts\/setup/m)
  assert.not.match(ran.stderr, 'npm ci', 'npm ci rejects the lock file')
})

withNode("the programs of the system are found with cron's PATH", () => {
  const script = "child_process.execFileSync('blkid', ['--version']).toString()"
  const env = { PATH: `${dirname(process.execPath)}:/usr/bin:/bin` }
  const output = execFileSync(join(packageRoot, 'bin/with-node'), ['-p', script], { env })
  assert.match(String(output), 'util-linux')
})

withNode.run()
