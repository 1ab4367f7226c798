// Sends input that is slow, garbled or malformed to the API.
import { once } from 'node:events'
import { createServer, request, type Server } from 'node:http'
import { text } from 'node:stream/consumers'
import fastify from 'fastify'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { routes } from '../../../src/api/contract.ts'
import { fileType, parseEndpoint } from '../../../src/api/endpoints.ts'
import { bodyBytesMax, readInput } from '../../../src/api/request-input.ts'
import { acceptFiles } from '../../../src/api/uploads.ts'
import { BodyDeadline } from '../../../src/common/body-deadline.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { until } from '../../helpers/until.ts'

const test = suite('input of requests')
let fixture: ApiFixture

before(test, async () => {
  fixture = await startApi(data => Object.assign(data, { state: threePeers(), selfId: 1 }))
})
test.after(() => fixture.close())

/** Returns the status and the message of the reply. */
async function send(method: string, path: string, body?: Buffer | string): Promise<string> {
  const headers = body === undefined ? {} : { 'content-type': 'application/json' }
  const outgoing = request({ socketPath: fixture.api.socketPath, method, path, headers })
  const [incoming] = await once(outgoing.end(body), 'response')
  return `${incoming.statusCode} ${JSON.parse(await text(incoming)).message}`
}

test('every route refuses garbled text, a NUL, and deep nesting', async () => {
  const bodies: [Buffer | string, string][] = [
    [Buffer.from('{"name":"B\xfcro"}', 'latin1'), 'is not valid UTF-8'],
    ['{"path":"/dev/a\\u0000b"}', 'contains a NUL character'],
    ['{"name":"\\ud800"}', 'contains half of a surrogate pair'],
    [`${'['.repeat(10_000)}${']'.repeat(10_000)}`, 'is nested more than 32 levels deep'],
  ]
  for (const route of Object.values(routes)) {
    const { method, path } = parseEndpoint(route.endpoint)
    const url = path.replace(/:\w+/g, '1')
    assert.is(await send(method, `${url}?path=a%00`), '400 the URL contains a NUL character', url)
    for (const [body, fault] of route.body && method === 'POST' ? bodies : [])
      assert.is(await send(method, url, body), `400 the request body ${fault}`, url)
  }
})

const usualMs = 30_000

/** Serves three kinds of routes under the deadlines of the TLS listener, by a clock that the test moves. */
async function serveSlowly(clock: SteppedClock): Promise<{ server: Server; read: () => number }> {
  const app = fastify({ bodyLimit: bodyBytesMax })
  acceptFiles(app)
  readInput(app)
  let reads = 0
  app.addHook('preParsing', async ({ raw }) => void raw.on('data', () => reads++))
  app.post('/usual', async () => ({}))
  app.post('/large', { bodyLimit: 16 * bodyBytesMax }, async () => ({}))
  app.post('/file', { config: { takesFile: true } }, ({ raw }) => once(raw, 'end'))
  await app.ready()
  const server = createServer((incoming, response) => {
    BodyDeadline.start(incoming, clock, usualMs)
    app.routing(incoming, response)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return { server, read: () => reads }
}

/** Sends a body with these pauses, and returns whether the server has answered it. */
async function isAnswered(path: string, pausesMs: number[]): Promise<boolean> {
  const clock = new SteppedClock(usualMs)
  const { server, read } = await serveSlowly(clock)
  const { port } = server.address() as { port: number }
  const headers = { 'content-type': path === '/file' ? fileType : 'application/json' }
  const outgoing = request({ host: '127.0.0.1', port, method: 'POST', path, headers, agent: false })
  const outcome = once(outgoing, 'response').then(
    ([incoming]) => incoming.resume().statusCode === 200,
    () => false,
  )
  for (const [sent, pauseMs] of pausesMs.entries()) {
    outgoing.write(' ')
    await until('the server has read a part', () => read() > sent || outgoing.destroyed)
    await clock.pass(pauseMs)
  }
  outgoing.end('{}')
  return outcome.finally(() => server.close())
}

test('a body has the time of its route, and a file any time while it keeps arriving', async () => {
  const minuteMs = 60_000
  const hour = Array.from({ length: 15 }, () => 4 * minuteMs)
  assert.ok(await isAnswered('/usual', [0]))
  assert.not(await isAnswered('/usual', [minuteMs]))
  assert.ok(await isAnswered('/large', [5 * minuteMs]))
  assert.not(await isAnswered('/large', hour))
  assert.ok(await isAnswered('/file', hour))
  assert.not(await isAnswered('/file', [11 * minuteMs]))
})

test.run()
