// Takes two Debian servers with real systemd and real packages through an ordinary year, with the recipes of
// docs/operating/services.md. After the set-up, the only commands that change Shoal are those that the guide
// gives for upgrades. The cases continue from each other.
import { renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { holdTimeMs } from '../../../src/services/failover/plan.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { DatabaseClient } from '../../helpers/services/database-client.ts'
import { DebianServer, installServerTree } from '../../helpers/services/debian-server.ts'
import { isolate, TwoServers } from '../../helpers/services/two-servers.ts'
import { sized } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'
import { Transcript } from '../../helpers/transcripts.ts'
import { makeProgram } from '../../vm/program.ts'

requireRoot('booting containers')
await isolate(() => {
  installServerTree()
  const program = makeProgram(packageRoot, 'test/helpers/services/loop-device-daemon.ts')
  process.on('exit', program.remove)
  process.env.SHOAL_TEST_PROGRAM = program.dir
})

const page = 'docs/operating/services.md'
const test = suite('a year of two servers')
const pair = new TwoServers((number, dir) => new DebianServer(number, dir), 2_000)
const [n1, n2] = pair.servers
const client = new DatabaseClient()
const holdMs = holdTimeMs(2_000)
const nas = join(pair.dir, 'nas')
const onBoth = (script: string) => Promise.all(pair.servers.map(one => one.run(script)))
const link = (...args: string[]) => tool('ip', 'link', 'set', ...args)
const postmaster = (server: DebianServer) => server.run('pgrep -ox postgres')

/** The programs that must never run on both servers. The last three are copies of BusyBox. */
const exclusive = ['postgres', 'mariadbd', 'dockerd', 'indexer', 'wiki', 'web']
const ranTwice = new Set<string>()
let monitor: NodeJS.Timeout | undefined

function lookForDuplicates(): void {
  const [first, second] = [n1.programs(), n2.programs()]
  for (const name of exclusive)
    if (first.includes(name) && second.includes(name)) ranTwice.add(name)
}

/** PostgreSQL gets a helper, which already runs, and a dependency of the host that needs a file server. */
const addDependencies = `cd /etc/systemd/system; cp /bin/sleep /usr/local/bin/indexer
  printf '[Service]\\nExecStart=indexer infinity\\nRestart=always\\n' >indexer.service
  printf '%s\\n' [Service] Type=oneshot RemainAfterExit=yes 'ExecStart=cat /nas/keys' \\
    [Install] WantedBy=multi-user.target >keys.service
  mkdir postgresql@15-main.service.d
  printf '[Unit]\\nRequires=indexer.service keys.service\\nAfter=keys.service\\n' >postgresql@15-main.service.d/own.conf
  systemctl enable --now keys; systemctl start indexer`

/** Creates what the recipes for Docker and LXC assume. The host's kernel may lack what their networks need. */
const addContainers = `mkdir -p /etc/wiki /var/lib/lxc/web/rootfs; cd /var/lib/lxc/web/rootfs
  mkdir bin dev proc sys; cp /bin/busybox bin/; ln -s busybox bin/sh
  printf '#!/bin/sh\\ntrap exit TERM PWR\\nbusybox httpd -f -p 8080 -h /data & wait\\n' >bin/wiki
  printf '#!/bin/sh\\ntrap exit TERM PWR\\necho >>/boots; busybox sync; busybox sleep 1d & wait\\n' >bin/web
  chmod +x bin/*
  printf '%s\\n' "lxc.rootfs.path = dir:$PWD" 'lxc.init.cmd = /bin/web' 'lxc.net.0.type = empty' \\
    'lxc.signal.halt = SIGTERM' 'lxc.apparmor.profile = unconfined' >../config
  echo 'DOCKER_OPTS="--iptables=false --ip-forward=false --bridge=none --storage-driver=vfs"' >/etc/default/docker
  systemctl enable --now containerd; systemctl start docker; tar -c . | docker import - wiki
  systemctl stop docker.socket docker
  printf '%s\\n' 'services:' '  wiki:' '    image: wiki' '    command: /bin/wiki' '    network_mode: host' \\
    '    restart: unless-stopped' '    volumes: ["/srv/wiki:/data"]' >/etc/wiki/compose.yaml`

async function followRecipe(heading: string, size: string, moreFlags = ''): Promise<void> {
  const [prepare, create] = codeBlocks(page, heading)
  await onBoth(prepare!)
  await n1.run(`${create!.replace('100GiB', size).trim()} ${moreFlags}`)
}

/** Waits until the status on `server` has a finding with this code and text. */
function untilFinding(server: DebianServer, code: string, text: RegExp): Promise<void> {
  return pair.until(`${code}: ${text}`, async () => {
    const { reasons } = await pair.status(server)
    if (reasons.some(one => one.code === code && text.test(one.message))) return
    throw new Error(reasons.map(one => one.message).join('; '))
  })
}

async function untilWriting(): Promise<void> {
  const writes = client.writes
  await pair.until('acknowledged writes', async () => client.writes > writes + 3)
}

/** Waits for the status OK, and checks that it is true. Returns the server that runs `db`, and the other. */
async function settle(event?: string): Promise<[DebianServer, DebianServer]> {
  await pair.settle()
  await untilWriting()
  const [owner, standby] = await pair.settle()
  await client.verify()
  const pause = (client.takePauseMs() / 1_000).toFixed(1)
  if (event) console.log(`${event}: the client has paused for ${pause} s`)
  const running = (server: DebianServer) =>
    ['indexer', 'postgres'].filter(name => server.programs().includes(name))
  assert.equal([running(owner), running(standby)], [['indexer', 'postgres'], []])
  assert.equal([...ranTwice], [], 'these have run on both servers')
  return [owner, standby]
}

async function ownerOf(name: string): Promise<DebianServer> {
  const { serving_peer } = (await pair.services(n1)).find(one => one.name === name)!
  return serving_peer === n1.name ? n1 : n2
}

before(test, async () => {
  writeFileSync(join(nas, 'keys'), '')
  await tool('mkdir', join(nas, 'quorum'))
  await tool('ip', 'address', 'add', 'fd00::fd/64', 'dev', 'switch', 'nodad')
  // A port that is taken out of the switch must not answer for the switch's address.
  await tool('sysctl', '-q', 'net.ipv4.conf.all.arp_ignore=1')
  await pair.up({ tieBreaker: 'file:///nas/quorum' })
  await onBoth(addDependencies)
  await followRecipe('Run PostgreSQL', '256MiB')
  // The output in the guide has n1 as the first owner.
  await n1.run('shoal service set db --serve-on n1')
  monitor = setInterval(lookForDuplicates, 400)
  const [owner] = await pair.settle()
  await owner.run(`printf 'test\\ntest\\n' | ${codeBlocks(page, 'Run PostgreSQL')[2]}`)
  await client.start()
})

test.after(async () => {
  clearInterval(monitor)
  client.stop()
  for (const server of pair.servers)
    console.log(await server.run('journalctl -q -u shoal -g service -n 40').catch(String))
  await pair.down()
})

test('the commands of the guide show the service, rehearse a move, and move it', async () => {
  await settle()
  await new Transcript(page, (_, command) => n1.run(`${command} 2>&1`)).finish()
  assert.is((await settle('three planned moves'))[0], n2)
})

test('a standby starts neither the unit nor its helper, whatever asks for it', async () => {
  const [, standby] = await settle()
  await standby.run('systemctl start indexer postgresql@15-main shoal-service-db.target')
  await standby.run('! systemctl is-active indexer postgresql@15-main')
  assert.match(await standby.run('journalctl -u indexer'), 'does not serve the Shoal service db')
  assert.is(await standby.run('systemctl is-active keys'), 'active\n')
})

test('another user ID on the standby is reported before any move', async () => {
  const [owner, standby] = await settle()
  await standby.run(
    `cp /etc/passwd /run/passwd; sed -i 's/^postgres:x:[0-9]*/postgres:x:777/' /etc/passwd`,
  )
  await untilFinding(owner, 'service_degraded', /its user postgres has the ID 777/)
  await standby.run('cp /run/passwd /etc/passwd')
})

test('a crash of the database or of its helper restarts it on the same server', async () => {
  const [owner] = await settle()
  const first = await postmaster(owner)
  await owner.run(
    'pkill -KILL -x indexer; sleep 1; until pkill -KILL -x postgres; do sleep 0.2; done',
  )
  await pair.until('the restart', async () => (await postmaster(owner)) !== first)
  assert.is((await settle('a crash'))[0], owner)
})

test('a database that hangs is reported, and restarted', async () => {
  const [owner] = await settle()
  await owner.run('pkill -STOP -x postgres')
  await untilFinding(owner, 'service_down', /port 5432 of 10.0.0.50 does not answer/)
  await settle('a hang')
})

test('the service moves after a power loss', async () => {
  for (let round = 0; round < sized(1, 2); round++) {
    const [owner, standby] = await settle()
    await owner.kill()
    await untilWriting()
    await untilFinding(standby, 'service_degraded', /it is down/)
    await owner.boot()
    assert.is((await settle('a power loss'))[0], standby)
  }
})

test('the death of the standby does not restart it, even if the tie-break is slow', async () => {
  const [owner, standby] = await settle()
  const first = await postmaster(owner)
  renameSync(join(nas, 'quorum'), join(nas, 'away'))
  await standby.kill()
  await pair.until('the pause', async () => !owner.programs().includes('postgres'))
  await sleep(holdMs)
  renameSync(join(nas, 'away'), join(nas, 'quorum'))
  await untilWriting()
  await standby.boot()
  assert.is((await settle('a slow tie-break'))[0], owner)
  assert.is(await postmaster(owner), first)
})

test('three seconds without a carrier change nothing, but a wrong VLAN moves it', async () => {
  const [owner, standby] = await settle()
  const first = await postmaster(owner)
  await link(owner.name, 'down')
  await sleep(3_000)
  await link(owner.name, 'up')
  await settle('a short loss of the carrier')
  assert.is(await postmaster(owner), first)
  await link(owner.name, 'nomaster')
  try {
    await pair.servedBy(standby)
    await untilWriting()
    await untilFinding(standby, 'service_degraded', /reaches no machine in the clients' network/)
  } finally {
    await link(owner.name, 'master', 'switch')
  }
  assert.is((await settle('a wrong VLAN'))[0], standby)
})

test('each server reboots, and the database is shut down cleanly', async () => {
  for (let round = 0; round < 2; round++) {
    const [owner, standby] = await settle()
    await owner.shutDown()
    await untilWriting()
    await owner.boot()
    assert.match(await owner.run('tail -n 1 /var/log/postgresql/*main.log'), 'is shut down')
    assert.is((await settle('a reboot'))[0], standby)
  }
})

test('after a blackout it starts by itself, although a dependency is late', async () => {
  await settle()
  await Promise.all(pair.servers.map(one => one.kill()))
  rmSync(join(nas, 'keys'))
  await Promise.all(pair.servers.map(one => one.boot()))
  const error = 'keys.service has failed.*No such file'
  await untilFinding(n1, 'service_down', new RegExp(`n\\d: ${error}.*n\\d: ${error}`))
  writeFileSync(join(nas, 'keys'), '')
  await settle('a blackout')
})

const wikiPage = (host: string) => tool('curl', '-fsSg', '-m', '5', `http://${host}:8080/page`)
const maria = async (query: string) => (await ownerOf('maria')).run(`mariadb -Ne '${query}'`)

test('the recipes for MariaDB, Docker Compose and LXC work', async () => {
  await settle()
  for (const server of pair.servers) await server.run(addContainers)
  await followRecipe('Run MariaDB', '512MiB')
  await followRecipe('Run Docker Compose', '64MiB', '--address fd00::52/64')
  await followRecipe('Run an LXC container', '64MiB')
  await maria('create database shop; create table shop.items (n int); insert shop.items values (7)')
  await (await ownerOf('wiki')).run('echo text >/srv/wiki/page; sync /srv/wiki /srv/wiki/page')
  assert.equal([await wikiPage('10.0.0.52'), await wikiPage('[fd00::52]')], ['text\n', 'text\n'])
  assert.ok((await ownerOf('web')).programs().includes('web'))
})

test('all packages are upgraded on both servers, and no service moves', async () => {
  const [owner, standby] = await settle()
  const placement = async () => (await pair.services(n1)).map(one => one.serving_peer)
  const first = await placement()
  const upgrade = 'apt-get install -qqy --reinstall /debs/*.deb; [ -z "$(dpkg --audit)" ]'
  const [suspend, , resume] = codeBlocks(page, 'Upgrade its packages')[0]!.split('\n')
  await standby.run(upgrade)
  await owner.run(suspend!)
  await untilFinding(standby, 'service_unsupervised', /service db/)
  await owner.run(upgrade)
  await owner.run(resume!)
  await settle('the upgrades')
  assert.equal(await placement(), first)
  assert.is(await maria('select n from shop.items'), '7\n')
})

test('all four survive a power loss of each server, and nothing restarts beside them', async () => {
  for (const [victim, survivor] of [pair.servers, [n2, n1] as const]) {
    await victim.kill()
    await pair.servedBy(survivor)
    await victim.boot()
    await settle()
    assert.equal(
      exclusive.filter(name => victim.programs().includes(name)),
      [],
    )
    assert.equal(
      exclusive.filter(name => survivor.programs().includes(name)),
      exclusive,
    )
    assert.is(await maria('select n from shop.items'), '7\n')
    assert.equal([await wikiPage('10.0.0.52'), await wikiPage('[fd00::52]')], ['text\n', 'text\n'])
  }
})

test('a server that was off during the deletion of a service frees its units', async () => {
  await n2.shutDown()
  await n1.run('shoal service delete web --confirm web')
  await n2.boot()
  const remains =
    'find /etc/systemd/system -name "shoal-service-web*"; grep lxc/web /proc/mounts || :'
  await pair.until('the cleanup', async () => (await onBoth(remains)).join('') === '')
  await settle()
})

test.run()
