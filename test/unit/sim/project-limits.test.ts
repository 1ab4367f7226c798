// Tests what a project decides for its volumes and tokens: limits, the policy, suspension and schedules.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('limits and life of projects')
const params = { name: 'shop' }
const dayMs = 86_400_000

async function tokenFor({ stage, cluster }: Site, scope: { project: string } | { prefix: string }) {
  const body = { name: 'tenant', role: 'operator', ...scope } as const
  return (await stage.require(cluster, 'token.create', { body })).token
}

test("a clone keeps its source's own limits, which a token can only lower", () =>
  simulate(async site => {
    const { stage, cluster } = site
    await stage.require(cluster, 'volume.create', {
      body: { name: 'shop-a', size: 2 ** 22, iops_max: 200 },
    })
    const token = await tokenFor(site, { prefix: 'shop-' })
    const limitOf = async (name: string, given: object, as: string | null) => {
      const request = { params: { name: 'shop-a' }, body: { names: [name], ...given } }
      const answer = await stage.call(cluster, 'volume.clone_current', request, as)
      return answer.outcome === 'done' ? answer.reply[0]!.limits.iops_max : answer.error.code
    }
    assert.is(await limitOf('shop-b', {}, token), 200)
    assert.is(await limitOf('shop-c', { iops_max: null }, token), 200)
    assert.is(await limitOf('shop-d', { iops_max: 201 }, token), 'denied')
    assert.is(await limitOf('shop-e', { iops_max: null }, null), null)
  }))

test('new volumes and clones of an image get the default policy, or else the only one', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await stage.createVolume(cluster, 'image')
    await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['image@v1'] } })
    for (const name of ['bulk', 'fast'])
      await stage.require(cluster, 'policy.create', { body: { name } })
    await stage.require(cluster, 'project.create', { body: { ...params, policies: ['bulk'] } })
    const created = await stage.require(cluster, 'volume.create', {
      body: { name: 'shop-a', size: 2 ** 22 },
    })
    assert.is(created.policy, 'bulk')
    const forbidden = await stage.call(cluster, 'project.set', {
      params,
      body: { default_policy: 'fast' },
    })
    assert.is(forbidden.outcome, 'refused')
    await stage.require(cluster, 'project.set', {
      params,
      body: { policies: null, default_policy: 'fast' },
    })
    const [ofImage] = await stage.require(cluster, 'volume.clone', {
      params: { name: 'image@v1' },
      body: { names: ['shop-b'] },
    })
    const [ofOwn] = await stage.require(cluster, 'volume.clone_current', {
      params: { name: 'shop-a' },
      body: { names: ['shop-c'] },
    })
    assert.equal([ofImage!.policy, ofOwn!.policy], ['fast', 'bulk'])
  }))

test('the tokens of a suspended project can only see that, and its limits outlast the suspension', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await stage.require(cluster, 'project.create', { body: { ...params, read_iops_max: 50 } })
    const token = await tokenFor(site, { project: 'shop' })
    await stage.require(cluster, 'project.set', { params, body: { suspended: true } })
    await site.world.settle()
    const answer = await stage.call(cluster, 'volume.list', {}, token)
    assert.is(answer.outcome === 'refused' && answer.error.message, 'project shop is suspended')
    assert.is((await stage.call(cluster, 'project.show', { params }, token)).reply?.suspended, true)
    const resumed = await stage.require(cluster, 'project.set', {
      params,
      body: { suspended: false },
    })
    assert.equal([resumed.suspended, resumed.read_iops_max], [false, 50])
  }))

test('a token with only a prefix has the rights of a project without targets, and sees no other', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    await stage.require(cluster, 'project.create', { body: params })
    const token = await tokenFor(site, { prefix: 'k8s-' })
    assert.is((await stage.call(cluster, 'event.list', {}, token)).outcome, 'done')
    const codes = [
      await stage.call(cluster, 'backup.list', { params: { name: 'vault' } }, token),
      await stage.call(cluster, 'project.show', { params }, token),
      await stage.call(cluster, 'trend.io', { query: { project: 'shop' } }, token),
      await stage.call(cluster, 'trend.io', {}, token),
      await stage.call(cluster, 'trend.io', { query: { disk: 1 } }, token),
      await stage.call(cluster, 'trend.minute', { query: { disk: 1 } }, token),
    ].map(one => one.outcome === 'refused' && one.error.code)
    assert.equal(codes, ['denied', 'not_found', 'not_found', 'denied', 'denied', 'denied'])
  }))

test('a schedule names the volumes that it skips, warns until that is decided, and can cover all projects', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await stage.require(cluster, 'project.create', { body: params })
    for (const name of ['own', 'shop-db']) await stage.createVolume(cluster, name, { saved: 'yes' })
    const times = { every_ms: dayMs, keep: [{ period_ms: dayMs, count: 2 }] }
    const outcomeOf = async (choice: object) => {
      const body = { name: 'nightly', labels: ['saved'], target: 'vault', ...times, ...choice }
      const { skipped } = await stage.require(cluster, 'named_schedule.set', { body })
      await world.settle()
      return [skipped, (await site.codes()).includes('schedule_skips_volume')]
    }
    assert.equal(await outcomeOf({}), [['shop-db'], true])
    assert.equal(await outcomeOf({ all_projects: false }), [['shop-db'], false])
    assert.equal(await outcomeOf({ all_projects: true }), [[], false])
    const { stored } = (await site.list()).find(one => one.volume === 'shop-db')!
    const billed = async () =>
      (await stage.require(cluster, 'project.show', { params })).backup_bytes
    assert.equal(await billed(), { vault: stored })
    await stage.require(cluster, 'volume.delete', { params: { name: 'shop-db' } })
    await stage.require(cluster, 'backup.delete', { body: { target: 'vault', volume: 'shop-db' } })
    await world.settle()
    assert.equal(await billed(), {})
  }))

test.run()
