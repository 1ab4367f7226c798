// Tests the window of background scrubs, and the warnings about overdue scrubs and expiring tokens.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { minutesUntilOpen, parseDailyWindow } from '../../../src/common/daily-window.ts'
import { clusterLines } from '../../../src/daemon/api/cluster-metrics.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('ageing')
const dayMs = 86_400_000
const startMs = Date.now()
let fixture: ApiFixture

test.before.each(async () => {
  const state = { ...threePeers(), time_ms: startMs }
  fixture = await startApi(data =>
    Object.assign(data, { state, selfId: 1, time: { time_ms: startMs } }),
  )
})
test.after.each(() => fixture.close())

async function reasonAfter(days: number, code: string) {
  fixture.data.time = { time_ms: startMs + days * dayMs }
  return (await fixture.api.call('status.show')).reasons.find(one => one.code === code)
}

test('a window spans midnight, in its own time zone', () => {
  const window = parseDailyWindow('22-06:30 Europe/Berlin')
  const wait = (time: string) => minutesUntilOpen(window, Date.parse(time))
  const winter = ['20:59', '21:00', '05:29', '05:30'].map(time => wait(`2030-01-15T${time}Z`))
  assert.equal(winter, [1, 0, 0, 930])
  assert.is(wait('2030-07-15T20:00Z'), 0)
  for (const text of ['22', '3-3', '22-24', '22-6 Mars'])
    assert.throws(() => parseDailyWindow(text))
})

test('a finished scrub is recorded once, and is overdue after two intervals and a day', async () => {
  const { api, data, services } = fixture
  data.localDisk = { scrubbed_ago_ms: 0 }
  await services.scrubSchedule.pass(await fixture.cluster.state())
  assert.ok((await api.call('disk.show', { params: { id: 1 } })).scrubbed_at)
  assert.not(await reasonAfter(14.9, 'scrub_overdue'))
  assert.match((await reasonAfter(15.1, 'scrub_overdue'))!.message, /^disk 1 .* for 15d/)
  assert.match(await services.metrics(), /^shoal_disk_scrub_age_seconds\{disk="1"\} 13046\d\d/m)
  data.localDisk = { scrubbed_ago_ms: data.time.time_ms! - startMs }
  await services.scrubSchedule.pass(await fixture.cluster.state())
  assert.is(data.proposals.length, 1)
  await services.setSettings({ scrub_interval_ms: dayMs })
  assert.not(await reasonAfter(18, 'scrub_overdue'), 'a new interval counts from its change')
  assert.is((await reasonAfter(18.2, 'scrub_overdue'))!.severity, 'warn')
})

test('only a token that is in use warns before it expires, and renewing it ends that', async () => {
  const { tokens } = fixture.services
  await tokens.create('idle', 'viewer', 30 * dayMs)
  const { token } = await tokens.create('scraper', 'viewer', 30 * dayMs)
  assert.not(await reasonAfter(15, 'token_expiring'))
  await tokens.authenticate(token)
  await tokens.uses.flush()
  assert.not(await reasonAfter(15.9, 'token_expiring'))
  assert.match((await reasonAfter(16.1, 'token_expiring'))!.message, /^token scraper .* expires at/)
  assert.not(await reasonAfter(31, 'token_expiring'), 'it is no longer in use')
  assert.match(
    await fixture.services.metrics(),
    /^shoal_token_expiry_seconds\{token="idle"\} -86[34]\d\d/m,
  )
  await failure(tokens.authenticate(token), 'unauthorized')
  await tokens.uses.flush()
  assert.match((await reasonAfter(31, 'token_expiring'))!.message, /expired at/)
  await fixture.api.call('token.renew', {
    params: { name: 'scraper' },
    body: { ttl_ms: 30 * dayMs },
  })
  assert.not(await reasonAfter(31, 'token_expiring'))
  assert.is((await tokens.authenticate(token)).token, 'scraper')
})

test('no token can extend its own life, or that of its child beyond it', async () => {
  const { tokens } = fixture.services
  const admin = await tokens.authenticate((await tokens.create('admin', 'admin', dayMs)).token)
  await tokens.create('child', 'viewer', dayMs, undefined, admin)
  await failure(tokens.renew('admin', 9 * dayMs, admin), 'refused')
  assert.match((await failure(tokens.renew('child', 9 * dayMs), 'refused')).message, 'token admin')
  const { expires_at } = await tokens.renew('admin', 5 * dayMs)
  assert.is((await tokens.renew('child', 9 * dayMs)).expires_at, expires_at)
  assert.is(
    (await tokens.renew('admin', 1_000)).expires_at,
    expires_at,
    'a life is never shortened',
  )
})

test('the metrics have the progress of a rebuild', async () => {
  const status = await fixture.api.call('status.show')
  const task = { id: 'r', kind: 'rebuild', done: 1, total: 4, eta_seconds: 90 }
  const lines = clusterLines(threePeers(), { ...status, tasks: [task] } as typeof status, 0)
  assert.ok(lines.includes('shoal_task_progress_ratio{task="r",kind="rebuild"} 0.25'))
  assert.ok(lines.includes('shoal_task_remaining_seconds{task="r",kind="rebuild"} 90'))
})

test.run()
