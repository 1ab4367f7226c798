// Tests what a rollback keeps of a volume's content, with fixed requests in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { snapshotsOf } from '../../../src/data/state.ts'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('the undo of a rollback')

/** Creates the snapshot `db@old`, and then changes the volume. */
async function setUp(site: Site) {
  const { stage, cluster } = site
  await site.setUp(null)
  const volume = () => cluster.state.volumes[0]!
  await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['db@old'] } })
  const content = () => cluster.storage.content(cluster.state, volume())
  const old = content()
  cluster.storage.write(volume(), 0, 4_711)
  const rollBack = (name: string, body = {}) =>
    stage.call(cluster, 'snapshot.rollback', { params: { name }, body })
  return { old, newest: content(), content, rollBack, count: () => snapshotsOf(volume()).length }
}

test('a second rollback returns to the data that no snapshot had', () =>
  simulate(async site => {
    const { old, newest, content, rollBack, count } = await setUp(site)
    await rollBack('db@old', { dry_run: true })
    assert.equal([content(), count()], [newest, 1])
    const { reply } = await rollBack('db@old')
    assert.equal([content(), count()], [old, 2])
    await rollBack(reply!.undo_snapshot!, { undo: false })
    assert.equal([content(), count()], [newest, 2])
  }))

test('a protected volume is rolled back only with its undo', () =>
  simulate(async site => {
    const { old, newest, content, rollBack } = await setUp(site)
    const { cluster, world } = site
    cluster.commit(
      { type: 'set_protected', volume: cluster.state.volumes[0]!.id, protected: true },
      'client',
    )
    await world.settle()
    assert.is((await rollBack('db@old', { undo: false })).outcome, 'refused')
    assert.is(content(), newest)
    await rollBack('db@old')
    assert.is(content(), old)
  }))

/** Captures `db` and `wal` together, and then changes both. */
async function setUpGroup(site: Site) {
  const { stage, cluster } = site
  await site.setUp(null)
  await stage.createVolume(cluster, 'wal')
  await stage.require(cluster, 'snapshot.create', {
    body: { snapshots: ['db@night', 'wal@night'] },
  })
  const contents = () =>
    cluster.state.volumes.map(one => cluster.storage.content(cluster.state, one))
  const old = contents()
  for (const volume of cluster.state.volumes) cluster.storage.write(volume, 0, 4_711)
  const rollBack = (snapshots: string[], fields = {}) =>
    stage.call(cluster, 'snapshot.rollback_group', { body: { snapshots, ...fields } })
  return { old, newest: contents(), contents, rollBack }
}

test('a group is rolled back as it was taken, and so is its undo', () =>
  simulate(async site => {
    const { old, newest, contents, rollBack } = await setUpGroup(site)
    assert.equal((await rollBack(['db@night'], { dry_run: true })).reply!.others, ['wal@night'])
    const { undo_snapshots, others } = (await rollBack(['db@night', 'wal@night'])).reply!
    assert.equal([contents(), others], [old, []])
    const half = await rollBack([undo_snapshots[0]!], { dry_run: true })
    assert.equal(half.reply!.others, [undo_snapshots[1]])
    await rollBack(undo_snapshots)
    assert.equal(contents(), newest)
  }))

test('no member of a group is rolled back while another is in use', () =>
  simulate(async site => {
    const { newest, contents, rollBack } = await setUpGroup(site)
    const { cluster, world } = site
    const device = { via: 'ublk', read_only: false, queues: 1, takeover: null } as const
    cluster.commit(
      { type: 'attach', volume: cluster.state.volumes[1]!.id, peer: 1, ...device },
      'client',
    )
    await world.settle()
    assert.is((await rollBack(['db@night', 'wal@night'])).outcome, 'refused')
    assert.equal(contents(), newest)
  }))

test('a time chooses snapshots of one instant, although one volume has a newer one', () =>
  simulate(async site => {
    const { old, contents, rollBack } = await setUpGroup(site)
    await site.world.pass(60_000)
    await site.stage.require(site.cluster, 'snapshot.create', { body: { snapshots: ['db@later'] } })
    const { reply } = await rollBack(['db', 'wal'], { at_ms: site.world.nowMs })
    assert.equal([reply!.snapshots, contents()], [['db@night', 'wal@night'], old])
  }))

test('an undo expires after a week, and a project at its limit still gets one', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await stage.require(cluster, 'project.create', { body: { name: 'lab', snapshots_max: 1 } })
    await stage.createVolume(cluster, 'lab-db')
    await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['lab-db@old'] } })
    await stage.require(cluster, 'snapshot.rollback', { params: { name: 'lab-db@old' }, body: {} })
    const count = () => snapshotsOf(cluster.state.volumes[0]!).length
    await site.pass(6)
    assert.is(count(), 2)
    await site.pass(2)
    assert.is(count(), 1)
  }))

test.run()
