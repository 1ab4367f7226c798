// Upgrades three Debian 13 servers from the package of release 3.0 to that of this version, with the
// commands of the guide. Each server has a verified load. The cases continue from each other.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { programVersion } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { newestLevel, previousRelease } from '../../helpers/cluster/versions.ts'
import { buildDeb } from '../../helpers/deb.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { DebianServer, installServerTree } from '../../helpers/services/debian-server.ts'
import { isolate } from '../../helpers/services/two-servers.ts'
import { until } from '../../helpers/until.ts'

requireRoot('booting containers')
const release = previousRelease()
await isolate(() => {
  installServerTree('trixie')
  const dir = mkdtempSync(join(tmpdir(), 'shoal-packages-'))
  process.env.SHOAL_TEST_DIR = dir
  process.env.SHOAL_TEST_OLD_DEB = basename(buildDeb(join(dir, 'nas'), release.dir))
  process.env.SHOAL_TEST_NEW_DEB = basename(buildDeb(join(dir, 'nas')))
})

const { SHOAL_TEST_DIR: dir, SHOAL_TEST_OLD_DEB: oldDeb, SHOAL_TEST_NEW_DEB: newDeb } = process.env
const test = suite('an upgrade from the package of release 3.0')
const servers = [1, 2, 3].map(number => new DebianServer(number, dir!, 'trixie'))
const [n1, n2, n3] = servers as [DebianServer, DebianServer, DebianServer]
const oldVersion = '3.0.0'
const volumeBytes = 32 * 2 ** 20
const loads: ReconnectingLoad[] = []

/** A container may not raise its limits to those of the unit. */
const keepLimits = `mkdir /etc/systemd/system/shoal.service.d
  printf '[Service]\\nLimitNOFILE=%s\\nLimitMEMLOCK=%sK\\n' $(ulimit -Hn) $(ulimit -Hl) \\
    >/etc/systemd/system/shoal.service.d/limits.conf`

const install = (server: DebianServer, deb = '') =>
  server.run(`apt-get install --yes --no-install-recommends --allow-downgrades /nas/${deb} 2>&1`)

const succeeds = (server: DebianServer, command: string) =>
  until(`${command} on ${server.name}`, () => server.run(command).then(() => true))

async function expectVersions(server: DebianServer, program: string, daemon: string) {
  const output = await server.run('shoal version 2>&1')
  const versionOf = (part: string) => new RegExp(`^${part} +(\\S+)`, 'm').exec(output)?.[1]
  assert.equal(['program', 'control', 'data'].map(versionOf), [program, daemon, daemon], output)
}

async function settle(server: DebianServer): Promise<void> {
  await succeeds(server, 'shoal status --exit-code')
  for (const load of loads) await load.waitForProgress()
}

/** Follows the steps of docs/operating/upgrading.md for one peer. */
async function replace(server: DebianServer, deb: string | undefined, from: string, to: string) {
  await succeeds(server, `shoal peer ok-to-stop ${server.name} --restart`)
  assert.match(await install(server, deb), 'still running the previous version')
  await expectVersions(server, to, from)
  await server.run('systemctl restart shoal')
  await settle(server)
  await expectVersions(server, to, to)
}

const upgrade = (server: DebianServer) => replace(server, newDeb, oldVersion, programVersion())

before(test, async () => {
  for (const server of servers) {
    await server.boot()
    await server.run(`systemctl --quiet disable --now postgresql; ${keepLimits}`)
    await server.run(`truncate --size 512M ${server.disk}`)
    await install(server, oldDeb)
  }
  await n1.run(`shoal cluster init --name shop --disk ${n1.disk}`)
  for (const server of [n2, n3]) {
    await n1.run('shoal cluster token >/nas/token')
    await server.run(`shoal cluster join --disk ${server.disk} </nas/token`)
  }
  await settle(n1)
  for (const [seed, server] of servers.entries()) {
    await server.run(`shoal volume create on-${server.name} --size ${volumeBytes}`)
    const { uri } = JSON.parse(await server.run(`shoal export create on-${server.name} --json`))
    loads.push(new ReconnectingLoad(server.uriOnHost(uri), volumeBytes, seed, 50))
  }
  await settle(n1)
})
test.after(async () => {
  await Promise.allSettled(loads.map(load => load.stop()))
  await Promise.all(servers.map(server => server.kill()))
  rmSync(dir!, { recursive: true })
})

test('the first peer is upgraded, and can return to the old package', async () => {
  await upgrade(n3)
  await replace(n3, oldDeb, programVersion(), oldVersion)
})

test('all peers are upgraded, and the level is raised', async () => {
  for (const server of servers) await upgrade(server)
  const raised = await n1.run('shoal cluster upgrade 2>&1')
  assert.match(raised, `from ${release.level} to ${newestLevel}`)
  await settle(n2)
})

test('the old package then refuses its installation', async () => {
  const refusal = await install(n3, oldDeb).then(() => 'it was installed', String)
  assert.match(refusal, `level ${newestLevel}`)
  await expectVersions(n3, programVersion(), programVersion())
})

test('a server reboots, and no client has seen an error or wrong data', async () => {
  await n1.shutDown()
  await n1.boot()
  await settle(n1)
  for (const load of loads.splice(0)) console.log(await load.stop())
})

test.run()
