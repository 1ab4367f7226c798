// Tests how the console's files are served, and those of its modules that need no browser.
// test/e2e/console/console.long.test.ts runs it in Chromium.
import { once } from 'node:events'
import { globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { connect } from 'node:tls'
import fastify from 'fastify'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { serveConsole } from '../../../src/api/console-files.ts'
import {
  checked,
  type Field,
  Form,
  fieldOf,
  unchangedNotice,
} from '../../../src/clients/web/data/action.ts'
import { editAction, switchField } from '../../../src/clients/web/data/edit.ts'
import { failureDomains } from '../../../src/clients/web/data/failure-domains.ts'
import { adviceInTermsOf, inTermsOfForm } from '../../../src/clients/web/data/form-errors.ts'
import { historyMs, IoHistory } from '../../../src/clients/web/data/io-history.ts'
import { spikesOf } from '../../../src/clients/web/data/spikes.ts'
import { sentence, splitCommands, withoutRoutes } from '../../../src/clients/web/data/text.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { worstFirst } from '../../../src/common/incidents.ts'
import { formatRetention, parseRetention } from '../../../src/common/retention.ts'
import { packageRoot } from '../../../src/common/version.ts'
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

test('a spike is a peak that stands out from its line, and one time has only its highest', () => {
  const reads = [300, 300, 2_000, null, 300, 900]
  const writes = [2_000, 3_000, 90_000, 40_000, 2_000, 7_000]
  assert.equal(spikesOf([reads, writes, []]), [{ line: 1, index: 2, value: 90_000 }])
})

test('the history is bounded and ordered, and shows missing samples as gaps', () => {
  const history = new IoHistory(2_000)
  const known = () => history.samples.map(({ timeMs, stats }) => (stats ? timeMs : null))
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

test('an edit sends only its changes, and nothing if it has none', async () => {
  const sent: object[] = []
  const action = editAction<{ size?: number; shared?: boolean }>({
    ...{ id: 'volume.configure', label: '', title: '', role: 'admin' },
    fields: {
      size: { label: 'Size', flag: 'size', initial: '1', parse: Number },
      shared: switchField('Shared', 'shared', true),
    },
    command: flags => `set${flags}`,
    save: async (_, changes) => `saved ${sent.push(changes)}`,
  })
  const submit = async (size: string, shared: string) => {
    const form = new Form({ size, shared })
    return [action.command(form), await action.run(null as never, form, null as never)]
  }
  assert.equal(await submit(' 1', checked), ['set', unchangedNotice])
  assert.equal(await submit('2', checked), ['set --size 2', 'saved 1'])
  assert.equal(await submit('1', ''), ['set --no-shared', 'saved 2'])
  assert.equal(sent, [{ size: 2 }, { shared: false }])
})

const dialog = {
  fields: [
    { name: 'force', label: 'Force', type: 'checkbox' },
    { name: 'copies', label: 'Redundancy' },
    { name: 'format', label: 'Format', options: ['raw'] },
  ] satisfies Field[],
  command: (form: Form) => `shoal x${form.flags({ replicas: 'copies' })}`,
}

test('advice names the fields of the dialog, and omits the steps that need another flag', () => {
  const more = 'the command line has further options for this'
  const cases = {
    'disconnect the clients, or use --force': 'disconnect the clients, or select "Force"',
    'if it is a raw disk, add --format raw': 'if it is a raw disk, set "Format" to raw',
    'lower --replicas, or add --allow-short': `lower "Redundancy"; ${more}`,
    'to change it, repeat the command with --replace': more,
    'add --thin; or free space; then retry': `free space; then retry; ${more}`,
    'add --thin; then retry': more,
    'if it is packed, add --thin, or wait': more,
    'save the output of "shoal token create a --force"': null,
    'add them with shoal disk add PATH --existing, and then remove it': null,
    'first: shoal peer maintenance p1 on --force --for 1h': null,
    'first: shoal schedule add a --at "sun 02:30" --keep 7d,4w --force': null,
  }
  for (const [advice, shown] of Object.entries(cases))
    assert.is(adviceInTermsOf(advice, dialog), shown ?? advice)
})

test("no text of the daemon shows a flag in a dialog, or loses one of its commands' flags", () => {
  const sources = globSync(`${packageRoot}/src/{api,common,disk,images,services,state}/**/*.ts`)
  const texts = sources
    .flatMap(path => [
      ...readFileSync(path, 'utf8').matchAll(/\b(?:next|why)(?::| =) (['`])(.*)\1,?$/gm),
    ])
    .map(match => match[2]!.replace(/\$\{[^}]*\}/g, 'X'))
    .filter(text => /(^| )--[a-z]/.test(text))
  assert.ok(texts.length > 200, `only ${texts.length} texts`)
  const parts = (text: string, kind: number) =>
    splitCommands(text).filter((_, at) => at % 2 === kind)
  for (const text of texts) {
    const thrown = new ShoalError('refused', text, { why: text, next: text })
    const { message, why, next } = inTermsOfForm(thrown, dialog) as ShoalError
    for (const shown of [message, why!, next!]) {
      assert.not.match(parts(shown, 0).join(), /(?<![\w-])--[a-z]/, `${text} -> ${shown}`)
      for (const command of parts(shown, 1)) assert.ok(text.includes(command), command)
    }
  }
})

test('an error has neither the name of a route, nor the source path of OpenSSL', async () => {
  const denial = 'POST /v1/volumes/:name/scrub is not allowed with this token'
  assert.is(withoutRoutes(denial), 'this request is not allowed with this token')
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const [failure] = await once(
    connect((server.address() as AddressInfo).port, '127.0.0.1'),
    'error',
  )
  server.close()
  assert.match(failure.message, 'openssl')
  const error = new ShoalError('unreachable', `no: ${failure.message}`, { why: failure.message })
  assert.equal(
    [error.message, error.why],
    ['no: that port does not speak TLS', 'that port does not speak TLS'],
  )
})

test('a form shows a retention as it is typed', () => {
  const hourMs = 3_600_000
  for (const [text, hours] of [
    ['24h,7d,4w,12mo', 1],
    ['28d', 24],
    ['48h,30d', 6],
  ] as const)
    assert.is(formatRetention(parseRetention(text, hours * hourMs)), text)
})

test('each action has an ID of its own', () => {
  const sources = globSync(`${packageRoot}/src/clients/web/**/*.ts*`).map(one =>
    readFileSync(one, 'utf8'),
  )
  const lines = sources.join('\n').match(/(?<=^ +id: ).*/gm)!
  const ids = lines.flatMap(line => line.match(/'\w+\.\w+'/g) ?? [])
  assert.ok(ids.length > 90)
  assert.equal(ids, [...new Set(ids)])
})

test('errors come first, and then the warnings about data at risk', () => {
  const severities = { note: 'ok', clock_skew: 'warn', degraded: 'warn', blocked: 'error' }
  const reasons = Object.entries(severities).map(([code, severity]) => ({ code, severity }))
  const codes = worstFirst(reasons).map(one => one.code)
  assert.equal(codes, ['blocked', 'degraded', 'clock_skew', 'note'])
})

test.run()
