// Makes an operator's ordinary mistakes and changes on two Debian servers with real systemd. The service is
// BusyBox's web server, which does not run as root. The cases continue from each other.
import { mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { DebianServer, installServerTree } from '../../helpers/services/debian-server.ts'
import { isolate, TwoServers } from '../../helpers/services/two-servers.ts'
import { makeProgram } from '../../vm/program.ts'

requireRoot('booting containers')
await isolate(() => {
  installServerTree()
  const program = makeProgram(packageRoot, 'test/helpers/services/loop-device-daemon.ts')
  process.on('exit', program.remove)
  process.env.SHOAL_TEST_PROGRAM = program.dir
})

const test = suite('mistakes with a service')
const pair = new TwoServers((number, dir) => new DebianServer(number, dir), 2_000)
const [n1] = pair.servers
const onBoth = (script: string) => Promise.all(pair.servers.map(one => one.run(script)))
const page = () => tool('curl', '-fsS', '-m', '5', 'http://10.0.0.50:8080/page')
const mainPid = (server: DebianServer) => server.run('systemctl show -P MainPID app')
/** Returns what a command prints, and fails if it succeeds. */
const refusal = (command: string) => n1.run(`! ${command} 2>&1`)

const install = `systemctl stop postgresql; install -d -o www-data -m 750 /srv/app
  cp /bin/sleep /usr/local/bin/indexer; cd /etc/systemd/system
  printf '%s\\n' [Service] User=www-data 'ExecStart=busybox httpd -f -p 8080 -h /srv/app' >app.service
  printf '%s\\n' [Service] 'ExecStart=indexer infinity' >indexer.service
  echo 'unit app.service /srv/app' >/etc/shoal/services.allow`

/** Like that of a database, the script of this package initializes the data if it has found none. */
const beginInstallation = `mkdir -p /root/app/DEBIAN; cd /root/app/DEBIAN
  printf '%s\\n' 'Package: app' 'Version: 1' 'Architecture: all' 'Maintainer: test' 'Description: test' >control
  printf '%s\\n' '#!/bin/sh' '[ ! -e /srv/app/page ] || exit 0' 'touch /run/found-empty' \\
    'until [ -e /run/continue ]; do sleep 1; done' 'echo blank >/srv/app/page' >postinst
  chmod +x postinst; dpkg-deb --build /root/app; systemd-run dpkg --install /root/app.deb`

/** Returns a script that adds a line to the section [Unit] of the service's unit. */
const amend = (line: string) =>
  `printf '%s\\n' [Unit] ${line} >>/etc/systemd/system/app.service; systemctl daemon-reload`

before(test, async () => {
  mkdirSync(join(pair.dir, 'nas/quorum'))
  await pair.up({ tieBreaker: 'file:///nas/quorum' })
  await onBoth(install)
  await n1.run(`shoal volume create db --size 32MiB
    shoal service create db --unit app.service --volume db:/srv/app --mkfs ext4 --address 10.0.0.50/24 --probe 8080`)
})

test.after(async () => {
  await pair.down()
  // On a loaded machine, this takes longer than the runner waits after the summary.
  rmSync(process.env.SHOAL_TEST_PROGRAM!, { recursive: true })
})

test('the user of the mount point can write to a blank volume', async () => {
  const [owner] = await pair.settle()
  await owner.run('echo text | runuser -u www-data -- dd of=/srv/app/page conv=fsync')
  assert.is(await page(), 'text\n')
})

test('a wrong probe is refused, and restarts nothing', async () => {
  const [owner] = await pair.settle()
  const first = await mainPid(owner)
  assert.match(await refusal('shoal service set db --probe 8081'), 'accepts no connection')
  assert.is((await pair.services(n1))[0]!.probe, '8080')
  await onBoth(`echo 'probe page test -s /srv/app/page' >>/etc/shoal/services.allow`)
  assert.match(await n1.run('shoal service set db --probe page'), /probe +page/)
  assert.is(await mainPid(owner), first)
  await n1.run('shoal service set db --no-probe')
})

test('a file system that hides the volume is removed', async () => {
  const [owner] = await pair.settle()
  await owner.run('mount -t tmpfs none /srv/app')
  await pair.until('the volume', () => owner.run('test -s /srv/app/page'))
  await pair.settle()
  assert.is(await page(), 'text\n')
})

test('a full file system is reported, also as the cause of a failure', async () => {
  const [owner] = await pair.settle()
  const first = await mainPid(owner)
  const untilFinding = (code: string, text: RegExp) =>
    pair.until(code, async () => {
      const found = (await pair.status(owner)).reasons.find(one => one.code === code)
      assert.match(`${found?.message}`, text)
    })
  await owner.run('! dd if=/dev/zero of=/srv/app/filler bs=1M 2>&1')
  await untilFinding('file_system_full', /db has used \d+% of its space/)
  assert.is(await mainPid(owner), first)
  await owner.run('shoal service set db --unsupervised 1h; systemctl stop app')
  await untilFinding('service_down', /db is running out of space .*volume resize db/)
  await owner.run('rm /srv/app/filler; shoal service set db --supervised')
  assert.is((await pair.settle())[0], owner)
})

test('a helper that is added to a running service does not run twice after a partition', async () => {
  const [owner, standby] = await pair.settle()
  await onBoth(amend('Wants=indexer.service'))
  await owner.run('systemctl revert app; systemctl restart app')
  const dropIns = 'ls /etc/systemd/system/{app,indexer}.service.d/shoal-service-db.conf'
  await pair.until('the drop-ins', () => owner.run(dropIns))
  assert.ok(owner.programs().includes('indexer'))
  // With only the network cut, the tie-breaker could choose either server.
  await owner.run('mount -t tmpfs -o ro none /nas; ip link set eth0 down; ip link set eth1 down')
  await pair.until('the move', async () => standby.programs().includes('indexer'))
  assert.not(owner.programs().includes('indexer'))
  await owner.run('umount --lazy /nas; ip link set eth0 up; ip link set eth1 up')
  assert.is((await pair.settle())[0], standby)
  assert.is(await page(), 'text\n')
})

test('a takeover waits for the script of a package, which has found no data', async () => {
  const [owner, standby] = await pair.settle()
  await standby.run(beginInstallation)
  await pair.until('the script', () => standby.run('test -e /run/found-empty'))
  await owner.kill()
  await pair.until('the takeover', async () => {
    const { peers } = (await pair.services(standby))[0]!
    const { state, error } = peers.find(one => one.name === standby.name)!
    return state === 'serving' || /its package manager/.test(`${error}`)
  })
  await standby.run('touch /run/continue')
  await pair.until('the package', () => standby.run('dpkg -s app | grep "ok installed"'))
  await pair.servedBy(standby)
  await owner.boot()
  assert.is(await page(), 'text\n')
})

test('a rehearsal names a condition that the standby does not meet', async () => {
  const [, standby] = await pair.settle()
  await standby.run(amend('ConditionPathExists=/etc/app.conf'))
  const printed = await refusal('shoal service rehearse db --confirm db')
  assert.match(printed, 'a condition of app.service is not met')
  assert.is(await page(), 'text\n')
})

test.run()
