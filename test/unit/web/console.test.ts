// Tests how the console's files are served, and those of its modules that need no browser.
// test/e2e/console/console.long.test.ts runs it in Chromium.
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import fastify from 'fastify'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { serveConsole } from '../../../src/api/console-files.ts'
import { fieldOf } from '../../../src/clients/web/data/action.ts'
import { failureDomains } from '../../../src/clients/web/data/failure-domains.ts'
import { historyMs, IoHistory } from '../../../src/clients/web/data/io-history.ts'
import { sentence, splitCommands } from '../../../src/clients/web/data/text.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { worstFirst } from '../../../src/common/incidents.ts'
import { statsView } from '../../../src/services/cluster/stats/stats-view.ts'

const test = suite('console')

test('the files are served under a strict policy, and no others', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-console-'))
  const app = fastify()
  serveConsole(app, dir)
  assert.match((await app.inject('/')).body, 'not installed')
  mkdirSync(join(dir, 'assets'))
  for (const path of ['index.html', 'assets/main-1.js', 'other.js'])
    writeFileSync(join(dir, path), path)
  const page = await app.inject('/')
  assert.equal([page.body, page.headers['cache-control']], ['index.html', 'no-cache'])
  assert.match(String(page.headers['content-security-policy']), /^default-src 'none'; /)
  assert.not.match(String(page.headers['content-security-policy']), /unsafe|\*|data:/)
  const script = await app.inject('/assets/main-1.js')
  assert.match(String(script.headers['content-type']), 'text/javascript')
  for (const path of ['/other.js', '/assets/..%2Fother.js', '/assets/none.js'])
    assert.is((await app.inject(path)).statusCode, 404, path)
  await app.close()
  rmSync(dir, { recursive: true })
})

test('peers are grouped by zone and rack, in natural order', () => {
  const peer = (name: string, zone: string, rack: string) => ({ name, zone, rack })
  const zones = failureDomains([
    peer('p10', 'b', 'r1'),
    peer('p2', 'b', 'r1'),
    peer('p3', 'a', 'r1'),
    peer('p4', '', ''),
  ])
  assert.equal(
    zones.flatMap(zone =>
      zone.members.map(rack => `${zone.name}/${rack.name}/${rack.members.map(one => one.name)}`),
    ),
    ['//p4', 'a/r1/p3', 'b/r1/p2,p10'],
  )
})

test('the history is bounded and ordered, and shows missing samples as gaps', () => {
  const history = new IoHistory(2_000)
  const known = () => history.series().map(({ timeMs, io }) => (io ? timeMs : null))
  const idle = statsView([])
  for (const timeMs of [1_000, 3_000, 60_000]) history.add(timeMs, idle)
  history.add(62_000, null)
  assert.equal(known(), [1_000, 3_000, null, 60_000, null])
  assert.is(history.latest, null)
  history.add(4_000, idle)
  assert.equal(known(), [1_000, 3_000, 4_000])
  history.add(4_000 + historyMs, idle)
  assert.equal(known(), [4_000 + historyMs])
})

test('commands in a message are found, and names keep their case', () => {
  const commands = (text: string) => splitCommands(text).filter((_, index) => index % 2 === 1)
  assert.equal(commands('start shoal on p3; if it is lost: shoal peer remove p3'), [
    'shoal peer remove p3',
  ])
  assert.equal(
    commands('on p1: shoal disk show 1 gives the cause; if lost: shoal disk remove 1 --force'),
    ['shoal disk show 1', 'shoal disk remove 1 --force'],
  )
  for (const text of [
    'db has no snapshots',
    'staging no longer has the ID 2',
    'backup is attached on p1',
  ])
    assert.is(sentence(text), text)
  assert.equal(['peer p3 is down', 'p3 is down', 'shoal df shows it'].map(sentence), [
    'Peer p3 is down',
    'p3 is down',
    'shoal df shows it',
  ])
})

test('an error is shown beside the field that its data names, whatever its wording', () => {
  const fields = ['name', 'volumes'].map(name => ({ name, label: name }))
  const at = (message: string, data: Record<string, unknown> | null) =>
    fieldOf(new ShoalError('not_found', message, { data }), fields)
  assert.is(at('it is gone', { concerns: 'volume' }), 'volumes')
  assert.is(at('no policy has this name', { concerns: 'policy' }), undefined)
})

test('errors come first, and then the warnings about data at risk', () => {
  const severities = { note: 'ok', clock_skew: 'warn', degraded: 'warn', blocked: 'error' }
  const reasons = Object.entries(severities).map(([code, severity]) => ({ code, severity }))
  const codes = worstFirst(reasons).map(one => one.code)
  assert.equal(codes, ['blocked', 'degraded', 'clock_skew', 'note'])
})

test.run()
