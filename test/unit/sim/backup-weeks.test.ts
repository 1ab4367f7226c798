// Tests what happens to backups over weeks, with fixed requests in the world of the control plane's
// simulator.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { job, type Site, simulate } from '../../sim/site.ts'

const test = suite('backups over weeks')
const dayMs = 86_400_000

for (const [damage, isPinned, expected] of [
  ['lost part', false, [true, false]],
  ['lost part', true, [true, true]],
  ['corrupt part', false, [true, true]],
] as const) {
  test(`the locks of a chain with a ${damage}${isPinned ? ' and a pin' : ''}`, () =>
    simulate(async site => {
      const { stage, cluster, bucket, world } = site
      await site.setUp(3 * dayMs)
      await site.schedule(30)
      await site.pass(1)
      const body = { ...job, snapshot: (await site.list())[1]!.snapshot }
      await stage.require(cluster, 'backup.pin', { body: { ...body, pinned: isPinned } })
      const part = [...bucket.objects.values()].flat().find(one => /^data.*\/000001/.test(one.key))!
      part.lockEndMs = 0
      bucket.remove(part, 'destroyed')
      if (damage === 'corrupt part') bucket.add({ ...part, body: 'x'.repeat(part.body!.length) })
      await stage.require(cluster, 'backup.verify', { body })
      await site.pass(5)
      assert.ok((await site.codes()).includes('backup_damaged'))
      const locks = (await site.list()).map(one => Date.parse(one.locked_until!) > world.nowMs)
      assert.equal(locks.slice(0, 2), expected)
    }))
}

test('no schedule deletes a backup that was taken by hand, before it or beside it', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    const backUp = async () => {
      await stage.require(cluster, 'backup.create', { body: job })
      await world.settle()
      return (await site.list()).at(-1)!.name
    }
    await site.setUp(2 * dayMs)
    const manual = [await backUp()]
    await site.pass(3)
    await site.schedule(1)
    manual.push(await backUp())
    await site.pass(9)
    const kept = (await site.list()).filter(one => !one.expired)
    assert.equal(
      kept.slice(0, -1).map(one => one.name),
      manual,
    )
    assert.equal(await site.codes(), [])
    // Its lock has ended, so the operator can delete it.
    await stage.require(cluster, 'backup.delete', { body: { ...job, snapshot: kept[1]!.snapshot } })
  }))

test('the status promises no lock once an immutable target has been removed', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(2 * 86_400_000)
    await site.schedule(7)
    await stage.require(cluster, 'backup.unschedule', { params: job })
    await stage.require(cluster, 'backup_target.remove', { params: { name: job.target } })
    await world.settle()
    const [finding] = (await stage.status(cluster))!.reasons
    assert.match(finding!.message, 'vault was removed, so nothing extends the locks')
    await site.pass(8)
    assert.equal(await site.codes(), [])
  }))

test('a new target finds a corrupt part within 30 days, and does not start with a pass', () =>
  simulate(async site => {
    const { stage, cluster, bucket, world } = site
    await site.setUp(null)
    await stage.require(cluster, 'backup.create', { body: job })
    await world.settle()
    const part = [...bucket.objects.values()].flat().find(one => /^data.*zst$/.test(one.key))!
    bucket.remove(part, 'destroyed')
    bucket.add({ ...part, body: 'x'.repeat(part.body!.length) })
    await world.pass(29 * dayMs)
    assert.is(cluster.state.sites.verifications[0]!.finished_ms, null)
    assert.equal(await site.codes(), [])
    await site.pass(2)
    assert.ok((await site.codes()).includes('backup_damaged'))
  }))

test('a target to which this cluster has never backed up is not verified by default', () =>
  simulate(async site => {
    await site.setUp(null)
    await site.world.pass(70 * dayMs)
    await site.pass(1)
    assert.is(site.cluster.state.sites.verifications[0]!.finished_ms, null)
    assert.equal(await site.codes(), [])
  }))

test('a verification that the operator has ended does not return with new credentials', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    const never = { params: { name: 'vault' }, body: { every_ms: null } }
    await stage.require(cluster, 'backup_target.verify', never)
    const access = { endpoint: 'http://s3', access_key_id: 'new', secret_access_key: 'secret' }
    const body = { name: 'vault', url: 's3://vault', key: null, replace: true, ...access }
    await stage.require(cluster, 'backup_target.add', { body })
    assert.equal(cluster.state.sites.verifications, [])
  }))

for (const fate of ['stays', 'is deleted', 'has no backup under its last name'] as const)
  test(`deleting all backups covers the former names of a volume that ${fate}`, () =>
    simulate(async site => {
      const { stage, cluster, world } = site
      const backUp = async (volume: string) => {
        await stage.require(cluster, 'backup.create', { body: { ...job, volume } })
        await world.settle()
      }
      const deleteAll = async (volume: string, dry_run: boolean) => {
        const body = { ...job, volume, dry_run }
        const { deleted } = await stage.require(cluster, 'backup.delete', { body })
        return deleted.map(name => name.split('@')[0])
      }
      await site.setUp(null)
      await stage.createVolume(cluster, 'other', {})
      await backUp('db')
      await backUp('other')
      await stage.require(cluster, 'volume.rename', {
        params: { name: 'db' },
        body: { name: 'new' },
      })
      const hasLater = fate !== 'has no backup under its last name'
      if (hasLater) await backUp('new')
      if (fate === 'is deleted')
        await stage.require(cluster, 'volume.delete', { params: { name: 'new' } })
      // A former name does not stand for the later backups.
      assert.equal(await deleteAll('db', true), ['vault/db'])
      assert.equal(await deleteAll('new', false), ['vault/db', ...(hasLater ? ['vault/new'] : [])])
      assert.equal(
        (await site.list()).map(one => one.volume),
        ['other'],
      )
      assert.equal(await site.codes(), [])
    }))

/** Returns the number of backups within ten minutes after `end` has ended a lead of the cluster time. */
async function backupsAfterLead(
  site: Site,
  leadMs: number,
  end: () => Promise<void>,
): Promise<number> {
  const { stage, cluster, world } = site
  await site.setUp(null)
  setClocks(site, leadMs)
  await stage.require(cluster, 'time.step', { body: { mode: 'correct', by_ms: leadMs } })
  setClocks(site, 0)
  await site.schedule(30)
  await world.outside.sleep(600_000)
  const before = (await site.list()).length
  await end()
  await world.outside.sleep(600_000)
  assert.is(cluster.state.clock.suspended_ms, null)
  return (await site.list()).length - before
}

function setClocks({ cluster }: Site, errorMs: number): void {
  for (const peer of cluster.peers) peer.setClock(errorMs)
  cluster.time.review()
}

test('a backup follows an outage that a wrong cluster time has hidden', () =>
  simulate(async site => {
    const outage = async () => {
      for (const peer of site.cluster.peers) peer.setPowered(false)
      await site.pass(2)
      for (const peer of site.cluster.peers) peer.setPowered(true)
    }
    assert.is(await backupsAfterLead(site, 2 * dayMs, outage), 1)
  }))

test('clocks that return to the cluster time while the cluster runs cause no backup', () =>
  simulate(async site => {
    assert.is(await backupsAfterLead(site, 300_000, async () => setClocks(site, 300_000)), 0)
  }))

test.run()
