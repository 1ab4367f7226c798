// Runs the S3 client against imitations of servers that depart from Amazon's, on loopback. Each test names
// what it imitates. garage.long.test.ts runs the real Garage.
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { native } from '../../../src/native.ts'
import { parsePlace } from '../../../src/services/buckets/places.ts'
import { bucketUrl, S3Bucket } from '../../../src/services/buckets/s3/s3.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { s3Account } from '../../helpers/object-stores/object-store.ts'

const test = suite('dialects of S3')
for (const name of Object.keys(process.env)) if (/_proxy$/i.test(name)) delete process.env[name]

type Handler = (request: IncomingMessage, response: ServerResponse) => void

/** Starts a server, and returns a bucket on it and the requests that have arrived. */
async function serve(handle: Handler, name = 'bucket') {
  const requests: string[] = []
  const listener: Handler = (request, response) => {
    requests.push(`${request.method} ${request.url}`)
    handle(request, response)
  }
  const server = createServer(listener).on('checkContinue', listener)
  server.on('connection', socket => socket.unref())
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const place = parsePlace({ url: `s3://${name}`, endpoint, region: null, ca: null, ...s3Account })
  if (place.type !== 's3') throw new Error('the place is no bucket')
  return { bucket: new S3Bucket(place, s3Account), requests }
}

function refuse(response: ServerResponse, status: number, code: string, message = ''): void {
  response.writeHead(status).end(`<Error><Code>${code}</Code><Message>${message}</Message></Error>`)
}

function put(bucket: S3Bucket, bytes = 1): Promise<void> {
  const object = new (native().BackupObject)(null, null)
  return bucket.put('key', object, object.setText('x'.repeat(bytes)))
}

// RFC 9110, section 10.1.1. MinIO does this for a bucket that has reached its quota.
test('a refusal that comes before the body of an upload is reported with its cause', async () => {
  const { bucket } = await serve((request, response) => {
    response.on('finish', () => request.socket.destroy())
    refuse(response, 400, 'XMinioAdminBucketQuotaExceeded')
  })
  assert.match((await failure(put(bucket, 16 * 2 ** 20), 'no_space')).why ?? '', 'QuotaExceeded')
})

// Amazon's "ListObjects" has a marker in place of the token of "ListObjectsV2".
test('a listing whose cursor does not advance fails', async () => {
  for (const cursor of ['NextMarker', 'NextContinuationToken']) {
    const { bucket, requests } = await serve((_, response) => {
      const rest = `<IsTruncated>${requests.length < 9}</IsTruncated><${cursor}>a</${cursor}>`
      response.end(`<ListBucketResult>${rest}</ListBucketResult>`)
    })
    assert.match((await failure(bucket.list(''), 'refused')).message, 'cannot be listed to its end')
  }
})

test('a request is repeated only if its error can pass', async () => {
  const passing = {
    // The AWS SDK for JavaScript, in constants.ts of @smithy/service-error-classification.
    RequestTimeout: 400,
    SlowDown: 503,
    RequestLimitExceeded: 400,
    // The rules for S3 in data/_retry.json of botocore.
    BadDigest: 400,
    // Amazon's list of error codes says "Try again".
    OperationAborted: 409,
    // Cloudflare R2, "Error codes".
    ClientDisconnect: 400,
    IncompleteBody: 400,
    // Wasabi, "REST API Introduction".
    RequestRateLimitExceeded: 403,
    ConnectionClosed: 410,
  }
  const replies = Object.entries({ ...passing, NotImplemented: 501, AccessDenied: 403 })
  const outcomes = replies.map(async ([code, status]) => {
    const { bucket, requests } = await serve((_, response) =>
      requests.length === 1 ? refuse(response, status, code) : response.end(),
    )
    return bucket.delete('key').then(
      () => [code],
      () => [],
    )
  })
  assert.equal((await Promise.all(outcomes)).flat(), Object.keys(passing))
})

// Amazon's "PutObject" says of If-None-Match: "On a 409 failure you should retry the upload".
test('a conflict with another request does not mean that the object exists', async () => {
  const { bucket, requests } = await serve((_, response) =>
    requests.length === 1 ? refuse(response, 409, 'ConditionalRequestConflict') : response.end(),
  )
  const object = new (native().BackupObject)(null, null)
  assert.ok(await bucket.create('key', object, object.setText('x')))
})

// Cloudflare R2, "Error codes", 10058.
test('a key that may be written once a second is not tried again earlier', async () => {
  const timesMs: number[] = []
  const { bucket } = await serve((_, response) =>
    timesMs.push(performance.now()) === 1
      ? refuse(response, 429, 'TooManyRequests')
      : response.end(),
  )
  await put(bucket)
  assert.ok(timesMs[1]! - timesMs[0]! >= 1_000)
})

test("each provider's refusals are reported with their causes", async () => {
  const replies: [status: number, code: string, message: string, cause: string][] = [
    // Backblaze has no list of its codes for S3. These are the messages of its SDK and its service.
    [403, 'AccessDenied', 'Cannot upload files, storage cap exceeded.', 'is full'],
    [
      403,
      'AccessDenied',
      'download bandwidth or transaction (Class B) cap exceeded.',
      'a spending cap',
    ],
    // Cloudflare R2, "Error codes".
    [401, 'Unauthorized', '', 'does not know the access key'],
    [403, 'NotEntitled', '', 'denies the permission'],
    [403, 'ObjectLockedByBucketPolicy', '', 'has locked an object'],
    // Wasabi, "REST API Introduction".
    [403, 'AuthenticationLockout', '', 'has locked the account'],
    [403, 'AccountNotActivated', '', 'denies the permission'],
    // Google Cloud Storage, as the source of gsutil handles them.
    [403, 'RetentionPolicyNotMet', '', 'has locked an object'],
    [403, 'ObjectUnderActiveHold', '', 'has locked an object'],
    // Omitting the checksum must not hide a wrong secret.
    [403, 'SignatureDoesNotMatch', '', 'rejects the secret key'],
  ]
  for (const [status, code, message, cause] of replies) {
    const { bucket } = await serve((_, response) => refuse(response, status, code, message))
    const error = await failure(put(bucket), cause === 'is full' ? 'no_space' : 'refused')
    assert.match(error.message, cause)
  }
})

// The partitions in the endpoint rules of the AWS SDK. This test sends no request.
test("Amazon's regions in China and in its sovereign cloud have their own domains", () => {
  const hosts = ['eu-central-1', 'cn-north-1', 'eusc-de-east-1'].map(region => {
    const place = { type: 's3', bucket: 'b', prefix: '', endpoint: null, region, ca: null } as const
    return new URL(bucketUrl(place, false)).host
  })
  assert.equal(hosts, [
    'b.s3.eu-central-1.amazonaws.com',
    'b.s3.cn-north-1.amazonaws.com.cn',
    'b.s3.eusc-de-east-1.amazonaws.eu',
  ])
})

// Amazon's "GetBucketVersioning" has no status for a bucket that has never had versions. Cloudflare R2
// answers like that (its release notes of 2022-07-20), and its "S3 API compatibility" calls it unimplemented.
test('the ID of a version counts unless the bucket denies that it keeps versions', async () => {
  const answers: [(response: ServerResponse) => void, isVersioned: boolean][] = [
    [one => one.end('<VersioningConfiguration/>'), false],
    [one => refuse(one, 501, 'NotImplemented'), false],
    [one => one.end('<VersioningConfiguration><Status>Suspended</Status>'), true],
    [one => refuse(one, 403, 'AccessDenied'), true],
  ]
  for (const [answer, isVersioned] of answers) {
    const { bucket } = await serve((request, response) =>
      request.method === 'GET'
        ? answer(response)
        : response.setHeader('x-amz-version-id', '1').end(),
    )
    await put(bucket)
    assert.is(await bucket.isVersioned(), isVersioned)
  }
})

// Users have reported the first code from Cloudflare R2, the second from Backblaze B2, and the third from
// Google Cloud Storage (github.com/aws/aws-sdk-java-v2/issues/5987). No provider documents its reply.
test('an upload omits its checksum header if the server rejects it', async () => {
  const replies = { NotImplemented: 501, InvalidArgument: 400, SignatureDoesNotMatch: 403 }
  for (const [code, status] of Object.entries(replies)) {
    const { bucket, requests } = await serve(({ headers }, response) =>
      Object.keys(headers).some(name => name.includes('checksum'))
        ? refuse(response, status, code)
        : response.end(),
    )
    await put(bucket)
    await put(bucket)
    assert.is(requests.length, 3)
  }
})

// Amazon's "PutObject" requires Content-MD5 or a checksum for an object with a lock.
test('an upload without a checksum header has its MD5', async () => {
  const digests: unknown[] = []
  const { bucket } = await serve(({ headers }, response) => {
    if (headers['x-amz-sdk-checksum-algorithm']) return refuse(response, 501, 'NotImplemented')
    digests.push(headers['content-md5'])
    response.end()
  })
  await put(bucket, 3)
  await put(bucket, 70_000)
  const md5Of = (bytes: number) => createHash('md5').update('x'.repeat(bytes)).digest('base64')
  assert.equal(digests, [md5Of(3), md5Of(70_000)])
})

test('a bucket uses the proxy of the environment, unless NO_PROXY covers it', async () => {
  const proxy = createServer().on('connect', (_, socket) => socket.end('HTTP/1.1 407 No\r\n\r\n'))
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  process.env.HTTP_PROXY = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`
  const isDirect = async (exceptions: string) => {
    process.env.NO_PROXY = exceptions
    const { bucket, requests } = await serve((_, response) => response.end())
    await put(bucket).catch(() => undefined)
    return requests.length > 0
  }
  try {
    assert.equal([await isDirect('127.0.0.0/8'), await isDirect('127.0.0.1:1')], [true, false])
  } finally {
    for (const name of ['HTTP_PROXY', 'NO_PROXY']) delete process.env[name]
    proxy.close()
  }
})

test('the name of a bucket may have capitals and underscores', async () => {
  const { bucket, requests } = await serve((_, response) => response.end(), 'My_backups')
  await put(bucket)
  assert.equal(requests, ['PUT /My_backups/key'])
})

test.run()
