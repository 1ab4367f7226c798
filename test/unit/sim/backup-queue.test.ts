// Tests the tasks of backups: their conversion from the queue of cluster level 4, their progress, and what a
// cancellation leaves in the target. The requests are fixed, and the world is the control simulator's.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { backupLabels, type Labels, scheduleLabel } from '../../../src/common/labels.ts'
import { activateMutant } from '../../../src/common/mutants.ts'
import type { Command } from '../../../src/data/command.ts'
import { writeCommands } from '../../../src/data/documents.ts'
import { unfinishedUpgrade, upgrades } from '../../../src/data/level.ts'
import { backupLeftovers } from '../../../src/state/documents/backup-records.ts'
import { taskOutcomes, taskRecords } from '../../../src/state/documents/tasks.ts'
import { job, type Site, simulate } from '../../sim/site.ts'

const test = suite('the queue of backups')
const [minuteMs, hourMs, dayMs] = [60_000, 3_600_000, 86_400_000]

test.after.each(() => activateMutant(null))

/** Returns the keys of the parts and the notes in the target. */
function storedKeys({ bucket }: Site): string[] {
  const visible = [...bucket.objects].filter(([, versions]) => versions.at(-1)!.body !== null)
  return visible
    .map(([key]) => key)
    .filter(key => /^(data|notes)\//.test(key))
    .sort()
}

async function backUp({ stage, cluster, world }: Site): Promise<void> {
  stage.write(cluster, cluster.state.volumes[0]!)
  await stage.require(cluster, 'backup.create', { body: job })
  await world.settle()
}

/** Starts a backup whose uploads below `prefix` take `delayMs`, and cancels it after 20 s. */
async function cancelMidway(site: Site, prefix: string, delayMs: number): Promise<void> {
  const { stage, cluster, world, bucket } = site
  stage.write(cluster, cluster.state.volumes[0]!)
  bucket.uploadDelaysMs.set(prefix, delayMs)
  await stage.require(cluster, 'backup.create', { body: job })
  await site.world.outside.sleep(20_000)
  await stage.require(cluster, 'backup.cancel', { body: { volume: 'db' } })
  bucket.uploadDelaysMs.clear()
  await world.settle()
}

test('the running and the queued backups of level 4 are completed, on their chains', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await stage.createVolume(cluster, 'log', {})
    await backUp(site)
    const [db, log] = cluster.state.volumes.map(one => one.id) as [number, number]
    const identityOf = (volume: number, at: number) => `${volume}${at}`.padStart(32, 'a')
    const nameOf = (at: number) => `backup-20300101-13000${at}-0000`
    const queue = (at: number, volumes: number[], more: Labels): Command => {
      const labels = { [backupLabels.target]: 'vault', ...more }
      const snapshots = volumes.map(volume => {
        return { volume, name: nameOf(at), identity: identityOf(volume, at), labels }
      })
      return { type: 'begin_snapshots', snapshots, keep_ms: null, lock_ms: null, schedule_ms: null }
    }
    const request = { step: 'request', request: { is_full: false, limit: null } } as const
    const start = { step: 'start', identity: identityOf(db, 1), name: nameOf(1) } as const
    const commands: Command[] = [
      queue(1, [db, log], { [backupLabels.groupSize]: '2', [scheduleLabel]: 'shop' }),
      queue(2, [db], {}),
      queue(3, [log], { [backupLabels.full]: 'true' }),
      { type: 'change_backup', volume: db, target: 'vault', change: request },
      { type: 'change_backup', volume: db, target: 'vault', change: start },
      ...writeCommands([upgrades.write(cluster.state, unfinishedUpgrade, 5)]),
    ]
    for (const command of commands.slice(0, 3)) cluster.commit(command, 'release 2.0')
    cluster.commit({ type: 'batch', commands: commands.slice(3) }, 'release 2.0')
    await world.pass(minuteMs)
    await backUp(site)
    assert.equal(
      (await site.list()).map(one => `${one.volume} ${one.sequence} ${one.group_size}`),
      ['db 0 null', 'db 1 2', 'db 2 null', 'db 3 null', 'log 0 2', 'log 0 null'],
    )
    assert.is(taskRecords.all(cluster.state).size, 0)
  }))

test('a scheduled backup is a task too, which leaves no outcome and no label of its own', () =>
  simulate(async site => {
    const { cluster, bucket } = site
    await site.setUp(null)
    bucket.refusedPrefix = 'data/'
    await site.schedule(9)
    await site.pass(3)
    assert.is(taskRecords.all(cluster.state).size, 2, 'the running one, and the newest')
    bucket.refusedPrefix = null
    await site.world.pass(hourMs)
    assert.equal(
      [taskRecords.all(cluster.state).size, taskOutcomes.all(cluster.state).size],
      [0, 0],
    )
    const { snapshots } = cluster.state.volumes[0]!.tree
    assert.equal(Object.keys(snapshots.at(-1)!.labels), [scheduleLabel])
  }))

test('a backup waits while its volume is in the recycle bin, and ends with a purge', () =>
  simulate(async site => {
    const { stage, cluster, world, bucket } = site
    await site.setUp(null)
    bucket.fault = 'down'
    const { task } = await stage.require(cluster, 'backup.create', { body: job })
    const stateAfter = async (operation: 'volume.delete' | 'volume.purge') => {
      await world.pass(minuteMs)
      await stage.require(cluster, operation, { params: { name: 'db' } })
      await world.pass(minuteMs)
      return (await stage.require(cluster, 'task.show', { params: { id: task } })).state
    }
    assert.is(await stateAfter('volume.delete'), 'blocked')
    assert.is(await stateAfter('volume.purge'), 'cancelled')
  }))

test('a backup shows its size before its first part has arrived', () =>
  simulate(async site => {
    const { stage, cluster, bucket } = site
    await site.setUp(null)
    bucket.uploadDelaysMs.set('data/', 30_000)
    const { task } = await stage.require(cluster, 'backup.create', { body: job })
    await site.world.outside.sleep(10_000)
    const { done, total } = await stage.require(cluster, 'task.show', { params: { id: task } })
    assert.ok(done === 0 && total > 0, `${done} of ${total} bytes`)
  }))

test('the data of a cancelled backup is deleted, also after an outage of its target', () =>
  simulate(async site => {
    const { cluster, world, bucket } = site
    await site.setUp(null)
    await cancelMidway(site, 'data/', 30_000)
    await site.world.outside.sleep(5 * minuteMs)
    assert.equal(storedKeys(site), [])
    await backUp(site)
    const before = storedKeys(site)
    await cancelMidway(site, 'notes/', 30_000)
    bucket.fault = 'down'
    await site.world.outside.sleep(10 * minuteMs)
    assert.not.equal(storedKeys(site), before)
    bucket.fault = null
    await world.pass(2 * hourMs)
    assert.equal([storedKeys(site), backupLeftovers.all(cluster.state).size], [before, 0])
  }))

test('in an immutable target, it is deleted when its lock has ended', () =>
  simulate(async site => {
    await site.setUp(dayMs)
    await cancelMidway(site, 'notes/', 30_000)
    await site.world.pass(hourMs)
    assert.ok(storedKeys(site).some(key => key.startsWith('data/')))
    await site.pass(2)
    assert.equal(storedKeys(site), [])
  }))

test('a cancellation deletes nothing that a late manifest needs', async () => {
  const script = async (site: Site) => {
    await site.setUp(null)
    await cancelMidway(site, 'manifests/', 3 * minuteMs)
    await site.world.outside.sleep(5 * minuteMs)
    await site.stage.require(site.cluster, 'backup.restore', { body: { ...job, name: 'new' } })
  }
  await simulate(script)
  activateMutant('TaskDeletesUploaded')
  assert.ok(await simulate(script).then(() => false, Boolean), 'the mutant was not detected')
})

test.run()
