// Upgrades a cluster of release 1.1 (steps.ts), and checks what the changelog says about its existing
// settings, projects, schedules, backups and disks.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { builtRelease } from '../../helpers/cluster/versions.ts'
import { until } from '../../helpers/until.ts'
import { UpgradeSteps } from './steps.ts'

const test = suite('upgrade from release 1.1')
const steps = new UpgradeSteps(builtRelease('1.1'))
const { demo, far } = steps

const waitForFinding = (code: string) =>
  demo.waitFor(code, ({ reasons }) => reasons.some(one => one.code === code))

/** Returns for each peer whether its first store has the feature of level 3 in its superblock. */
function upgradedStores(): boolean[] {
  return demo.peers.map(({ dir }) => (readFileSync(join(dir, 'disks/disk1'))[16]! & 8) !== 0)
}

function createService() {
  const none = { address: null, hosts: [], read_only_hosts: [], peers: [], enabled: false }
  const body = { name: 'vm', kind: 'domain' as const, target: 'vm', volumes: ['lab-disk'], ...none }
  return demo.api.call('service.create', { body })
}

before(test, async () => {
  await steps.up()
  await steps.useLevel2()
  await demo.run('project create lab --used-max 4MiB')
  await demo.run('volume create lab-disk --size 8MiB --policy three --thick')
  await demo.settle()
  demo.knownCodes.add('project_full')
})
test.after(() => steps.down())

test('before the restart, a new command works with the old daemon or names it as the cause', () =>
  steps.useOldDaemon(
    ['peer ok-to-stop p3 --restart', 'volume list', 'disk list', 'backup status'],
    [
      'volume set thick --iops-max 6000',
      'volume create early --size 8MiB --policy three --compress',
      'service list',
    ],
  ))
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

test('a peer returns to release 1.1, and is upgraded again', () => steps.returnAndUpgrade())

test('a thick volume counts against its project even before the level is raised', async () => {
  await waitForFinding('project_full')
  await demo.on('p1', 'project set lab --used-max 32MiB')
  demo.knownCodes.delete('project_full')
  await demo.settle()
})

test('only the new level changes the stores, and permits services', async () => {
  assert.equal(upgradedStores(), [false, false, false])
  assert.match(await createService().then(() => 'it succeeded', String), 'need cluster level 3')
  await steps.raiseLevel()
  await until('the upgrade of the stores', () => upgradedStores().every(Boolean))
  await createService()
  await demo.on('p1', 'service delete vm')
})

test('the upgraded stores recover from a crash of all peers', async () => {
  await demo.killAtOnce('p1', 'p2', 'p3')
  for (const { name } of demo.peers) await demo.start(name)
  await demo.settle()
})

test('an old project keeps its deleted volumes, also after a change of its limits', async () => {
  const projects = await demo.api.call('project.list')
  assert.equal(
    projects.map(one => one.keep_deleted),
    [true, true],
  )
})

test('an old schedule still selects in a project, and its volume is owed the snapshots', async () => {
  await waitForFinding('schedule_open')
  await demo.on('p1', 'volume label web-db tier=silver')
  await waitForFinding('protection_lost')
  await demo.on('p1', 'volume label web-db tier=gold')
  await demo.settle()
})

test('the new features work on the old volumes', () => steps.useOldVolumes())
test('a site of release 1.1 changes its role in both mirrors', () => steps.reverseMirrors())
test('each version restores the backups of the other', () => steps.restoreBackups())

test('an immutable target begins a signed chain, which release 1.1 restores', async () => {
  let snapshot = ''
  for (const block of [80, 81]) {
    await demo.put('secret', block, noise(block, blockBytes))
    snapshot = await demo.backUp('secret', 'vault')
  }
  const backups = await demo.api.call('backup.list', { params: { name: 'vault' } })
  assert.equal(
    backups.map(one => [one.signed, one.sequence]),
    [
      [false, 0],
      [true, 0],
      [true, 1],
    ],
  )
  await demo.on('p1', 'backup verify vault')
  await far.run(`key create --recovery-file ${far.recoveryFile}`)
  await far.run(steps.addBucket('vault'))
  await far.run(`backup restore vault/secret@${snapshot} secret --policy three --encrypt --wait`)
  await far.assertContent('secret', demo.images.get('secret')!)
  await demo.settle()
})

test('all data is intact, and no client has seen an error', () => steps.verifyData())
test('release 1.1 refuses the new level, and changes nothing', () => steps.expectRefusedReturn())

test.run()
