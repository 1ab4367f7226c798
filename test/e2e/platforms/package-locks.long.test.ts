// Tests that no script of a package runs while a service's volumes are being mounted, with the real apt, dpkg
// and rpm. They work on an empty database in a temporary directory.
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { PackageLocks } from '../../../src/services/failover/workloads/packages.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('installing packages')
installedProgram('rpm', '/usr/bin/rpmbuild')

const test = suite('the locks of package managers')
const tenMinutesMs = 600_000
let root = ''
let clock: SteppedClock
let packages: PackageLocks

/** The script of both packages creates the file `running`, and then waits for the file `continue`. */
const build = `mkdir -p var/lib/dpkg/updates var/lib/dpkg/info var/lib/dpkg/triggers var/lib/rpm app/DEBIAN
  mkdir -p var/lib/apt/lists/partial var/cache/apt/archives/partial var/log/apt etc/apt/preferences.d
  touch var/lib/dpkg/status
  script="touch $PWD/running; until [ -e $PWD/continue ]; do sleep 0.1; done"
  printf '%s\\n' 'Package: app' 'Version: 1' 'Architecture: all' 'Maintainer: test' 'Description: test' >app/DEBIAN/control
  printf '%s\\n' '#!/bin/sh' "$script" | tee app/DEBIAN/postinst >app/DEBIAN/prerm
  chmod +x app/DEBIAN/postinst app/DEBIAN/prerm; dpkg-deb --build app
  printf '%s\\n' 'Name: app' 'Version: 1' 'Release: 1' 'Summary: test' 'License: MIT' 'BuildArch: noarch' \\
    %description test %files %post "$script" >app.spec
  rpmbuild -bb --define "_topdir $PWD" app.spec; mv RPMS/noarch/app-1-1.noarch.rpm app.rpm`

const dpkgOptions = ['--root=$PWD', '--force-script-chrootless', '--log=/dev/null']
const commands = {
  dpkg: `dpkg ${dpkgOptions.join(' ')} --install app.deb`,
  rpm: 'rpm --dbpath $PWD/var/lib/rpm --install --nodeps app.rpm',
  apt: `apt-get -o Dir=$PWD -o Dir::State::status=$PWD/var/lib/dpkg/status ${dpkgOptions
    .map(option => `-o DPkg::Options::=${option}`)
    .join(' ')} remove app`,
}

/** Starts a package manager. `exited` resolves to its exit status. */
function start(command: string) {
  const child = spawn('sh', ['-c', `exec ${command}`], { cwd: root })
  const run = { child, output: '', exited: once(child, 'exit').then(([status]) => status) }
  for (const stream of [child.stdout, child.stderr])
    stream.on('data', text => {
      run.output += text
    })
  return run
}

/** Returns `mounted` if a mount may run now, and otherwise the code of the refusal. */
function tryMount(): Promise<string> {
  const attempt = packages.withoutScripts(() => Promise.resolve())
  return attempt.then(
    () => 'mounted',
    error => error.code,
  )
}

const hasScriptBegun = () => existsSync(join(root, 'running'))
const letScriptEnd = () => writeFileSync(join(root, 'continue'), '')

/** Waits until dpkg is blocked by the lock of its triggers. Fails if a script begins instead. */
async function untilDpkgWaits(): Promise<void> {
  const { ino } = statSync(join(root, 'var/lib/dpkg/triggers/Lock'))
  const isWaiting = () => new RegExp(`-> .*:${ino} `).test(readFileSync('/proc/locks', 'utf8'))
  await until('the wait of dpkg', () => isWaiting() || hasScriptBegun())
  assert.not(hasScriptBegun(), 'a script has begun during the mount')
}

test.before.each(() => {
  root = mkdtempSync(join(tmpdir(), 'shoal-packages-'))
  execFileSync('sh', ['-ec', build], { cwd: root, stdio: 'pipe' })
  clock = new SteppedClock(tenMinutesMs)
  packages = new PackageLocks(clock, root)
})

test.after.each(() => rmSync(root, { recursive: true }))

for (const name of ['dpkg', 'rpm'] as const)
  test(`no mount begins during a script of ${name}, however long it takes`, async () => {
    const installation = start(commands[name])
    await until('the script', hasScriptBegun)
    assert.is(await tryMount(), 'busy')
    assert.is(await packages.whyStuck(), null)
    await clock.pass(tenMinutesMs)
    assert.is(await tryMount(), 'refused')
    assert.match(`${await packages.whyStuck()}`, `${name} (process ${installation.child.pid})`)
    letScriptEnd()
    assert.is(await installation.exited, 0, installation.output)
    assert.is(await packages.whyStuck(), null)
    assert.is(await tryMount(), 'mounted')
  })

test('a dpkg that starts during a mount waits for it, and then succeeds', async () => {
  letScriptEnd()
  let installation!: ReturnType<typeof start>
  await packages.withoutScripts(async () => {
    assert.is(await tryMount(), 'mounted', 'another service mounts at the same time')
    installation = start(commands.dpkg)
    await untilDpkgWaits()
  })
  assert.is(await installation.exited, 0, installation.output)
  assert.ok(hasScriptBegun())
})

test('an rpm that starts during a mount runs no script', async () => {
  letScriptEnd()
  let installation!: ReturnType<typeof start>
  await packages.withoutScripts(async () => {
    installation = start(commands.rpm)
    const hasMetLock = () => installation.output.includes('transaction lock')
    await until('the message of rpm', () => hasMetLock() || hasScriptBegun())
    assert.not(hasScriptBegun())
  })
  await installation.exited
})

test('a forgotten question of apt delays a mount for ten minutes, and its answer does no harm', async () => {
  letScriptEnd()
  assert.is(await start(commands.dpkg).exited, 0)
  rmSync(join(root, 'running'))
  const removal = start(commands.apt)
  await until('the question', () => removal.output.includes('[Y/n]'))
  assert.is(await tryMount(), 'busy')
  await clock.pass(tenMinutesMs)
  assert.is(await packages.whyStuck(), null)
  await packages.withoutScripts(async () => {
    removal.child.stdin.end('y\n')
    await untilDpkgWaits()
  })
  assert.is(await removal.exited, 0, removal.output)
  assert.ok(hasScriptBegun())
})

test('a missing or read-only database of packages does not prevent a mount', async () => {
  const rpmDir = join(root, 'var/lib/rpm')
  rmSync(join(root, 'var/lib/dpkg'), { recursive: true })
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'ro', 'none', rpmDir])
  const outcome = await tryMount()
  execFileSync('umount', [rpmDir])
  assert.is(outcome, 'mounted')
})

test.run()
