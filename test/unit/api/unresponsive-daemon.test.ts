// Tests the client's timeouts against a daemon that accepts connections but never replies.
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const unresponsive = suite('unresponsive daemon')
const dir = mkdtempSync(join(tmpdir(), 'shoal-unresponsive-'))
unresponsive.after(() => rmSync(dir, { recursive: true }))

unresponsive('a quick read times out, while a long operation keeps waiting', async () => {
  const socket = join(dir, 'socket')
  const server = createServer(() => undefined)
  await new Promise<void>(resolve => server.listen(socket, resolve))
  const api = new ApiClient(socket, undefined, 50)
  const leaving = failure(api.call('cluster.leave'), 'unreachable')
  const read = await failure(api.call('status.show'), 'unreachable')
  assert.is(read.message, 'the daemon is not responding')
  assert.match(read.next ?? '', 'restart the daemon')
  server.closeAllConnections()
  assert.is((await leaving).message, 'cannot connect to the daemon')
  server.close()
})

unresponsive.run()
