// Tests that backups share their limits and take turns, with fixed requests in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { idleJob, queueOfJob } from '../../../src/state/backup-queue.ts'
import { type Site, simulate } from '../../sim/site.ts'
import { send } from '../../sim/world/api.ts'

const test = suite('backups that share a line')
const [minuteMs, dayMs, MiB] = [60_000, 86_400_000, 2 ** 20]

/** Creates `count` volumes with the label `large`. Each of their blocks adds 50 kB to a backup. */
async function createLarge({ stage, cluster, world }: Site, count: number): Promise<string[]> {
  world.storedBlockBytes = 50_000
  const names = Array.from({ length: count }, (_, at) => `large-${at}`)
  for (const name of names) await stage.createVolume(cluster, name, { large: 'yes' })
  return names
}

function scheduleLarge({ stage, cluster }: Site, limit: number, every_ms: number) {
  const keep = [{ period_ms: every_ms, count: 2 }]
  const body = { name: 'large', labels: ['large'], target: 'vault', every_ms, keep, limit }
  return stage.require(cluster, 'named_schedule.set', { body })
}

const starts = {
  'a schedule': (site: Site, _: string[], limit: number) => scheduleLarge(site, limit, dayMs),
  'a request': ({ stage, cluster }: Site, volumes: string[], limit: number) =>
    stage.require(cluster, 'backup.create_group', { body: { volumes, target: 'vault', limit } }),
}
for (const [what, start] of Object.entries(starts)) {
  test(`the limit of ${what} applies to all of its volumes together`, () =>
    simulate(async site => {
      const { world, bucket } = site
      await site.setUp(null)
      const names = await createLarge(site, 9)
      const parts: { bytes: number; atMs: number }[] = []
      bucket.observers.push(({ key, body }) => {
        if (body && key.startsWith('data/')) parts.push({ bytes: body.length, atMs: world.nowMs })
      })
      const limit = MiB / 16
      await start(site, names, limit)
      await world.outside.sleep(2 * minuteMs)
      assert.is((await site.list()).length, names.length)
      const sent = parts.filter(one => one.bytes > 1_000)
      const bytes = sent.slice(0, -1).reduce((sum, one) => sum + one.bytes, 0)
      const share = bytes / ((sent.at(-1)!.atMs - sent[0]!.atMs) / 1_000) / limit
      assert.ok(share > 0.8 && share < 1.02, `${share} times the limit`)
    }))
}

test('the limit of a verification applies to its test restores, and to no other restore', () =>
  simulate(async site => {
    const { stage, cluster, world, bucket } = site
    await site.setUp(null)
    await createLarge(site, 3)
    await scheduleLarge(site, 100 * MiB, dayMs)
    await world.settle()
    const parts = [...bucket.objects.values()].flat().filter(one => one.key.startsWith('data/'))
    const limit = 10_000
    const readMs = (parts.reduce((sum, one) => sum + one.body!.length, 0) / limit) * 1_000
    const body = { every_ms: dayMs, limit, restores: true }
    await stage.require(cluster, 'backup_target.verify', { params: { name: 'vault' }, body })
    await stage.require(cluster, 'backup.restore', {
      body: { volume: 'large-0', target: 'vault', name: 'copy' },
    })
    await world.outside.sleep(readMs / 6)
    assert.equal(cluster.state.sites.restores, [])

    await world.outside.sleep(3 * readMs)
    const { created_ms, finished_ms } = cluster.state.sites.verifications[0]!
    // The pass downloads each part twice.
    const share = (2 * readMs) / (finished_ms! - created_ms)
    assert.ok(share > 0.8 && share < 1.02, `${share} times the limit`)
  }))

test('slow backups let a frequent one pass, and those that wait are shown', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await createLarge(site, 12)
    await scheduleLarge(site, 4_096, dayMs)
    await world.outside.sleep(10_000)
    const { backups } = await stage.require(cluster, 'backup.status', {})
    const count = (state: string) => backups.filter(one => one.state === state).length
    assert.equal([count('running'), count('waiting')], [4, 8])
    // Its limit puts it on the peer of the others.
    const times = { every_ms: 20_000, keep_ms: dayMs, limit: 100 * MiB }
    await stage.require(cluster, 'backup.schedule', {
      body: { volume: 'db', target: 'vault', ...times },
    })
    await world.outside.sleep(2 * minuteMs)
    const all = await site.list()
    assert.ok(all.filter(one => one.volume === 'db').length >= 6)
    const later = await stage.require(cluster, 'backup.status', {})
    assert.ok(
      later.backups.some(one => one.state === 'waiting'),
      'the queue is still full',
    )
  }))

test('a backup by hand gives its turn to the scheduled backup of its volume that goes before it', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    const names = await createLarge(site, 12)
    await scheduleLarge(site, 65_536, dayMs)
    await world.outside.sleep(5_000)
    const { backups } = await stage.require(cluster, 'backup.status', {})
    const { volume } = backups.findLast(one => one.state === 'waiting')!
    await stage.require(cluster, 'backup.create', { body: { volume, target: 'vault' } })
    const finished = () =>
      [...site.bucket.objects.keys()].flatMap(key => /^manifests\/(.+?)\//.exec(key)?.[1] ?? [])
    while (finished().filter(name => name === volume).length < 2) await world.outside.sleep(1_000)
    const earlier = finished().slice(0, finished().lastIndexOf(volume))
    const others = earlier.filter(name => name !== volume)
    assert.ok(others.length < names.length / 3, `${others.length} others have finished first`)
  }))

test('backups, restores and verifications are tasks, and a backup is cancelled as one', () =>
  simulate(async site => {
    const { stage, cluster, world, bucket } = site
    await site.setUp(null)
    await site.schedule(7)
    await stage.createVolume(cluster, 'log')
    bucket.fault = 'slow'
    const job = { volume: 'db', target: 'vault' }
    await stage.require(cluster, 'backup.restore', { body: { ...job, name: 'copy' } })
    bucket.fault = 'down'
    await stage.require(cluster, 'backup.create', { body: { ...job, volume: 'log' } })
    const periodic = { params: { name: 'vault' }, body: { every_ms: dayMs } }
    await stage.require(cluster, 'backup_target.verify', periodic)
    await world.outside.sleep(minuteMs)
    const tasks = async () => (await stage.require(cluster, 'task.list', {})).map(one => one.id)
    assert.equal(await tasks(), ['backup-log@vault', 'restore-copy', 'verify-vault'])
    for (const id of await tasks()) await stage.call(cluster, 'task.cancel', { params: { id } })
    assert.equal(await tasks(), ['verify-vault'])
  }))

test('the status shows a running task, with its rate and the remaining time', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await createLarge(site, 4)
    await scheduleLarge(site, 100 * MiB, dayMs)
    await world.outside.sleep(10_000)
    const limit = 20_000
    const periodic = { params: { name: 'vault' }, body: { every_ms: dayMs, limit } }
    await stage.require(cluster, 'backup_target.verify', periodic)
    const seen: Reply<'status.show'>['tasks'] = []
    // Each peer measures the rate between its own answers, so all requests go to one.
    const request = { name: 'status.show', input: {}, token: null, limitMs: minuteMs } as const
    for (let round = 0; round < 10; round++) {
      await world.outside.sleep(3_000)
      seen.push(...(await send(world.outside, cluster.peers[0], request)).tasks)
    }
    const measured = seen.findLast(one => one.id === 'verify-vault' && one.rate !== null)
    assert.ok(measured, JSON.stringify(seen))
    const { rate, eta_seconds, done, total } = measured
    assert.ok(rate! > limit / 2 && rate! < 2 * limit, `${rate} bytes per second`)
    assert.ok(Math.abs(eta_seconds! - (total - done) / rate!) <= 1)
  }))

test('a volume whose backup is running is not deleted, and the error says how to end that', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await createLarge(site, 1)
    await scheduleLarge(site, 4_096, dayMs)
    await world.outside.sleep(10_000)
    const answer = await stage.call(cluster, 'volume.delete', { params: { name: 'large-0' } })
    assert.match(`${answer.outcome !== 'done' && answer.error.next}`, 'shoal backup cancel large-0')
  }))

test('a job whose volume has been purged has no queue', () =>
  simulate(async site => {
    await site.setUp(null)
    assert.equal(queueOfJob(site.cluster.state, idleJob(999, 'vault')), [])
  }))

test.run()
