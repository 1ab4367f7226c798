// Upgrades two servers of release 3.0 one after the other, while a client writes to their PostgreSQL.
import { mkdirSync, rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { newestLevel, previousRelease } from '../../helpers/cluster/versions.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { DatabaseClient } from '../../helpers/services/database-client.ts'
import { allowByHand, createByHand } from '../../helpers/services/manual-recipe.ts'
import { NamespaceServer } from '../../helpers/services/namespace-server.ts'
import { isolate, TwoServers } from '../../helpers/services/two-servers.ts'
import { makeProgram } from '../../vm/program.ts'

requireRoot('running systemd')
const release = previousRelease()
await isolate(() => {
  installedProgram('libvirt-daemon', '/usr/sbin/libvirtd')
  installedProgram('libnbd-bin', '/usr/bin/nbdfuse')
  const daemon = 'test/helpers/services/loop-device-daemon.ts'
  const [old, current] = [makeProgram(release.dir, daemon), makeProgram(packageRoot, daemon)]
  for (const one of [old, current]) process.on('exit', one.remove)
  // The servers run the program to which this link points.
  const link = join(current.dir, 'installed')
  symlinkSync(old.dir, link)
  process.env.SHOAL_TEST_PROGRAM = link
})

const test = suite('an upgrade from release 3.0 under a service')
const pair = new TwoServers((number, dir) => new NamespaceServer(number, dir), 2_000)
const [n1, n2] = pair.servers
const client = new DatabaseClient()
const runs = (server: NamespaceServer) => server.count('postgres') > 0
let ranTwice = false
let monitor: NodeJS.Timeout | undefined

/** Waits until the client writes to `owner`, and checks that no acknowledged row is missing. */
async function settleOn(owner: NamespaceServer): Promise<void> {
  await pair.servedBy(owner)
  await pair.settle()
  const writes = client.writes
  await pair.until('acknowledged writes', async () => client.writes > writes + 3)
  await client.verify()
  assert.not(ranTwice, 'PostgreSQL has run on both servers')
}

async function moveTo(server: NamespaceServer): Promise<void> {
  await n2.run(`shoal service set db --serve-on ${server.name}`)
  await settleOn(server)
}

before(test, async () => {
  mkdirSync(join(pair.dir, 'quorum'))
  await pair.up({ isEmulated: true, tieBreaker: `file://${pair.dir}/quorum` })
  const [, , password] = codeBlocks('docs/operating/services.md', 'Run PostgreSQL')
  await Promise.all(pair.servers.map(one => one.run(allowByHand)))
  await n1.run(createByHand)
  await n1.run(`shoal service set db --serve-on n1; printf 'test\\ntest\\n' | ${password}`)
  await client.start()
  monitor = setInterval(() => (ranTwice ||= runs(n1) && runs(n2)), 200)
  await settleOn(n1)
})
test.after(async () => {
  clearInterval(monitor)
  client.stop()
  for (const { log } of pair.servers) console.log(log.split('\n').slice(-30).join('\n'))
  await pair.down()
})

test('the standby is upgraded, still gates the unit, and exchanges the service with the old server', async () => {
  const link = process.env.SHOAL_TEST_PROGRAM!
  rmSync(link)
  symlinkSync('.', link)
  await n2.run('systemctl restart shoal')
  await settleOn(n1)
  await n2.run('systemctl start postgresql@15-main; ! systemctl is-active postgresql@15-main')
  await moveTo(n2)
  await moveTo(n1)
})

test('the serving peer hands the service over when it is upgraded', async () => {
  await n1.run('systemctl restart shoal')
  await settleOn(n2)
})

test('the level is raised without a restart, and the service then takes a probe and fails over', async () => {
  const postmaster = () => n2.run('pgrep -ox postgres')
  const first = await postmaster()
  assert.match(
    await n1.run('shoal cluster upgrade 2>&1'),
    `from ${release.level} to ${newestLevel}`,
  )
  await n1.run('shoal service set db --probe 5432')
  await settleOn(n2)
  assert.is(await postmaster(), first)
  await n2.kill()
  const writes = client.writes
  await pair.until('acknowledged writes', async () => client.writes > writes + 3)
  await client.verify()
})

test.run()
