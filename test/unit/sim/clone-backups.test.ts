// Tests the backups that build on the backup of an image: their restores, and damage in the image.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('backups of clones')
const target = 'vault'

function volumeOf({ cluster }: Site, name: string) {
  return cluster.state.volumes.find(one => one.name === name)!
}

function contentOf(site: Site, name: string): string {
  return site.cluster.storage.content(site.cluster.state, volumeOf(site, name))
}

function write(site: Site, name: string, index: number, value: number): void {
  site.cluster.storage.write(volumeOf(site, name), index, value)
}

async function backUp(
  { stage, cluster, world }: Site,
  volume: string,
  full = false,
): Promise<void> {
  await stage.require(cluster, 'backup.create', { body: { volume, target, full } })
  await world.settle()
}

async function restore(site: Site, name: string, options: object = {}): Promise<string> {
  const body = { target, volume: 'vm', name, ...options }
  await site.stage.require(site.cluster, 'backup.restore', { body })
  await site.world.settle()
  return contentOf(site, name)
}

/** Backs up `db` with a secret, and again without it. Then clones it as `vm`, which gets one write. */
async function setUp(site: Site): Promise<void> {
  const { stage, cluster } = site
  await site.setUp(null)
  for (const [index, value] of [666, 12, 13, 14].entries()) write(site, 'db', index, value)
  await backUp(site, 'db')
  write(site, 'db', 0, 11)
  await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['db@v1'] } })
  await backUp(site, 'db')
  await stage.require(cluster, 'volume.clone', {
    params: { name: 'db@v1' },
    body: { names: ['vm'] },
  })
  write(site, 'vm', 2, 0)
  await backUp(site, 'vm')
}

const statesOf = async (site: Site, volume: string) =>
  (await site.list())
    .filter(one => one.volume === volume)
    .map(one => [one.state, one.builds_on !== null])

function loseParts({ bucket }: Site, pattern: RegExp): void {
  for (const key of bucket.objects.keys()) if (pattern.test(key)) bucket.objects.delete(key)
}

test('only a restore under the original name gets the labels of its driver', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await setUp(site)
    const params = { name: 'vm' }
    const labels = { 'docker.name': 'My VM', team: 'shop' }
    await stage.require(cluster, 'volume.label', { params, body: { labels } })
    await backUp(site, 'vm')
    await stage.require(cluster, 'volume.delete', { params, query: { purge: true } })
    await site.world.settle()
    for (const name of ['vm', 'copy']) await restore(site, name)
    assert.equal(volumeOf(site, 'vm').labels, { 'docker.name': 'My VM' })
    assert.equal(volumeOf(site, 'copy').labels, {})
  }))

test('a restore makes a clone while the image exists, and otherwise an equal volume', () =>
  simulate(async site => {
    await setUp(site)
    assert.is(await restore(site, 'again'), '11 12 0 14')
    assert.is(volumeOf(site, 'again').parent?.volume, volumeOf(site, 'db').id)
    assert.is(await restore(site, 'whole', { policy: 'default' }), '11 12 0 14')
    assert.is(volumeOf(site, 'whole').parent, null)
    for (const name of ['again', 'whole']) {
      write(site, name, 1, 99)
      assert.is(await restore(site, name, { rollback: true }), '11 12 0 14')
    }
  }))

test('an image that was written after its snapshot is no base, unless an earlier clone has found one', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await setUp(site)
    await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['db@v2'] } })
    write(site, 'db', 3, 666)
    await backUp(site, 'db')
    for (const version of ['v1', 'v2']) {
      await stage.require(cluster, 'volume.clone', {
        params: { name: `db@${version}` },
        body: { names: [version] },
      })
      await backUp(site, version)
    }
    assert.equal(
      [await statesOf(site, 'v1'), await statesOf(site, 'v2')],
      [[['ok', true]], [['ok', false]]],
    )
  }))

test('the backup of an image cannot be deleted before those of its clones', () =>
  simulate(async site => {
    await setUp(site)
    const remove = (volume: string) =>
      site.stage.call(site.cluster, 'backup.delete', { body: { target, volume } })
    const answer = await remove('db')
    assert.is(
      answer.outcome === 'refused' && answer.error.message,
      'backups of vm build on this one of db',
    )
    assert.equal([(await remove('vm')).outcome, (await remove('db')).outcome], ['done', 'done'])
  }))

test('damage in the image is reported for the clone, and never uncovers what the image held before', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await setUp(site)
    loseParts(site, /^data\/db\/.*\/000001\./)
    const verified = await stage.require(cluster, 'backup.verify', {
      body: { target, volume: 'vm' },
    })
    assert.equal([verified.ok, verified.base_listed], [true, false])
    assert.equal(await statesOf(site, 'vm'), [['damaged', true]])
    const events = cluster.state.events.filter(one => one.code === 'clone_backups_damaged')
    assert.equal(
      events.map(one => one.message),
      ['backups of vm build on the damaged one of db'],
    )
    assert.is(await restore(site, 'rest', { policy: 'default', skip_damaged: true }), '0 12 0 14')
    await backUp(site, 'vm')
    assert.equal((await statesOf(site, 'vm')).at(-1), ['ok', false])
  }))

test('an image that has disappeared raises the warning for its clone', () =>
  simulate(async site => {
    await setUp(site)
    loseParts(site, /^\w+\/db\//)
    await site.stage.require(site.cluster, 'backup.verify', { body: { target, volume: 'vm' } })
    assert.equal(
      site.cluster.state.sites.damaged.map(one => one.volume),
      ['vm'],
    )
    await restore(site, 'rest', { policy: 'default', skip_damaged: true })
    assert.is(site.cluster.state.sites.restores[0]!.missing.length, 2)
  }))

test('a restore at a time takes the newest backup until then', () =>
  simulate(async site => {
    await setUp(site)
    const at_ms = site.world.nowMs
    await site.pass(1)
    write(site, 'vm', 0, 21)
    await backUp(site, 'vm')
    assert.is(await restore(site, 'old', { at_ms }), '11 12 0 14')
    const body = { target, volume: 'vm', name: 'none', at_ms: 0 }
    const answer = await site.stage.call(site.cluster, 'backup.restore', { body })
    assert.match(answer.outcome === 'refused' ? answer.error.message : '', 'from 1970-01-01')
  }))

test.run()
