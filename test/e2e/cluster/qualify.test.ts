// Runs the ladder of `shoal qualify` on three peers, and checks what it refuses and what it leaves behind.
import { readFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Report } from '../../../src/clients/qualify/report.ts'
import { claimScratch, keepClaim, refuseLiveRun } from '../../../src/clients/qualify/scratch.ts'
import { scratchLabel } from '../../../src/common/labels.ts'
import { before } from '../../helpers/before.ts'
import { SharedCluster } from '../../helpers/cluster/shared-cluster.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const test = suite('qualify')
const cluster = new SharedCluster()
before(test, () => cluster.acquire())
test.after(() => cluster.release())

const volumeNames = async () =>
  (await cluster.api().call('volume.list')).filter(one => one.state === 'ok').map(one => one.name)

test('the ladder measures every part, and leaves neither volumes nor names', async () => {
  const html = join(cluster.dir, 'report.html')
  const report = await cluster.json<Report>('p1', 'qualify', '--runtime', '20ms', '--html', html)
  const kinds = report.ladder.map(rung => rung.kind).filter(kind => kind !== 'device')
  assert.equal(kinds, [...Array(3).fill('drive'), ...Array(6).fill('link'), 'head', 'volume'])
  for (const { per_second, wrong } of report.ladder.flatMap(rung => Object.values(rung.results)))
    assert.ok(per_second > 0 && wrong === 0)
  assert.match(report.conclusion.message, /rites are limited by/)
  const page = readFileSync(html, 'utf8')
  assert.match(page, report.conclusion.message)
  for (const text of [page, JSON.stringify(report)]) {
    assert.not.match(text, /\bp[123]\b|127\.0\.0|\/tmp\/|\/dev\//)
    assert.not.match(text, `"${hostname()}"`)
  }
  assert.equal(await volumeNames(), [])
  assert.equal(
    (await cluster.api().call('policy.list')).map(one => one.name),
    ['default'],
  )
})

test('other volumes are neither overwritten, endangered nor cleaned up', async () => {
  const api = cluster.api()
  const small = { size: 2 ** 23, policy: null, block_size: 512 } as const
  const labels = { [scratchLabel]: 'drill' }
  await api.call('volume.create', { body: { name: 'db', ...small, labels } })
  await cluster.api('p3').call('export.create', { body: { volume: 'db', kind: 'nbd' } })
  const load = {
    disks: null,
    extents: 1,
    direction: 'write',
    block_size: 4096,
    depth: 1,
    ms: 1,
  } as const
  await failure(api.call('qualify.measure', { body: { volume: 'db', ...load } }), 'refused')
  await failure(api.call('qualify.start_drill', { body: { volumes: [], own: 'db' } }), 'refused')
  assert.match((await cluster.shoal('p1', 'qualify', '--drill', 'server')).stderr, 'endanger')
  assert.match(
    (await cluster.shoal('p1', 'qualify', '--drill', 'all')).stderr,
    'cut this command off',
  )

  await api.call('volume.create', { body: { name: 'shoal-qualify-drill-1', ...small, labels } })
  assert.match((await cluster.shoal('p1', 'qualify')).stderr, 'shoal qualify --clean')
  assert.equal(await cluster.json('p1', 'qualify', '--clean'), { schema_version: 1, removed: 1 })
  assert.equal(await volumeNames(), ['db'])
})

test('of two runs that start together, only one proceeds', async () => {
  const api = cluster.api()
  const session = { api, policy: await api.call('policy.show', { params: { name: 'default' } }) }
  const claim = () =>
    claimScratch(session).then(
      () => 'first',
      error => error.code,
    )
  assert.equal((await Promise.all([claim(), claim()])).sort(), ['busy', 'first'])
})

test('the volumes of a run are cleaned up only once it has died', async () => {
  const session = { api: cluster.api() }
  const run = new AbortController()
  const heartbeats = keepClaim(session, run.signal, 100)
  const { stderr } = await cluster.shoal('p2', 'qualify', '--clean').finally(() => run.abort())
  await heartbeats
  assert.match(stderr, 'a run that is under way')
  await refuseLiveRun(session, 10)
})

test.run()
