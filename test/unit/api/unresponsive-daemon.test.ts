import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { failure } from '../../helpers/api-fixture.ts'

const silent = suite('silent daemon')
const dir = mkdtempSync(join(tmpdir(), 'shoal-silent-'))
silent.after(() => rmSync(dir, { recursive: true }))

silent('who only reads is told that it does not answer; long work is waited for', async () => {
  const socket = join(dir, 'socket')
  const server = createServer(() => undefined)
  await new Promise<void>(resolve => server.listen(socket, resolve))
  const api = new ApiClient(socket, undefined, 50)
  const leaving = failure(api.call('cluster.leave'), 'unreachable')
  const read = await failure(api.call('status.show'), 'unreachable')
  assert.is(read.message, 'the daemon does not answer')
  assert.match(read.next ?? '', 'restart the daemon')
  server.closeAllConnections()
  assert.is((await leaving).message, 'the daemon cannot be reached')
  server.close()
})

silent.run()
