// Bundles a copy of the checkout, and tests that the bundle behaves like the sources and is not
// used after they have changed.
import { execFileSync, spawnSync } from 'node:child_process'
import { appendFileSync, cpSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'

const test = suite('CLI bundle')
const root = mkdtempSync(join(tmpdir(), 'shoal-bundle-'))
test.after(() => rmSync(root, { recursive: true }))

const commands = [
  'version --json',
  'volume create --help',
  'volume create db0',
  'volume lst',
  'volume list --jsn',
  'backup target add',
  'status extra',
  'help daemon run',
  '__complete volume',
  '--version',
]

function shoal(command: string): string {
  const env = { ...process.env, SHOAL_SERVER: join(root, 'absent'), XDG_CACHE_HOME: root }
  const ran = spawnSync(join(root, 'bin/shoal'), command.split(' '), { encoding: 'utf8', env })
  return `${ran.status}\n${ran.stdout}\n${ran.stderr}`
}

test('the bundle prints what the sources print, and yields to changed sources', () => {
  for (const name of ['bin', 'src', 'scripts', 'package.json', 'package-lock.json'])
    cpSync(join(packageRoot, name), join(root, name), { recursive: true })
  symlinkSync(join(packageRoot, 'node_modules'), join(root, 'node_modules'))
  const expected = commands.map(shoal)
  execFileSync(join(root, 'bin/with-node'), [join(root, 'scripts/bundle-cli.ts')])
  assert.equal(commands.map(shoal), expected)

  writeFileSync(join(root, 'dist/bundle/main.bytecode'), 'from another version of Node.js')
  appendFileSync(join(root, 'dist/bundle/commands/version.cjs'), '\nconsole.log("bundled")')
  assert.match(shoal('version'), 'bundled')
  appendFileSync(join(root, 'src/common/units.ts'), '\nconsole.log("edited")')
  assert.match(shoal('version'), 'edited')
})

test.run()
