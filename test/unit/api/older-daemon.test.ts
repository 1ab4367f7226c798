// Tests the one check of a client's version against that of its daemon.
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { ShoalError, toProblem } from '../../../src/common/errors.ts'
import { refuseOlderDaemon, whyTooOld } from '../../../src/common/older-daemon.ts'
import { programVersion } from '../../../src/common/version.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('an older daemon')
const dir = mkdtempSync(join(tmpdir(), 'shoal-older-'))
const socket = join(dir, 'socket')
let version = ''
let requests: string[] = []

/** A daemon that has only its version, and a status that lacks most fields. */
const daemon = createServer(({ method, url }, response) => {
  requests.push(`${method} ${url}`)
  if (url === '/v1/version') return response.end(JSON.stringify({ control: version, data: null }))
  if (url === '/v1/status') return response.end(JSON.stringify({ health: 'ok', reasons: [] }))
  const problem = new ShoalError('not_found', 'no such route', { data: { unknown_route: true } })
  return response.writeHead(404).end(JSON.stringify(toProblem(problem)))
})

test.before(() => new Promise<void>(resolve => daemon.listen(socket, resolve)))
test.before.each(() => {
  version = '1.2.0'
  requests = []
})
test.after(() => {
  daemon.close()
  rmSync(dir, { recursive: true })
})

test('only an earlier major or minor release is older', () => {
  for (const older of ['2.11.0', '3.9.7'])
    assert.throws(() => refuseOlderDaemon(older, '3.10.1'), /older than this program/)
  for (const other of ['3.10.0', '3.10.1-rc.1', '3.11.0', '10.0.0'])
    refuseOlderDaemon(other, '3.10.1')
})

test('a command sends nothing to an older daemon, also with --if-exists', async () => {
  const { code, stderr } = await runShoal([
    'policy',
    'delete',
    'a',
    '--if-exists',
    '--server',
    socket,
  ])
  assert.is(code, 1)
  assert.match(stderr, `it runs version 1.2.0, and this program is version ${programVersion()}`)
  assert.equal(requests, ['GET /v1/version'])
})

test('a command that precedes the restart works with an older daemon', async () => {
  assert.match((await runShoal(['version', '--server', socket])).stdout, /control +1\.2\.0/)
})

test('a driver does not take a missing route for a missing object, until the restart', async () => {
  const api = new ApiClient(socket)
  const show = () => api.call('peer.show', { params: { name: 'p3' } })
  await failure(show(), 'unsupported')
  version = programVersion()
  await failure(show(), 'not_found')
})

test('an installed release is too old only for the level of a later one', () => {
  assert.match(whyTooOld('2.0.0', '3.0.1', true)!, 'install 3.0.1 again')
  assert.equal(
    [whyTooOld('2.0.0', '3.0.1', false), whyTooOld('3.0.0', '3.1.0', true)],
    [null, null],
  )
})

test.run()
