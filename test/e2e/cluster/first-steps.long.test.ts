// Runs the first steps of the operator's guide as they are written, and the commands of the installation
// page that need neither a package nor a drive. test/vm/package.long.test.ts runs its numbered steps.
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

const test = suite('the first steps of the guide')
const home = mkdtempSync(join(tmpdir(), 'shoal-'))
const [selectPeer, ...steps] = codeBlocks('docs/operating/overview.md', 'Try it on one machine')[0]!
  .trim()
  .split('\n')
const installation = readFileSync(join(packageRoot, 'docs/operating/install.md'), 'utf8')

function run(line: string): Promise<string> {
  const env = [`HOME=${home}`, 'XDG_STATE_HOME=', `PATH=${dirname(shoalPath)}:${process.env.PATH}`]
  return tool('env', '-C', packageRoot, ...env, 'sh', '-ec', `${selectPeer}\n${line}`)
}

function fromInstallation(command: string, flags = ''): Promise<string> {
  assert.ok(installation.includes(command), `the page no longer has: ${command}`)
  return run(`${command} ${flags}`)
}

test.after(async () => {
  await run('bin/shoal demo down')
  rmSync(home, { recursive: true })
})

test('the demo exports a volume, and is healthy after the return of a peer', async () => {
  // `npm run demo` would also replace the build that is being tested.
  await run('bin/shoal demo up --disk-size 512MiB --timeout 100s')
  for (const step of steps) await run(step.replace(/ top$/, ' top --count 1'))
  assert.match(await run('shoal export list'), 'db0')
  await fromInstallation('shoal status --wait')
  installedProgram('man-db', '/usr/bin/man')
  assert.match(await run('man -l man/shoal.1'), 'SYNOPSIS')
})

test('the optional commands of the installation work', async () => {
  assert.match(await fromInstallation('shoal config show'), 'net.listen')
  assert.match(await fromInstallation('shoal cluster show'), /^voters +p/m)
  await fromInstallation('shoal policy set default --reads confirmed')
  await fromInstallation('shoal policy set default --replicas 2', '--confirm default')
  const policy = JSON.parse(await run('shoal policy show default --json'))
  assert.is(policy.copies, 2)
  assert.match(JSON.stringify(policy), '"confirmed"')
  await run('shoal demo stop p3')
  const dir = '--dir ~/.local/state/shoal/demo/p3'
  await fromInstallation('shoal daemon remove-devices --force', dir)
})

test.run()
