// Upgrades a cluster of release 3.0 under a verified load (steps.ts).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { previousRelease } from '../../helpers/cluster/versions.ts'
import { until } from '../../helpers/until.ts'
import { UpgradeSteps } from './steps.ts'

const test = suite('upgrade from release 3.0')
const steps = new UpgradeSteps(previousRelease())
const { demo } = steps

before(test, () => steps.up())
test.after(() => steps.down())

test('before the restart, the new program asks for it, unless a command is needed meanwhile', () =>
  steps.useOldDaemon())
test('an upgraded peer works with old ones', () => steps.upgradeFirstPeer())
test('mirrors and backups run while the peers differ', () => steps.upgradeSecondPeer())

test('the settings are kept, and each version reads those that the other has changed', async () => {
  const settingsOf = async (name: string) =>
    (await demo.api.call('volume.show', { params: { name } })).settings
  const { thick, iops_max } = await settingsOf('thick')
  assert.equal([thick, iops_max], [true, 5000])
  assert.is((await settingsOf('plain')).snapshot_space_max, '32MiB')
  assert.ok((await settingsOf('packed')).compress && (await settingsOf('guest')).cache)
  const { settings } = (await demo.api.call('policy.list')).find(one => one.name === 'coded')!
  assert.equal([settings.cache, settings.overcommit_max], [true, 50])

  await demo.on('p1', 'volume set thick --iops-max 7000 --snapshot-space-max 48MiB')
  await until('the settings on the old peer', async () => {
    const shown = JSON.parse(await demo.on('p3', 'volume show thick --json'))
    return shown.limits.iops_max === 7000 && shown.snapshot_space_max === '48MiB'
  })
})

test('a peer returns to release 3.0, and is upgraded again', () => steps.returnAndUpgrade())
test('the level is raised', () => steps.raiseLevel())
test('the backups of the old peer are completed, and their chains continue', () =>
  steps.finishBackups())

test('the cluster recovers from a crash of all peers', async () => {
  await demo.killAtOnce('p1', 'p2', 'p3')
  for (const { name } of demo.peers) await demo.start(name)
  await demo.settle()
})

test('the old volumes and records work at the new level', () => steps.useOldVolumes())
test('a site of release 3.0 changes its role in both mirrors', () => steps.reverseMirrors())
test('each version restores the backups of the other', () => steps.restoreBackups())
test('all data is intact, and no client has seen an error', () => steps.verifyData())
test('release 3.0 refuses the new level, and changes nothing', () => steps.expectRefusedReturn())

test.run()
