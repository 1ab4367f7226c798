// Tests that a volume's own schedules and manual backups work like those of named schedules, and that the
// schedules of cluster level 3 continue. The requests are fixed, and the world is the control simulator's.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Command } from '../../../src/data/command.ts'
import { writeCommands } from '../../../src/data/documents.ts'
import { unfinishedUpgrade, upgrades } from '../../../src/data/level.ts'
import { createdId } from '../../../src/data/transaction.ts'
import { labelAndScheduleCommands } from '../../../src/services/protection/backups/format/settings.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { job, type Site, simulate } from '../../sim/site.ts'

const test = suite('one kind of schedule')
const [hourMs, dayMs] = [3_600_000, 86_400_000]

const snapshotNames = ({ cluster }: Site) =>
  cluster.state.volumes[0]!.tree.snapshots.map(one => one.name.slice(0, 19))

test('the schedules of level 3 continue on their chain and with their snapshots', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await stage.require(cluster, 'backup.create', { body: job })
    await world.settle()
    const volume = cluster.state.volumes[0]!.id
    const snapshots = [{ volume, name: 'auto-1d-20300101-000000', identity: 'a'.repeat(32) }]
    const times = { keep_ms: null, lock_ms: null, schedule_ms: dayMs }
    cluster.commit({ type: 'begin_snapshots', snapshots, ...times }, 'release 1.2')
    await world.settle()
    const schedule = { every_ms: dayMs, keep_ms: 9 * dayMs, full_every_ms: 9 * dayMs, limit: null }
    const daily = { every_ms: dayMs, keep: [[dayMs, 2]] as [number, number][], lock_ms: null }
    const commands: Command[] = [
      { type: 'set_schedules', volume, schedules: [daily] },
      { type: 'change_backup', volume, target: 'vault', change: { step: 'schedule', schedule } },
      ...writeCommands([upgrades.write(cluster.state, unfinishedUpgrade, 5)]),
    ]
    cluster.commit({ type: 'batch', commands }, 'release 1.2')
    await world.settle()
    assert.equal(cluster.state.volumes[0]!.schedules, [])
    assert.is(cluster.state.sites.backups[0]!.schedule, null)
    assert.is(snapshotNames(site).length, 2, 'the present interval already has its copies')
    await site.pass(2)
    assert.equal(
      (await site.list()).map(one => one.sequence),
      [0, 1, 2],
    )
    assert.equal(
      snapshotNames(site).filter(name => name.startsWith('auto-')),
      ['auto-1d-20300102-12', 'auto-1d-20300103-12'],
    )
    assert.equal(await site.codes(), [])
  }))

test('a manual backup has the data of the moment of its request, also if the target is down', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    site.bucket.fault = 'down'
    await stage.require(cluster, 'backup.create', { body: job })
    const requestedMs = world.nowMs
    await world.pass(hourMs)
    site.bucket.fault = null
    await world.pass(hourMs)
    const [backup] = await site.list()
    assert.ok(Date.parse(backup!.taken_at!) <= requestedMs)
  }))

test('the base of a scheduled backup is deleted only by force', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    await site.schedule(7)
    const snapshots = [`db@${(await site.list())[0]!.snapshot}`]
    const refused = await stage.call(cluster, 'snapshot.delete', { body: { snapshots } })
    assert.is(refused.outcome, 'refused')
    await stage.require(cluster, 'snapshot.delete', { body: { snapshots, force: true } })
  }))

test('a restore brings the own schedules back, and they end with their volume', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    const body = { every_ms: dayMs, keep: [{ period_ms: dayMs, count: 2 }] }
    await stage.require(cluster, 'schedule.add', { params: { name: 'db' }, body })
    await site.schedule(7)
    const restore = { ...job, name: 'copy', with_settings: true }
    await stage.require(cluster, 'backup.restore', { body: restore })
    await world.settle()
    const names = async () =>
      (await stage.require(cluster, 'named_schedule.list', { query: { all: true } }))
        .map(one => one.name)
        .sort()
    assert.equal(await names(), ['copy@1d', 'db@1d', 'vault/copy', 'vault/db'])
    await stage.require(cluster, 'volume.delete', {
      params: { name: 'db' },
      query: { purge: true },
    })
    await world.settle()
    assert.equal(await names(), ['copy@1d', 'vault/copy'])
  }))

test('a forged schedule in a manifest is refused', () => {
  const target = { name: 't', is_encrypted: false } as never
  const restored = { name: 'db', original: 'db', isEncrypted: false, target, isRehearsal: false }
  const times = { every_ms: dayMs, keep_ms: dayMs, full_every_ms: dayMs, limit: null }
  for (const saved of [
    { snapshot_schedules: [{ every_ms: 1, keep: [[dayMs, 1]], lock_ms: null }] },
    { snapshot_schedules: [{ every_ms: dayMs, keep: [], lock_ms: null }] },
    { snapshot_schedules: 'daily' },
    { backup_schedule: { ...times, tiers: [[dayMs, 'many']] } },
    { backup_schedule: { ...times, limit: 0 } },
  ])
    assert.throws(
      () => labelAndScheduleCommands(threePeers(), saved as never, createdId, restored),
      /invalid schedule/,
    )
})

test.run()
