// The drivers' defaults must fit a daemon that was installed from the package and has no configuration.
import { execFileSync, spawnSync } from 'node:child_process'
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { defaultDir } from '../../../src/cli/server-address.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { packageRoot } from '../../../src/common/version.ts'

const test = suite('drivers on a default installation')
const { run, apiSocket } = peerPaths(defaultDir)
const read = (path: string) => readFileSync(join(packageRoot, path), 'utf8')

test("the Helm chart mounts the directory of the daemon's socket", () => {
  assert.is(/runDir: (.*)/.exec(read('integrations/kubernetes/chart/values.yaml'))![1], run)
})

test("the Proxmox plugin connects to the daemon's socket", () => {
  const plugin = read('integrations/proxmox/lib/PVE/Storage/Custom/ShoalPlugin.pm')
  assert.equal([...new Set(plugin.match(/[\w/]+\.sock\b/g))], [apiSocket])
})

test('the daemon stops after the services that shut guests and pods down', () => {
  const units = read('systemd/shoal.service').match(/(?<=^Before=.*)[\w-]+(?=\.service)/gm)!
  for (const name of ['libvirt-guests', 'pve-guests', 'kubelet'])
    assert.ok(units.includes(name), name)
})

test("every script of the OpenNebula driver exists in an installation, which has no 'common/stat'", () => {
  const remotes = mkdtempSync(join(tmpdir(), 'shoal-remotes-'))
  for (const dir of ['tm', 'datastore/fs']) mkdirSync(join(remotes, dir), { recursive: true })
  writeFileSync(join(remotes, 'datastore/fs/stat'), '')
  execFileSync(join(packageRoot, 'integrations/opennebula/install'), [remotes])
  const scripts = ['tm/shoal', 'datastore/shoal'].flatMap(dir =>
    readdirSync(join(remotes, dir)).map(name => join(dir, name)),
  )
  const dangling = scripts.filter(path => !existsSync(join(remotes, path)))
  rmSync(remotes, { recursive: true })
  assert.equal([dangling, scripts.includes('datastore/shoal/stat')], [[], true])
})

test('the daemon does not start before its peer directory is mounted', () => {
  assert.is(/^RequiresMountsFor=(.*)$/m.exec(read('systemd/shoal.service'))?.[1], defaultDir)
})

test('the unit keeps keys and data out of swap and core dumps', () => {
  for (const setting of [/^MemorySwapMax=0$/m, /^LimitCORE=0$/m])
    assert.match(read('systemd/shoal.service'), setting)
})

/** Runs a script of the package with an installed `shoal` that prints `output`, and returns its errors. */
function runScript(path: string, output: string): string {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-package-'))
  // The removal must not stop a daemon of this machine.
  for (const [name, text] of Object.entries({ shoal: output, 'deb-systemd-invoke': '' }))
    writeFileSync(join(dir, name), `#!/bin/sh\nprintf '${text}'\n`, { mode: 0o755 })
  const env = { SHOAL_DIR: dir, PATH: `${dir}:${process.env.PATH}` }
  const args = ['-e', join(packageRoot, path), 'remove']
  const { status, stderr } = spawnSync('sh', args, { env, encoding: 'utf8' })
  rmSync(dir, { recursive: true })
  assert.is(status, stderr === '' ? 0 : 1)
  return stderr
}

test('an export prevents the removal of the package', () => {
  assert.match(runScript('packaging/deb/prerm', 'db  -  1GiB  export\n'), 'db is exported')
  assert.is(runScript('packaging/deb/prerm', ''), '')
})

test('the package is not installed in a cluster of a later level', () => {
  const newest = Number(/NEWEST: u32 = (\d+)/.exec(read('native/crates/state/src/level.rs'))![1])
  const check = (level: number) => runScript('packaging/check-level.sh', `{"level": ${level}}`)
  assert.is(check(newest), '')
  assert.match(check(newest + 1), `at most level ${newest}`)
})

test.run()
