// Tests the error that the client reports when the daemon is older than the CLI.
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { ShoalError, toProblem } from '../../../src/common/errors.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const mismatch = suite('version mismatch')
const dir = mkdtempSync(join(tmpdir(), 'shoal-older-'))
mismatch.after(() => rmSync(dir, { recursive: true }))

/** Starts a daemon that has no routes and serves `description` as its OpenAPI document. */
async function daemon(name: string, description: string | null) {
  const server = createServer((request, response) => {
    if (request.url === '/v1/openapi.json' && description) return response.end(description)
    const problem = new ShoalError('not_found', `no such route: ${request.method} ${request.url}`, {
      data: { unknown_route: true },
    })
    return response.writeHead(404).end(JSON.stringify(toProblem(problem)))
  })
  const socket = join(dir, name)
  await new Promise<void>(resolve => server.listen(socket, resolve))
  return { api: new ApiClient(socket), close: () => server.close() }
}

mismatch('a route that the daemon lacks produces a hint to restart it', async () => {
  const { api, close } = await daemon('old', '{"info":{"version":"0.0.9"},"paths":{}}')
  const call = api.call('peer.check_removal', { params: { name: 'p3' } })
  const error = await failure(call, 'unsupported')
  assert.is(error.message, 'the daemon is older than this command')
  assert.match(error.why ?? '', 'it runs version 0.0.9')
  assert.match(error.next ?? '', 'restart the daemon')
  close()
})

mismatch(
  'a daemon that has the route, or no OpenAPI document, is not reported as older',
  async () => {
    const same = '{"info":{"version":"0.1.0"},"paths":{"a":{"get":{"operationId":"peer.show"}}}}'
    for (const description of [same, null]) {
      const { api, close } = await daemon(description ? 'same' : 'silent', description)
      const error = await failure(api.call('peer.show', { params: { name: 'p3' } }), 'not_found')
      assert.is(error.message, 'no such route: GET /v1/peers/p3')
      close()
    }
  },
)

mismatch.run()
