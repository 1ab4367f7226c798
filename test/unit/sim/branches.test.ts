// Tests the expiry and the resets of clones, disposable policies and the editing of snapshots, with fixed
// requests in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { EndpointName } from '../../../src/api/endpoints.ts'
import { isActive, snapshotsOf } from '../../../src/data/state.ts'
import { type Site, simulate } from '../../sim/site.ts'
import type { Input } from '../../sim/world/api.ts'

const test = suite('branches')
const [hourMs, dayMs] = [3_600_000, 86_400_000]
const daily = { every_ms: dayMs, keep: [{ period_ms: dayMs, count: 2 }] }

/** Creates `db` with the snapshot `first`, and a project `dev` that may clone its snapshots. */
async function setUp(site: Site) {
  const { stage, cluster, world } = site
  const run = <K extends EndpointName>(name: K, input: Input<K>) =>
    stage.require(cluster, name, input)
  await stage.createVolume(cluster, 'db')
  await run('snapshot.create', { body: { snapshots: ['db@first'] } })
  await run('project.create', { body: { name: 'dev', images: ['db'] } })
  const { token } = await run('token.create', {
    body: { name: 'anna', role: 'operator', project: 'dev' },
  })
  const find = (name: string) =>
    cluster.state.volumes.find(one => one.name === name && isActive(one))
  let value = 1_000
  return {
    run,
    find,
    asDeveloper: <K extends EndpointName>(name: K, input: Input<K>) =>
      stage.call(cluster, name, input, token),
    refusal: async <K extends EndpointName>(name: K, input: Input<K>) => {
      const answer = await stage.call(cluster, name, input)
      return answer.outcome === 'done' ? 'it was done' : answer.error.message
    },
    clone: (name: string, fields = {}) =>
      run('volume.clone', { params: { name: 'db@first' }, body: { names: [name], ...fields } }),
    change: (name: string) => cluster.storage.write(find(name)!, 0, ++value),
    content: (name: string) => cluster.storage.content(cluster.state, find(name)!),
    /** Attaches a volume, and returns the function that detaches it. */
    use: async (name: string) => {
      const place = { volume: find(name)!.id, peer: 1 }
      const device = { via: 'ublk', read_only: false, queues: 1, takeover: null } as const
      cluster.commit({ type: 'attach', ...place, ...device }, 'client')
      await world.settle()
      const { generation } = find(name)!.attachments[0]!
      return () => {
        cluster.commit({ type: 'detach', ...place, generation }, 'client')
        return world.settle()
      }
    },
  }
}

test('a reset keeps the identity of each clone, and changes all or none', () =>
  simulate(async site => {
    const { run, refusal, find, clone, change, content, use } = await setUp(site)
    const first = content('db')
    await clone('a', { labels: { team: 'x' }, keep_ms: dayMs })
    await clone('b')
    for (const name of ['db', 'a', 'b']) change(name)
    await run('snapshot.create', { body: { snapshots: ['db@second'] } })
    const [changed, before] = [content('a'), find('a')!]
    const release = await use('b')
    const body = { volumes: ['a', 'b'] }
    assert.match(await refusal('volume.reset', { body }), 'attached')
    assert.is(content('a'), changed)
    await release()
    await run('volume.reset', { body })
    assert.equal([content('a'), content('b')], [content('db'), content('db')])
    const { id, labels, expiry } = find('a')!
    assert.equal([id, labels, expiry], [before.id, before.labels, before.expiry])
    await run('volume.reset', { body: { volumes: ['a'], snapshot: 'first' } })
    assert.is(content('a'), first)
    assert.match(await refusal('volume.reset', { body: { volumes: ['db'] } }), 'not a clone')
  }))

test("a reset deletes a clone's snapshot only on request, and never a locked one", () =>
  simulate(async site => {
    const { run, refusal, find, clone } = await setUp(site)
    await clone('a')
    await run('snapshot.create', { body: { snapshots: ['a@mine'], lock_ms: hourMs } })
    const forced = { body: { volumes: ['a'], delete_snapshots: true } }
    assert.match(await refusal('volume.reset', forced), 'locked')
    await site.world.pass(2 * hourMs)
    assert.match(await refusal('volume.reset', { body: { volumes: ['a'] } }), 'taken by hand')
    await run('volume.reset', forced)
    assert.equal(snapshotsOf(find('a')!), [])
  }))

test('a clone is purged after its time and its use, and the status says so beforehand', () =>
  simulate(async site => {
    const { find, clone, use } = await setUp(site)
    await clone('a', { keep_ms: 2 * dayMs })
    const codes = async () => (await site.codes()).filter(code => code.startsWith('clone_'))
    assert.equal(await codes(), [])
    await site.world.pass(1.5 * dayMs)
    assert.equal(await codes(), ['clone_expiring'])
    const release = await use('a')
    await site.pass(1)
    assert.equal(await codes(), ['clone_expired'])
    await release()
    await site.world.pass(5 * 60_000)
    assert.ok(find('a'), 'its user may only be restarting')
    const { reasons } = (await site.stage.status(site.cluster))!
    const notice = reasons.find(one => one.code.startsWith('clone_'))!
    assert.match(notice.message, /has expired.*10 minutes/)
    await site.world.pass(11 * 60_000)
    assert.equal(
      site.cluster.state.volumes.map(one => one.name),
      ['db'],
    )
  }))

test("a developer's branch is fresh each night, unless it is in use or the grant has ended", () =>
  simulate(async site => {
    const { run, asDeveloper, change, content, use } = await setUp(site)
    await run('named_schedule.set', { body: { name: 'nightly', only: ['db'], ...daily } })
    const refresh = { name: 'refresh', project: 'dev', reset: true, every_ms: dayMs }
    await run('named_schedule.set', { body: refresh })
    const branch = (name: string, fields: object) =>
      asDeveloper('volume.clone_current', {
        params: { name: 'db' },
        body: { names: [name], ...fields },
      })
    assert.is((await branch('dev-live', {})).outcome, 'refused')
    assert.is((await branch('dev-a', { at_ms: site.world.nowMs })).outcome, 'done')
    const isFreshNextDay = async () => {
      for (const name of ['db', 'dev-a']) change(name)
      await site.pass(1)
      return content('dev-a') === content('db')
    }
    await site.world.settle()
    const { reply } = await asDeveloper('volume.reset', { body: { volumes: ['dev-a'] } })
    assert.match(reply!.volumes[0]!.snapshot!, 'db@nightly-')
    assert.ok(await isFreshNextDay())
    const release = await use('dev-a')
    assert.not.ok(await isFreshNextDay())
    await release()
    await site.world.pass(hourMs)
    assert.is.not(content('dev-a'), content('db'))
    assert.ok((await site.codes()).includes('reset_skipped'))
    assert.ok(await isFreshNextDay())
    await run('project.set', { params: { name: 'dev' }, body: { images: [] } })
    assert.not.ok(await isFreshNextDay())
  }))

test('a grant lets a developer change nothing of the source, and no schedule resets every clone', () =>
  simulate(async site => {
    const { asDeveloper, refusal, clone } = await setUp(site)
    await clone('theirs')
    const answers = [
      await asDeveloper('snapshot.set', { body: { snapshots: ['db@first'], keep_ms: 1 } }),
      await asDeveloper('snapshot.rename', { params: { name: 'db@first' }, body: { name: 'x' } }),
      await asDeveloper('snapshot.rollback_group', { body: { snapshots: ['db@first'] } }),
      await asDeveloper('snapshot.rollback_group', { body: { snapshots: ['db'], at_ms: 2 ** 42 } }),
      await asDeveloper('volume.reset', { body: { volumes: ['theirs'] } }),
      await asDeveloper('volume.delete_several', { body: { volumes: ['theirs'] } }),
    ]
    assert.equal([...new Set(answers.map(one => one.outcome))], ['refused'])
    const body = { name: 'refresh', reset: true, every_ms: dayMs }
    assert.match(await refusal('named_schedule.set', { body }), 'every clone')
  }))

test('a disposable policy blocks no maintenance, makes no error, and gets no snapshots', () =>
  simulate(async site => {
    const { run, refusal, asDeveloper, find, clone } = await setUp(site)
    const survival = async () => (await site.stage.status(site.cluster))!.survival
    const before = await survival()
    await run('policy.create', { body: { name: 'scratch', copies: 1, pg_count: 8 } })
    await clone('dev-a', { policy: 'scratch' })
    const { policies, disks } = site.cluster.state
    const victim = site.cluster.peer(
      disks.find(one => one.id === policies[1]!.pgs[0]!.members[0])!.peer,
    )!
    const maintenance = { params: { name: victim.name }, body: {} }
    assert.is.not(await refusal('peer.maintenance', maintenance), 'it was done')
    await run('policy.set', { params: { name: 'scratch' }, body: { disposable: true } })
    assert.equal(await survival(), before)
    await run('named_schedule.set', { body: { name: 'all', ...daily } })
    await site.world.settle()
    assert.equal(snapshotsOf(find('dev-a')!), [])
    await run('peer.maintenance', maintenance)
    await run('peer.maintenance', { ...maintenance, body: { for_ms: 0 } })
    victim.setPowered(false)
    await site.world.outside.sleep(60_000)
    assert.is((await site.stage.status(site.cluster))!.health, 'warn')
    assert.ok((await site.codes()).includes('disposable_blocked'))
    const { summary } = (await site.stage.status(site.cluster))!
    assert.match(summary.volumes, /^The only regular volume is working.* 1 disposable volume is/)
    assert.match(summary.next!, /shoal policy recover scratch.*shoal peer (replace|remove)/)
    const body = { volumes: ['dev-a'], purge: true }
    assert.is((await asDeveloper('volume.delete_several', { body })).outcome, 'done')
  }))

test('a group that has lost a member is not rolled back as a group', () =>
  simulate(async site => {
    const { run, refusal, change, content } = await setUp(site)
    await site.stage.createVolume(site.cluster, 'wal')
    for (const name of ['deleted', 'expired', 'whole'])
      await run('snapshot.create', { body: { snapshots: [`db@${name}`, `wal@${name}`] } })
    await run('snapshot.delete', { body: { snapshots: ['wal@deleted'] } })
    await run('snapshot.set', { body: { snapshots: ['wal@expired'], keep_ms: 1_000 } })
    await site.world.pass(hourMs)
    change('db')
    const changed = content('db')
    for (const snapshots of [['db@deleted'], ['db@expired']]) {
      const alone = await run('snapshot.rollback_group', { body: { snapshots, dry_run: true } })
      assert.is(alone.lost_members, 1)
      const body = { snapshots, whole_groups: true }
      assert.match(await refusal('snapshot.rollback_group', { body }), '1 of its 2 snapshots')
    }
    // With this many labels, there is no room for that of the group's size.
    const labels = Object.fromEntries(Array.from({ length: 32 }, (_, key) => [`k${key}`, '']))
    await run('snapshot.create', { body: { snapshots: ['db@full', 'wal@full'], labels } })
    await run('snapshot.delete', { body: { snapshots: ['wal@full'] } })
    const unlabelled = { snapshots: ['db@full'], whole_groups: true }
    assert.match(await refusal('snapshot.rollback_group', { body: unlabelled }), 'not record')
    assert.is(content('db'), changed)
    const body = { snapshots: ['db@whole', 'wal@whole'], whole_groups: true }
    assert.is((await run('snapshot.rollback_group', { body })).lost_members, 0)
  }))

test('a lock only grows, and an edited snapshot leaves its schedule', () =>
  simulate(async site => {
    const { run, refusal, find } = await setUp(site)
    const names = () => snapshotsOf(find('db')!).map(one => one.name)
    await run('named_schedule.set', { body: { name: 'nightly', only: ['db'], ...daily } })
    await site.world.settle()
    await run('snapshot.rename', { params: { name: `db@${names()[1]}` }, body: { name: 'kept' } })
    const snapshots = ['db@first']
    await run('snapshot.set', { body: { snapshots, keep_ms: hourMs, lock_ms: 5 * dayMs } })
    assert.match(await refusal('snapshot.set', { body: { snapshots, lock_ms: dayMs } }), 'locked')
    const renaming = { params: { name: 'db@first' }, body: { name: 'other' } }
    assert.match(await refusal('snapshot.rename', renaming), 'locked')
    await site.pass(4)
    assert.equal(names().slice(0, 2), ['first', 'kept'])
    await site.pass(2)
    assert.is(names()[0], 'kept')
  }))

test.run()
