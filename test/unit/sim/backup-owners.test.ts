// Tests that backups stay with their volume and their project when a name or a prefix passes on.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('owners of backups')
const ofVault = { params: { name: 'vault' } }

/** Creates the project `shop`, and returns its token. */
async function admit({ stage, cluster }: Site): Promise<string> {
  await stage.require(cluster, 'project.create', { body: { name: 'shop', targets: ['vault'] } })
  const body = { name: 'shop', role: 'operator', project: 'shop' } as const
  return (await stage.require(cluster, 'token.create', { body })).token
}

async function backUp({ stage, cluster, world }: Site, volume: string): Promise<void> {
  await stage.createVolume(cluster, volume)
  await stage.require(cluster, 'backup.create', { body: { volume, target: 'vault' } })
  await world.settle()
}

/** Returns how many backups a token sees, and how its restore of `shop-db` ends. */
async function accessOf({ stage, cluster }: Site, token: string) {
  const body = { target: 'vault', volume: 'shop-db', name: 'shop-copy', dry_run: true }
  const { reply } = await stage.call(cluster, 'backup.list', ofVault, token)
  const restore = await stage.call(cluster, 'backup.restore', { body }, token)
  return [reply!.length, restore.outcome === 'done' ? 'restored' : restore.error.code]
}

test('a new project gets no backup of a former one of its name', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    const first = await admit(site)
    await backUp(site, 'shop-db')
    await stage.require(cluster, 'volume.delete', {
      params: { name: 'shop-db' },
      query: { purge: true },
    })
    assert.equal(await accessOf(site, first), [1, 'restored'])
    await stage.require(cluster, 'token.revoke', { params: { name: 'shop' } })
    await stage.require(cluster, 'project.delete', { params: { name: 'shop' } })
    const successor = await admit(site)
    assert.equal(await accessOf(site, successor), [0, 'not_found'])
    await backUp(site, 'shop-db')
    assert.equal(await accessOf(site, successor), [1, 'restored'])
  }))

test('backups follow a volume out of its project, and name it wherever they are shown', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    const token = await admit(site)
    await backUp(site, 'shop-db')
    await stage.require(cluster, 'volume.rename', {
      params: { name: 'shop-db' },
      body: { name: 'kept' },
    })
    assert.equal(await accessOf(site, token), [0, 'not_found'])
    assert.equal(
      (await site.list()).map(one => [one.volume, one.owner, one.project]),
      [['shop-db', 'kept', 'shop']],
    )
    const body = { target: 'vault', volume: 'shop-db', dry_run: true }
    assert.equal((await stage.require(cluster, 'backup.delete', { body })).owners, ['kept'])
  }))

test('a volume that is renamed into a project brings its backups, but not its former name', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    const token = await admit(site)
    await backUp(site, 'secret')
    await backUp(site, 'other')
    const rename = { params: { name: 'secret' }, body: { name: 'shop-db' } }
    await stage.require(cluster, 'volume.rename', rename)
    assert.equal(await accessOf(site, token), [1, 'restored'])
    const { reply } = await stage.call(cluster, 'backup.list', ofVault, token)
    assert.not.match(JSON.stringify(reply), 'secret')
  }))

test('a renamed volume still lists its backups after one was restored under its former name', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await backUp(site, 'web')
    await stage.require(cluster, 'volume.rename', {
      params: { name: 'web' },
      body: { name: 'kept' },
    })
    const body = { target: 'vault', volume: 'web', name: 'web' }
    await stage.require(cluster, 'backup.restore', { body })
    await world.settle()
    await stage.require(cluster, 'backup.create', { body: { volume: 'web', target: 'vault' } })
    await world.settle()
    const ownersIn = async (volume: string) =>
      (await stage.require(cluster, 'backup.list', { ...ofVault, query: { volume } })).map(
        one => one.owner,
      )
    assert.equal(await ownersIn('kept'), ['kept'])
    assert.equal(await ownersIn('web'), ['kept', 'web'])
  }))

test('a name does not stand for the backups of a renamed volume once another volume has it', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    await backUp(site, 'web')
    await stage.require(cluster, 'volume.rename', {
      params: { name: 'web' },
      body: { name: 'kept' },
    })
    await stage.createVolume(cluster, 'web')
    const body = { target: 'vault', volume: 'web' }
    for (const answer of [
      await stage.call(cluster, 'backup.delete', { body }),
      await stage.call(cluster, 'backup.restore', {
        body: { ...body, name: 'web', rollback: true },
      }),
    ])
      assert.is(
        answer.outcome === 'refused' && answer.error.message,
        'vault/web has backups of the volume that is now kept',
      )
  }))

test('a purged volume that is restored is owed its backups again, but a copy of it is not', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await site.schedule(3)
    await stage.require(cluster, 'volume.delete', {
      params: { name: 'db' },
      query: { purge: true },
    })
    await world.settle()
    const codesAfter = async (name: string) => {
      await stage.require(cluster, 'backup.restore', {
        body: { target: 'vault', volume: 'db', name },
      })
      await world.settle()
      return (await site.codes()).filter(code => code.startsWith('protection_'))
    }
    assert.equal(await codesAfter('copy'), [])
    assert.equal(await codesAfter('db'), ['protection_lost'])
    await site.schedule(3)
    assert.not.ok((await site.codes()).some(code => code.startsWith('protection_')))
  }))

test('a cancellation that names a target leaves the backups to the others', () =>
  simulate(async site => {
    const { stage, cluster, world, bucket } = site
    await site.setUp(null)
    bucket.refusedPrefix = 'data/db/'
    await stage.require(cluster, 'backup.create', { body: { volume: 'db', target: 'vault' } })
    await world.pass(60_000)
    const cancel = (target: string) =>
      stage.call(cluster, 'backup.cancel', { body: { volume: 'db', target } })
    assert.is((await cancel('other')).outcome, 'refused')
    assert.is((await cancel('vault')).reply?.cancelled, 'backup')
  }))

test.run()
