// Installs the output of `npm pack` as a user would, and checks that it serves a volume.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { tool, type UpResult } from '../../helpers/cluster/demo-cluster.ts'

const test = suite('the package')
const dir = mkdtempSync(join(tmpdir(), 'shoal-package-'))
test.after(() => rmSync(dir, { recursive: true, force: true }))

test('the package installs without scripts and runs a demo', async () => {
  const npm = (...args: string[]) => execFileSync('npm', args, { cwd: packageRoot, stdio: 'pipe' })
  npm('pack', '--pack-destination', dir)
  const [name] = readdirSync(dir)
  npm('install', '--global', '--ignore-scripts', '--prefix', dir, join(dir, name!))
  const demo = (...args: string[]) =>
    tool(join(dir, 'bin/shoal'), 'demo', ...args, '--dir', join(dir, 'demo'), '--json')
  try {
    const { volume } = JSON.parse(await demo('up', '--disk-size', '512MiB')) as UpResult
    const io = ['-c', 'write -P 5 0 1M', '-c', 'read -P 5 0 1M']
    assert.not.match(await tool('qemu-io', '-f', 'raw', ...io, volume!.uri), /failed/)
  } finally {
    await demo('down')
  }
})

test.run()
