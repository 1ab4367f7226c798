import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { ShoalError, toProblem } from '../../../src/common/errors.ts'
import { failure } from '../../helpers/api-fixture.ts'

const older = suite('older daemon')
const dir = mkdtempSync(join(tmpdir(), 'shoal-older-'))
older.after(() => rmSync(dir, { recursive: true }))

/** Answers that it has no such route, whatever is asked, and describes itself so. */
async function daemon(name: string, description: string | null) {
  const server = createServer((request, response) => {
    if (request.url === '/v1/openapi.json' && description) return response.end(description)
    const problem = new ShoalError('not_found', `there is no ${request.method} ${request.url}`)
    return response.writeHead(404).end(JSON.stringify(toProblem(problem)))
  })
  const socket = join(dir, name)
  await new Promise<void>(resolve => server.listen(socket, resolve))
  return { api: new ApiClient(socket), close: () => server.close() }
}

older('a command that it does not know says that the daemon has to be restarted', async () => {
  const { api, close } = await daemon('old', '{"info":{"version":"0.0.9"},"paths":{}}')
  const asked = api.call('peer.check_removal', { params: { name: 'p3' } })
  const error = await failure(asked, 'unsupported')
  assert.is(error.message, 'the daemon is older than this command')
  assert.match(error.why ?? '', 'it runs version 0.0.9')
  assert.match(error.next ?? '', 'restart the daemon')
  close()
})

older('one that knows the command, or says nothing of itself, is not called old', async () => {
  const same = '{"info":{"version":"0.1.0"},"paths":{"a":{"get":{"operationId":"peer.show"}}}}'
  for (const description of [same, null]) {
    const { api, close } = await daemon(description ? 'same' : 'silent', description)
    const error = await failure(api.call('peer.show', { params: { name: 'p3' } }), 'not_found')
    assert.is(error.message, 'there is no GET /v1/peers/p3')
    close()
  }
})

older.run()
