// Tests that a group is kept, dropped and rolled back as a whole, with fixed requests in the control
// simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { failUploadsOf, hourMs, instants, passHours, setUp } from '../../sim/group-site.ts'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('groups of backups')

/** Starts the rollback of the group of `volume`, as the command does. */
function rollBack({ stage, cluster }: Site, volume: string, snapshot: string | null = null) {
  const body = { target: 'vault', volume, snapshot, rollback: true }
  return stage.require(cluster, 'backup.restore_group', { body })
}

/** Returns the volumes that a rollback has changed, once it has ended. */
async function rolledBack(site: Site, volume: string): Promise<string[]> {
  const started = await rollBack(site, volume)
  await site.world.settle()
  assert.equal(site.cluster.state.sites.restores, [])
  return started.map(one => one.volume)
}

/** Takes one backup of the group, and removes its schedule. */
async function backUpOnce(site: Site): Promise<void> {
  await setUp(site, 24)
  await site.stage.require(site.cluster, 'named_schedule.remove', { params: { name: 'shop' } })
}

function rename({ stage, cluster }: Site, from: string, name: string) {
  return stage.require(cluster, 'volume.rename', { params: { name: from }, body: { name } })
}

test('an outage of the target leaves no group without a member', () =>
  simulate(async site => {
    await setUp(site, 24)
    site.bucket.fault = 'down'
    await passHours(site, 4)
    site.bucket.fault = null
    await site.world.pass(hourMs / 2)
    assert.equal(await instants(site), { '01-12': 3, '01-13': 3, '01-16': 3 })
  }))

test('retention keeps the last whole group, and the first whole one of a day', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site, 1)
    await world.pass(11 * hourMs)
    failUploadsOf(site, 'wal')
    await world.pass(hourMs)
    assert.equal(await instants(site), { '01-12': 3, '01-23': 3, '02-00': 2 })
    await stage.require(cluster, 'backup.cancel', { body: { volume: 'wal' } })
    failUploadsOf(site, null)
    for (let hour = 0; hour < 5; hour++) await world.pass(hourMs)
    assert.is((await instants(site))['02-01'], 3)
  }))

test('a rollback does not silently omit a member that has lost its label', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site, 24)
    const unlabel = { params: { name: 'wal' }, body: { labels: { app: null } } }
    await stage.require(cluster, 'volume.label', unlabel)
    await world.pass(hourMs)
    assert.match(await rollBack(site, 'data').then(String, String), 'lacks wal')
    assert.equal(cluster.state.sites.restores, [])
    const newest = (await site.list()).findLast(one => one.volume === 'data')!
    assert.match((await rollBack(site, 'data', newest.snapshot))[0]!.warning!, 'also had wal')
  }))

test('a rollback does not silently go back to before its group shrank to one volume', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site, 24)
    const { snapshot } = (await site.list())[0]!
    for (const name of ['log', 'wal'])
      await stage.require(cluster, 'volume.label', {
        params: { name },
        body: { labels: { app: null } },
      })
    await world.pass(hourMs)
    assert.match(await rollBack(site, 'data').then(String, String), 'data was backed up alone')
    assert.equal(cluster.state.sites.restores, [])
    assert.is((await rollBack(site, 'data', snapshot)).length, 3)
  }))

test('a rollback follows members that were renamed, or have swapped their names', () =>
  simulate(async site => {
    await backUpOnce(site)
    await rename(site, 'wal', 'journal')
    assert.equal(await rolledBack(site, 'data'), ['data', 'log', 'journal'])
    assert.equal(await rolledBack(site, 'journal'), ['data', 'log', 'journal'])
    await rename(site, 'log', 'wal')
    await rename(site, 'journal', 'log')
    assert.equal(await rolledBack(site, 'data'), ['data', 'wal', 'log'])
  }))

test('a rollback overwrites a new volume with the name of a member only after consent', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await backUpOnce(site)
    const refusal = () => rollBack(site, 'data').then(String, String)
    await rename(site, 'wal', 'journal')
    await stage.createVolume(cluster, 'wal', {})
    assert.match(await refusal(), 'wal is not the volume')
    await stage.require(cluster, 'volume.delete', { params: { name: 'journal' } })
    assert.match(await refusal(), 'wal is not the volume')
    assert.equal(cluster.state.sites.restores, [])
    const { snapshot } = (await site.list()).find(one => one.volume === 'wal')!
    const body = { target: 'vault', volume: 'wal', snapshot, name: 'wal', rollback: true }
    await stage.require(cluster, 'backup.restore', { body })
    await world.settle()
    assert.equal(await rolledBack(site, 'data'), ['data', 'log', 'wal'])
  }))

test('a rollback fills new volumes that have replaced the whole group', () =>
  simulate(async site => {
    await backUpOnce(site)
    for (const name of ['data', 'log', 'wal']) {
      await site.stage.require(site.cluster, 'volume.delete', { params: { name } })
      await site.stage.createVolume(site.cluster, name, {})
    }
    assert.equal(await rolledBack(site, 'data'), ['data', 'log', 'wal'])
  }))

test('a tenant rolls its group back, unless a member has left its project', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await stage.require(cluster, 'project.create', { body: { name: 'lab', targets: ['vault'] } })
    const body = { name: 'lab', role: 'operator', project: 'lab', ttl_ms: 24 * hourMs } as const
    const { token } = await stage.require(cluster, 'token.create', { body })
    const volumes = ['lab-data', 'lab-wal']
    for (const name of volumes) await stage.createVolume(cluster, name)
    const group = { body: { volumes, target: 'vault' } }
    const { snapshot } = await stage.require(cluster, 'backup.create_group', group)
    await world.settle()
    const members = volumes.map(name => ({ volume: name, name }))
    const request = { body: { target: 'vault', snapshot, members } }
    const attempt = () => stage.call(cluster, 'backup.roll_back_group', request, token)
    assert.is((await attempt()).outcome, 'done')
    await world.settle()
    await rename(site, 'lab-wal', 'staff-wal')
    const answer = await attempt()
    assert.is(answer.outcome === 'refused' && answer.error.code, 'denied')
    assert.equal(cluster.state.sites.restores, [])
  }))

test.run()
