// Tests the warnings about backups that no failed backup causes, in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { refuseMissing } from '../../../src/services/protection/backups/history/missing.ts'
import { job, type Site, simulate } from '../../sim/site.ts'

const test = suite('warnings about backups')
const minuteMs = 60_000

test('a target that fails between two backups is reported until it works again', () =>
  simulate(async site => {
    await site.setUp(null)
    await site.schedule(7)
    site.bucket.fault = 'down'
    await site.world.pass(20 * minuteMs)
    assert.ok((await site.codes()).includes('backup_failed'))
    site.bucket.fault = null
    await site.world.pass(6 * minuteMs)
    assert.not((await site.codes()).includes('backup_failed'))
  }))

test('a volume that is purged and restored is owed its backups again, unlike a copy of it', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await site.schedule(7)
    await stage.require(cluster, 'volume.delete', {
      params: { name: 'db' },
      query: { purge: true },
    })
    const warnsAfterRestore = async (name: string) => {
      await world.settle()
      await stage.require(cluster, 'backup.restore', { body: { ...job, name } })
      await world.settle()
      return (await site.codes()).includes('protection_lost')
    }
    assert.not(await warnsAfterRestore('copy'))
    assert.ok(await warnsAfterRestore('db'))
    await site.schedule(7)
    assert.equal(
      (await site.codes()).filter(code => code.startsWith('protection')),
      [],
    )
  }))

async function backUp({ stage, cluster, world }: Site): Promise<void> {
  await stage.require(cluster, 'backup.create', { body: job })
  await world.settle()
}

/** Takes two backups, and returns the name of the second, which the bucket then forgets. */
async function loseNewest(site: Site): Promise<string> {
  await site.setUp(null)
  await backUp(site)
  const earlier = new Set(site.bucket.objects.keys())
  await backUp(site)
  const { snapshot } = (await site.list()).at(-1)!
  for (const key of site.bucket.objects.keys())
    if (!earlier.has(key)) site.bucket.objects.delete(key)
  return snapshot
}

const verify = ({ stage, cluster }: Site) => stage.require(cluster, 'backup.verify', { body: job })
const warnsOfLoss = async (site: Site) => (await site.codes()).includes('backup_missing')

test('the next backup reports that the newest one is gone, until a verification follows', () =>
  simulate(async site => {
    await loseNewest(site)
    await backUp(site)
    assert.ok(await warnsOfLoss(site))
    await verify(site)
    assert.not(await warnsOfLoss(site))
  }))

test('a backup that was deleted while its volume was in the recycle bin is not missed', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    const params = { name: 'db' }
    await site.setUp(null)
    await backUp(site)
    await stage.require(cluster, 'volume.delete', { params, query: {} })
    await stage.require(cluster, 'backup.delete', { body: job })
    await stage.require(cluster, 'volume.restore', { params, body: { name: null } })
    await world.settle()
    await backUp(site)
    assert.equal([(await site.list()).length, await warnsOfLoss(site)], [1, false])
  }))

test('a verification reports that the newest backup is gone, until its loss is accepted', () =>
  simulate(async site => {
    const snapshot = await loseNewest(site)
    for (let count = 0; count < 2; count++) {
      await verify(site)
      assert.ok(await warnsOfLoss(site))
    }
    await site.stage.require(site.cluster, 'backup.delete', { body: { ...job, snapshot } })
    await verify(site)
    await backUp(site)
    assert.not(await warnsOfLoss(site))
  }))

test('a backup without a schedule is not missed after its deletion, or a move of its target', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    await backUp(site)
    await stage.require(cluster, 'backup.delete', { body: job })
    await backUp(site)
    const access = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
    const body = { name: 'vault', url: 's3://vault/new', key: null, replace: true, ...access }
    await stage.require(cluster, 'backup_target.add', { body })
    await backUp(site)
    assert.not(cluster.state.events.some(one => one.message.includes('disappeared')))
  }))

test('a backup that is deleted while a verification lists the target is not missed', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    await backUp(site)
    const before = cluster.state
    const { snapshot } = (await site.list()).at(-1)!
    const check = (duringListing: () => Promise<unknown>) => {
      const archive = { name: job.target, backups: () => duringListing().then(() => []) } as never
      const { port } = cluster.peers[0]!.control!
      return refuseMissing(before, before.sites.backups, archive, port).then(() => 'ok', String)
    }
    assert.match(await check(async () => undefined), 'has disappeared')
    const body = { ...job, snapshot }
    assert.is(await check(() => stage.require(cluster, 'backup.delete', { body })), 'ok')
  }))

test.run()
