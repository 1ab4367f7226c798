// Upgrades release 3.0 while a Linux guest verifies a vhost-user disk.
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { UpgradedCluster } from '../../helpers/cluster/upgraded-cluster.ts'
import { previousRelease } from '../../helpers/cluster/versions.ts'
import { until } from '../../helpers/until.ts'
import { requireGuest } from '../guest.ts'
import { VhostGuest } from '../vhost-guest.ts'

requireGuest()
const test = suite('an upgrade from release 3.0 under a vhost-user guest')
const demo = new UpgradedCluster(previousRelease())
let guest: VhostGuest

async function exportOn(peer: string, ...flags: string[]): Promise<string> {
  const command = ['export', 'create', 'vm0', '--vhost-user', ...flags]
  return (await demo.json<{ uri: string }>(peer, ...command)).uri
}

async function restartWith(peer: string, version: string): Promise<void> {
  await demo.restartWith(peer, version)
  await guest.keepsVerifying(64)
}

async function migrate(from: string, to: string): Promise<void> {
  const [source, channel] = [guest, join(demo.dir, `migration-${to}`)]
  const socket = await exportOn(to, '--handover-from', from)
  guest = new VhostGuest(demo.dir, to, socket, '-incoming', `unix:${channel}`)
  await until('the destination to listen', () => existsSync(channel))
  await source.migrateTo(channel)
  await guest.keepsVerifying(64)
  await source.kill()
  await demo.on(from, 'export delete vm0')
}

before(test, async () => {
  await demo.up('--no-volume')
  VhostGuest.prepare(demo.dir)
  await demo.run('volume create vm0 --size 64MiB')
  guest = new VhostGuest(demo.dir, 'p1', await exportOn('p1'))
  await guest.keepsVerifying(64)
})

test.after(async () => {
  for (const machine of VhostGuest.machines) await machine.kill()
  await demo.down()
})

test("the guest's peer is upgraded, returns to release 3.0, and is upgraded again", async () => {
  for (const version of [packageRoot, demo.release.dir, packageRoot])
    await restartWith('p1', version)
})

test('it migrates to an old peer, and from there to an upgraded one', async () => {
  await migrate('p1', 'p2')
  await restartWith('p3', packageRoot)
  await migrate('p2', 'p3')
})

test('it continues at the new level, and sees its disk grow', async () => {
  await restartWith('p2', packageRoot)
  await demo.raiseLevel()
  await restartWith('p3', packageRoot)
  await demo.on('p3', 'volume resize vm0 96MiB')
  // Nine rounds revisit every slot.
  for (let step = 0; step < 3; step++) await guest.keepsVerifying(96)
})

test.run()
