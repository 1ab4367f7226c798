// Tests that a tie-breaker refuses a bucket with versioning, with the real S3 client and a server in memory.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { S3Bucket } from '../../../src/services/buckets/s3/s3.ts'
import { TieBreakRecords } from '../../../src/services/tie-breaker/records.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { s3Account } from '../../helpers/object-stores/object-store.ts'

const test = suite('a tie-breaker in a bucket with versioning')
const objects = new Map<string, { body: string; hasVersion: boolean }>()
let hasVersioning = false

/** Like Cloudflare R2, this server names a version after every upload, even without versioning. */
const server = createServer(async (request, reply) => {
  const [key, body] = [request.url!, await text(request)]
  const found = objects.get(key)
  const version = { 'x-amz-version-id': '1' }
  const refuse = (status: number, code: string) =>
    reply.writeHead(status).end(`<Error><Code>${code}</Code></Error>`)
  if (request.method === 'GET') {
    if (!found) return refuse(404, 'NoSuchKey')
    return reply.writeHead(200, found.hasVersion ? version : {}).end(found.body)
  }
  if (request.method === 'DELETE') {
    objects.delete(key)
    return reply.writeHead(204).end()
  }
  if (found && request.headers['if-none-match']) return refuse(412, 'PreconditionFailed')
  objects.set(key, { body, hasVersion: hasVersioning })
  return reply.writeHead(200, version).end()
})

before(test, async () => {
  await once(server.listen(0, '127.0.0.1'), 'listening')
})
test.after(() => void server.close().closeAllConnections())

function open(id: string): TieBreakRecords {
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const place = { type: 's3', bucket: 'b', prefix: '', region: 'r', endpoint, ca: null } as const
  return new TieBreakRecords(new S3Bucket(place, s3Account), id)
}

test('it is refused when it is set', async () => {
  hasVersioning = true
  assert.match((await failure(open('new').prepare(), 'refused')).why!, 'has versioning')
  assert.is(objects.size, 0)
})

test('versioning that is switched on later fails both a rehearsal and a claim', async () => {
  hasVersioning = false
  await open('old').prepare()
  assert.is(await open('old').claim(7, 1), 1)
  hasVersioning = true
  await failure(open('old').rehearse(), 'refused')
  await failure(open('old').claim(8, 1), 'refused')
})

test.run()
