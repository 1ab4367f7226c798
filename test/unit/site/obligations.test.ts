// Tests what volumes stay owed when labels, names and schedules change, through the API and the real state
// machine. test/e2e/sites/hostile-bucket.long.test.ts checks the backups and their locks.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Body } from '../../../src/api/contract.ts'
import { parseRetention } from '../../../src/common/retention.ts'
import { withDocument } from '../../../src/data/documents.ts'
import { retentionOf } from '../../../src/services/protection/backups/history/expiry.ts'
import { scheduleFindings } from '../../../src/services/protection/schedules/health.ts'
import { lockOf, planSchedules } from '../../../src/services/protection/schedules/plan.ts'
import { planHousekeeping } from '../../../src/services/volume/snapshots/housekeeping.ts'
import { lockInForceMs, obligations } from '../../../src/state/schedules/obligations.ts'
import { continueRetention } from '../../../src/state/schedules/promoted-points.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('obligations')
const [hourMs, dayMs] = [3_600_000, 86_400_000]
const startMs = Date.parse('2090-01-01T00:00:00Z')
let fixture: ApiFixture
const state = () => fixture.data.state!

before(test, async () => {
  fixture = await startApi(data => Object.assign(data, { state: threePeers(), selfId: 1 }))
})
test.after(() => fixture.close())
test.before.each(async () => {
  const place = {
    type: 's3',
    bucket: 'b',
    prefix: '',
    endpoint: null,
    region: 'r',
    ca: null,
  } as const
  await fixture.mutate(now => {
    const { sites } = threePeers()
    Object.assign(now, { time_ms: startMs, volumes: [], documents: [], sites })
    now.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '' })
  })
  await create('db')
  await label('db', 'gold')
})

const create = (name: string) =>
  fixture.api.call('volume.create', {
    body: { name, size: 2 ** 20, policy: null, block_size: 512 },
  })
const label = (name: string, tier: string | null) =>
  fixture.api.call('volume.label', { params: { name }, body: { labels: { tier } } })
const rename = (name: string, to: string) =>
  fixture.api.call('volume.rename', { params: { name }, body: { name: to } })
const release = async (...volumes: string[]) =>
  (await fixture.api.call('named_schedule.release', { body: { volumes, dry_run: false } })).released
const setLock = (lock_ms: number | null) =>
  fixture.mutate(now => Object.assign(now.sites.targets[0]!, { lock_ms }))

async function schedule(keep: string, more: object = {}, every_ms = dayMs) {
  const body = { name: 's', labels: ['tier'], target: 't', every_ms, ...more }
  await fixture.api.call('named_schedule.set', {
    body: { ...body, keep: parseRetention(keep, every_ms) } as never,
  })
  await record()
}

async function record(): Promise<void> {
  while (await fixture.services.sites.obligations.record(await fixture.cluster.state()));
}

async function pass(days: number): Promise<void> {
  await fixture.mutate(now => Object.assign(now, { time_ms: now.time_ms + days * dayMs }))
  await record()
}

/** The findings about lost and shortened terms. No job runs here, so the backups are late. */
const codes = () =>
  scheduleFindings(state(), state().time_ms)
    .map(one => one.code)
    .filter(code => code.startsWith('protection_'))

/** Returns for how many days the backups of the first volume are kept. */
function keptDays(): number {
  const job = { volume: state().volumes[0]!.id, target: 't', schedule: null }
  return Math.max(...retentionOf(state(), job as never).map(one => one.keep_ms / dayMs))
}

const losses = {
  'a removed label': () => label('db', null),
  'a removed schedule': () => fixture.api.call('named_schedule.remove', { params: { name: 's' } }),
  'a new project': () => fixture.api.call('project.create', { body: { name: 'p', prefix: 'd' } }),
  'another selector': () => schedule('30d', { labels: ['other'] }),
  'a longer interval': () => schedule('30d', {}, 2 * dayMs),
  'snapshots in place of backups': () => schedule('30d', { target: null }),
}
for (const [name, lose] of Object.entries(losses)) {
  test(`${name} is a warning at once, and until an admin confirms it`, async () => {
    await schedule('30d')
    assert.equal(codes(), [])
    await lose()
    assert.equal(codes(), ['protection_lost'])
    await pass(400)
    assert.equal(codes(), ['protection_lost'])
    assert.is((await fixture.api.call('named_schedule.coverage'))[0]!.state, 'lost')
    assert.equal(await release('db'), [
      { volume: 'db', copies: 'backups to t every 1d', until: null },
    ])
    await record()
    assert.equal([codes(), await release()], [[], []])
  })
}

test('a schedule is owed as soon as its request has returned', async () => {
  const body = { name: 's', labels: ['tier'], target: 't', every_ms: dayMs }
  await fixture.api.call('named_schedule.set', {
    body: { ...body, keep: parseRetention('7d', dayMs) } as never,
  })
  await losses['a removed schedule']()
  assert.equal(codes(), ['protection_lost'])
})

test('a label that returns, or another schedule that does as much, ends the warning', async () => {
  await schedule('30d')
  await label('db', null)
  await record()
  await label('db', 'gold')
  assert.equal(codes(), [])
  await schedule('30d', { name: 'all', labels: [] }, hourMs)
  await label('db', null)
  assert.equal(codes(), [])
})

test('a volume that takes the name of a protected one is owed the same, once', async () => {
  await schedule('30d')
  await create('db-restored')
  await rename('db', 'db-bad')
  await rename('db-restored', 'db')
  assert.match(scheduleFindings(state(), startMs)[0]!.message, 'of db is lost')
  await release('db')
  await record()
  assert.equal(codes(), [])
})

test('a shorter retention applies after a week, which a correction of the time starts again', async () => {
  await schedule('30d')
  await schedule('2d')
  await pass(6)
  assert.equal([codes(), keptDays()], [['protection_shortened'], 30])
  await fixture.mutate(now => now.clock.steps++)
  await pass(100)
  await pass(6)
  assert.is(keptDays(), 30)
  await pass(1)
  assert.equal([codes(), keptDays()], [[], 2])
})

test('an admin can skip the delay only for copies without a lock', async () => {
  await schedule('30d')
  await schedule('20d')
  await release('db')
  assert.equal([codes(), keptDays()], [[], 20])
  await setLock(14 * dayMs)
  await record()
  await schedule('2d')
  await setLock(null)
  await record()
  await release('db')
  await pass(6)
  const lockDays = () => (lockInForceMs(state(), state().sites.targets[0]!) ?? 0) / dayMs
  assert.equal([codes(), keptDays(), lockDays()], [['protection_shortened'], 20, 14])
  await pass(1)
  assert.equal([codes(), keptDays(), lockDays()], [[], 2, 0])
})

test('a locked target that moves to a bucket of the same name on another server is a warning', async () => {
  await setLock(14 * dayMs)
  await schedule('30d')
  const moveTo = (endpoint: string | null) =>
    fixture.mutate(now => Object.assign(now.sites.targets[0]!.place, { endpoint }))
  await moveTo('https://other.example.com')
  assert.equal(codes(), ['protection_shortened'])
  await moveTo(null)
  assert.equal(codes(), [])
})

test('only the locked backups of a deleted volume stay owed, for the length of their retention', async () => {
  for (const [lockMs, counts] of [
    [null, [0, 0, 0]],
    [2 * dayMs, [1, 1, 0]],
  ] as const) {
    await setLock(lockMs)
    await fixture.mutate(now => {
      now.volumes = [{ ...makeVolume(900, 'gone'), labels: { tier: '' } }]
    })
    await schedule('30d')
    await fixture.mutate(now => Object.assign(now, { volumes: [] }))
    const seen = []
    for (const days of [0, 29, 1]) {
      await pass(days)
      seen.push(obligations.all(state()).size)
    }
    assert.equal([seen, codes()], [counts, []])
  }
})

test("the removal of a volume's own schedule is a confirmation, unless a file causes it", async () => {
  const params = { name: 'db' }
  const body = { every_ms: hourMs, keep: parseRetention('9h', hourMs) }
  for (const [keep_owed, expected] of [
    [false, []],
    [true, ['protection_lost']],
  ] as const) {
    await fixture.api.call('schedule.add', { params, body })
    await record()
    await fixture.api.call('schedule.remove', { params, query: { keep_owed } })
    assert.equal(codes(), expected)
  }
})

test('snapshots keep their earlier retention and lock during the delay', async () => {
  const add = async (keep: string, lock_ms: number | null) => {
    const body = { every_ms: hourMs, keep: parseRetention(keep, hourMs), lock_ms, replace: true }
    await fixture.api.call('schedule.add', { params: { name: 'db' }, body })
    await record()
  }
  await add('9h', hourMs)
  await add('1h', null)
  const planned = () => {
    const copy = structuredClone(state())
    copy.volumes[0]!.tree.snapshots = [3, 2, 1].map(hours => ({
      ...{
        id: 4 - hours,
        group: 4 - hours,
        identity: `${hours}`,
        name: `auto-1h-${hours}`,
        layer: 1,
      },
      ...{ state: 'sealed', size_bytes: 1, labels: {}, created_ms: startMs - hours * hourMs },
      ...{ expires_ms: null, locked_until_ms: null, schedule_ms: hourMs },
    }))
    const { captures, deletions } = planSchedules(copy, copy.time_ms)
    return [lockOf(copy, captures[0]!), deletions.flat().map(([, id]) => id)]
  }
  assert.equal(planned(), [hourMs, []])
  await pass(7)
  assert.equal(planned(), [null, [1, 2]])
})

test('a first backup that never comes is late', async () => {
  await schedule('30d')
  const all = () => scheduleFindings(state(), state().time_ms).map(one => one.code)
  await pass(2)
  assert.equal(all(), [])
  await pass(1)
  assert.equal(all(), ['backup_late'])
})

test('one list has named and own schedules, and a listed volume is followed through a rename', async () => {
  await create('other')
  await schedule('7d', { labels: [], only: ['db'] })
  const own = { volume: 'other', target: 't', every_ms: dayMs, keep_ms: dayMs }
  await fixture.api.call('backup.schedule', { body: { ...own, full_every_ms: null, limit: null } })
  await rename('db', 'renamed')
  const all = await fixture.api.call('named_schedule.list', { query: { all: true } })
  assert.equal(
    all.map(one => [one.name, one.volumes]),
    [
      ['s', ['renamed']],
      ['t/other', ['other']],
    ],
  )
})

async function createMirror(role: 'primary' | 'secondary', keep = '7d'): Promise<void> {
  const copy = { name: 'copy', size_bytes: 2 ** 20, block_size: 512, policy: 1 }
  const tiers = parseRetention(keep, dayMs).map((one): [number, number] => [
    one.period_ms,
    one.count,
  ])
  const [key, partner] = ['1'.repeat(32), '2'.repeat(32)]
  fixture.data.apply({
    ...{ type: 'create_mirror', name: 'm', key, partner, partner_name: 'far' },
    volumes:
      role === 'primary' ? { role, volumes: [state().volumes[0]!.id] } : { role, volumes: [copy] },
    settings: { every_ms: dayMs, limit: null, keep: tiers, is_paused: false },
  })
  await pass(0)
}

const params = { name: 'm' }
const mirrorLosses = {
  'a file without it': () =>
    fixture.api.call('mirror.delete', { params, query: { keep_owed: true } }),
  'a longer interval': () =>
    fixture.api.call('mirror.set', { params, body: { every_ms: 2 * dayMs } }),
  'a swap of names': () => rename('db', 'db-bad').then(() => create('db')),
}
for (const [name, lose] of Object.entries(mirrorLosses)) {
  test(`a mirror stays owed after ${name}`, async () => {
    await createMirror('primary')
    assert.equal(codes(), [])
    await lose()
    await pass(400)
    assert.equal(codes(), ['protection_lost'])
    assert.is((await release('db'))[0]!.copies, 'recovery points to cluster far every 1d')
    assert.equal(codes(), [])
  })
}

test('a longer interval that its request accepts is no loss, and accepts no other', async () => {
  await createMirror('primary')
  const body = { every_ms: 2 * dayMs, release: true }
  await fixture.api.call('mirror.set', { params, body })
  assert.equal(codes(), [])
  await schedule('30d')
  await fixture.api.call('named_schedule.change', { params: { name: 's' }, body })
  assert.equal([codes(), keptDays()], [[], 30])
  await label('db', null)
  await fixture.api.call('mirror.set', { params, body: { ...body, every_ms: 3 * dayMs } })
  assert.equal(
    (await release('db')).map(one => one.copies),
    ['backups to t every 2d'],
  )
})

test('a change of a schedule keeps the settings that it does not name', async () => {
  const change = (name: string, body: Body<'named_schedule.change'>) =>
    fixture.api.call('named_schedule.change', { params: { name }, body })
  await schedule('7d,4w', { at: '02:30', limit: 2 ** 20 })
  const own = { volume: 'db', target: 't', every_ms: dayMs, full_every_ms: null, keep_min: 5 }
  const keep = parseRetention('7d,4w', dayMs)
  await fixture.api.call('backup.schedule', { body: { ...own, keep, limit: 2 ** 20 } })
  for (const name of ['s', 't/db']) {
    const before = await change(name, {})
    assert.is(before.changed, false)
    await change(name, { every_ms: hourMs, dry_run: true })
    await change(name, { keep: parseRetention('14d,8w', dayMs) })
    const after = await change(name, { every_ms: 12 * hourMs })
    const changed = { every_ms: 12 * hourMs, keep: parseRetention('14d,8w', 12 * hourMs) }
    assert.is(after.changed, true)
    assert.equal(after, { ...before, ...changed, next_at: after.next_at })
  }
  assert.match((await failure(change('t/db', { at: '03:00' }), 'usage')).message, 'only a named')
  await failure(change('s', { every_ms: 7 * dayMs }), 'usage')
  await failure(change('other/db', {}), 'not_found')
})

test("a mirror without a first point is late, and an admin's deletion is a confirmation", async () => {
  await createMirror('primary')
  await pass(3)
  assert.is(scheduleFindings(state(), state().time_ms)[0]!.code, 'mirror_late')
  await fixture.api.call('mirror.delete', { params })
  assert.equal(scheduleFindings(state(), state().time_ms), [])
})

test('a secondary keeps the points of the calendar, and a shorter retention waits', async () => {
  await createMirror('secondary', '2d,2w,2mo')
  const points = Array.from({ length: 200 }, (_, id) => ({
    ...{ id, name: `mirror-${id}`, identity: `${id}`.padStart(32, '0'), state: 'sealed' },
    ...{ created_ms: startMs - ((200 - id) * dayMs) / 2, expires_ms: 1, locked_until_ms: null },
  }))
  const kept = () => {
    const now = structuredClone(state())
    now.volumes[1]!.tree.snapshots = points as never
    const { snapshots } = planHousekeeping(now, now.time_ms).expire[0]!
    const left = points.filter(one => !snapshots.includes(one.id))
    return left.map(one => new Date(one.created_ms).toISOString().slice(5, 10))
  }
  // The 19th and the 26th of December 2089 are Mondays.
  const calendar = ['11-01', '12-01', '12-19', '12-26', '12-30', '12-31']
  assert.equal(kept(), calendar)
  await fixture.api.call('mirror.set', { params, body: { keep: parseRetention('1d', dayMs) } })
  await record()
  await pass(6)
  assert.equal([codes(), kept()], [['protection_shortened'], calendar])
  await pass(1)
  assert.equal([codes(), kept()], [[], ['12-31']])
})

test('a former secondary keeps its points as if the newest had just arrived', async () => {
  await createMirror('secondary', '3d')
  // The primary has been lost for a month, so all points are past their expiry.
  const points = [34, 33, 32, 31, 30].map((daysAgo, id) => ({
    ...{ id, name: `mirror-${id}`, identity: `${id}`.padStart(32, '0'), state: 'sealed' },
    ...{ created_ms: startMs - daysAgo * dayMs, expires_ms: 1, locked_until_ms: null },
  }))
  const secondary = structuredClone(state())
  secondary.volumes[1]!.tree.snapshots = points as never
  const [write] = continueRetention(secondary, secondary.sites.mirrors[0]!, startMs)
  const promoted = withDocument(secondary, write!)
  promoted.sites.mirrors[0]!.state.role = 'primary'
  const expiredAfter = (days: number) =>
    planHousekeeping(promoted, startMs + days * dayMs).expire[0]!.snapshots
  assert.equal([0, 2.5, 4].map(expiredAfter), [
    [0, 1],
    [0, 1, 2],
    [0, 1, 2, 3, 4],
  ])
})

test.run()
