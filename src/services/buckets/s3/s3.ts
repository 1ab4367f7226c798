// A backup target in a bucket of an S3 service. This module signs the requests, interprets the replies
// and retries; the addon sends them, so the objects stay out of JavaScript.
import { getCACertificates } from 'node:tls'
import { Backoff } from '../../../common/backoff.ts'
import { sleep, systemClock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { proxyFor } from '../../../common/os/proxy.ts'
import type { BackupPlace } from '../../../data/state.ts'
import {
  type BackupObject,
  native,
  type ObjectContent,
  type ObjectStatus,
  type UploadContent,
  unwrap,
} from '../../../native.ts'
import type { Bucket, ExclusiveBucket, ObjectEntry } from '../bucket.ts'
import { refusalIn } from '../bucket.ts'
import { type Credentials, credentialSource } from './s3-credentials.ts'
import {
  isUnsupportedRequest,
  replyError,
  retryDelayMs,
  stuckListingError,
  transportError,
} from './s3-errors.ts'
import { S3Signer } from './s3-signer.ts'
import { elements, textOf } from './xml.ts'

/** How an S3 service is reached. */
export interface S3Access {
  /**
   * The ID of the access key. Without stored credentials, each peer finds some in its own
   * environment.
   */
  access_key_id?: string
  secret_access_key?: string
  /** The URL of an HTTP proxy. By default, the daemon's environment names it. */
  proxy?: string
  /** Whether the name of the bucket precedes the host of the endpoint, instead of the path. */
  is_virtual_hosted?: boolean
}

/** A version of an object, or the mark of its deletion. `timeMs` is the server's time. */
export interface Version extends ObjectEntry {
  id: string
  timeMs: number
  isDeleteMarker: boolean
}

/** A request for an object, or without a key for the bucket. */
interface Request {
  method: 'GET' | 'PUT' | 'DELETE'
  key?: string
  query?: Record<string, string>
  headers?: Record<string, string>
}

interface HttpRequest {
  method: Request['method']
  url: string
  headers: Record<string, string>
}

type Place = Extract<BackupPlace, { type: 's3' }>

/** How objects and versions are listed. `cursor` has the element of a page that each parameter repeats. */
const listings = {
  objects: {
    query: { 'list-type': '2' },
    end: '</ListBucketResult>',
    cursor: { 'continuation-token': 'NextContinuationToken' },
  },
  versions: {
    query: { versions: '' },
    end: '</ListVersionsResult>',
    cursor: { 'key-marker': 'NextKeyMarker', 'version-id-marker': 'NextVersionIdMarker' },
  },
}

/** The domains of Amazon's regions outside amazonaws.com, by the first word of their names. */
const amazonDomains = new Map([
  ['cn', 'amazonaws.com.cn'],
  ['eusc', 'amazonaws.eu'],
])

const notImplemented = 501
const attemptsMax = 4
/**
 * For how long a failed request is repeated. It equals the addon's timeout for a silent server, so the
 * caller can report a server that hangs after the first timeout.
 */
const retryWindowMs = 60_000
const backoff = new Backoff(200, 5_000)
const emptySha256 = 'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855'

/** A bucket on an S3 server, with the connections to it. */
export class S3Bucket implements Bucket, ExclusiveBucket {
  readonly #place: Place
  readonly #credentials: () => Promise<Credentials>
  readonly #connections: object
  /** The URL of the bucket, with a final slash. */
  readonly #url: string
  /** Whether a body may be sent without its SHA-256 in the signature. TLS then protects it. */
  #takesUnsignedBodies: boolean
  /** Whether the server accepts the headers `x-amz-checksum-*`, which are an extension of Amazon's. */
  #takesChecksums = true
  /** Whether an upload waits for the server's consent before it sends its body. */
  #awaitsContinue = false
  /** Whether a reply has had the ID of a version. */
  #hasSeenVersion = false
  /** What the bucket has answered about its versioning, once it has been asked. */
  #isVersioned: boolean | undefined
  #hasReadVersion = false

  constructor(place: Place, access: S3Access) {
    this.#place = place
    this.#credentials = credentialSource(access, place)
    this.#url = bucketUrl(place, access.is_virtual_hosted ?? false)
    this.#takesUnsignedBodies = this.#url.startsWith('https:')
    const trusted = () =>
      place.ca ?? [...getCACertificates('default'), ...getCACertificates('system')].join('\n')
    const proxy = access.proxy ?? proxyFor(this.#url)
    const needsTrust = [this.#url, proxy].some(url => url?.startsWith('https:'))
    this.#connections = new (native().HttpConnections)(needsTrust ? trusted() : '', proxy)
  }

  /**
   * Returns whether the bucket is known to keep versions. The ID of a version in a reply suggests that, but
   * Garage and Cloudflare R2 send such IDs and keep no versions, so the bucket is then asked. If the
   * credentials may not ask, the ID decides.
   */
  async isVersioned(): Promise<boolean> {
    if (!this.#hasSeenVersion) return false
    this.#isVersioned ??= await this.#askForVersioning()
    return this.#isVersioned
  }

  async #askForVersioning(): Promise<boolean> {
    const object = new (native().BackupObject)(null, null)
    const asking = this.call({ method: 'GET', query: { versioning: '' } }, object)
    const refusal = await asking.then(() => undefined, refusalIn)
    if (refusal) return refusal.data?.http_status !== notImplemented
    // A bucket that has never had versioning has no status. One that is `Suspended` keeps its old versions.
    const text = object.text() ?? ''
    return !text.includes('<VersioningConfiguration') || textOf(text, 'Status') !== ''
  }

  /**
   * Whether a read has shown that the bucket keeps versions. It needs no further permission. An
   * upload proves nothing, because Cloudflare R2 gives each a version ID although it keeps no versions.
   */
  get hasReadVersion(): boolean {
    return this.#hasReadVersion
  }

  async put(key: string, object: BackupObject, content: UploadContent, more = {}): Promise<void> {
    const send = async (headers: Record<string, string>) => {
      await this.call({ method: 'PUT', key, headers: { ...headers, ...more } }, object)
    }
    if ('sha256' in content) return this.#withDigest(object, content.sha256, send)
    if (this.#takesUnsignedBodies) {
      const refusal = await send(checksumHeaders(content.crc32)).catch(refusalIn)
      if (!refusal) return
    }
    await this.#withDigest(object, unwrap(await object.digest()).sha256, send)
    // The server or the policy of the bucket accepts only this form.
    this.#takesUnsignedBodies = false
  }

  /**
   * Stores an object unless `key` exists, and returns whether it did. Some servers ignore that
   * condition, and the result is then always true.
   */
  create(key: string, object: BackupObject, { sha256 }: ObjectContent): Promise<boolean> {
    return this.#withDigest(object, sha256, digest => {
      const headers = { ...digest, 'if-none-match': '*' }
      return this.call({ method: 'PUT', key, headers }, object, ['PreconditionFailed'])
    })
  }

  /**
   * Runs an upload whose signature covers its SHA-256. If the server rejects the checksum, the upload has
   * `Content-MD5` instead, because object lock needs one of them, and not every server checks that SHA-256.
   */
  async #withDigest<T>(
    object: BackupObject,
    sha256: string,
    upload: (headers: Record<string, string>) => Promise<T>,
  ): Promise<T> {
    const uploadWithMd5 = async () => {
      const md5 = unwrap(await object.md5()).toString('base64')
      return upload({ 'x-amz-content-sha256': sha256, 'content-md5': md5 })
    }
    if (!this.#takesChecksums) return uploadWithMd5()
    try {
      return await upload(digestHeaders(sha256))
    } catch (thrown) {
      if (!isUnsupportedRequest(thrown)) throw thrown
      const result = await uploadWithMd5().catch(again => {
        // The checksum was not the cause, unless this failure may pass.
        throw again instanceof ShoalError && again.code === 'refused' ? thrown : again
      })
      this.#takesChecksums = false
      this.#takesUnsignedBodies = false
      return result
    }
  }

  get(key: string, object: BackupObject, versionId?: string): Promise<boolean> {
    const query: Record<string, string> = versionId === undefined ? {} : { versionId }
    return this.call({ method: 'GET', key, query }, object, ['NoSuchKey', 'NoSuchVersion'])
  }

  async list(prefix: string): Promise<ObjectEntry[]> {
    const pages = await this.#pages('objects', prefix)
    const all = pages.flatMap(page => elements(page, 'Contents')).map(one => this.#entryOf(one))
    return all.filter(one => isAddressable(one.key))
  }

  /** Lists all versions of the objects whose keys start with `prefix`, the newest first. */
  async versions(prefix: string): Promise<Version[]> {
    const pages = await this.#pages('versions', prefix)
    const all = pages.flatMap(page => [...page.matchAll(/<(Version|DeleteMarker)>(.*?)<\/\1>/gs)])
    const versions = all.map(([, kind, one]) => ({
      ...this.#entryOf(one!),
      id: textOf(one!, 'VersionId'),
      timeMs: Date.parse(textOf(one!, 'LastModified')),
      isDeleteMarker: kind === 'DeleteMarker',
    }))
    // Some servers list the delete markers of a page apart from its versions.
    return versions
      .filter(one => isAddressable(one.key))
      .sort((one, other) => other.timeMs - one.timeMs)
  }

  async folders(prefix: string, of: keyof typeof listings = 'objects'): Promise<string[]> {
    const pages = await this.#pages(of, prefix, { delimiter: '/' })
    const start = this.#place.prefix.length + prefix.length
    return pages
      .flatMap(page => elements(page, 'CommonPrefixes'))
      .map(one => textOf(one, 'Prefix').slice(start, -1))
      .filter(isAddressable)
  }

  async delete(key: string, versionId?: string): Promise<undefined> {
    const query: Record<string, string> = versionId === undefined ? {} : { versionId }
    const object = new (native().BackupObject)(null, null)
    await this.call({ method: 'DELETE', key, query }, object, ['NoSuchKey', 'NoSuchVersion'])
  }

  /**
   * Sends a request. Returns false if it fails with one of the codes in `absent`.
   * @throws ShoalError as `replyError` and `transportError` describe.
   */
  async call(request: Request, object: BackupObject, absent: string[] = []): Promise<boolean> {
    const reply = await this.#send(request, object)
    this.#hasSeenVersion ||= reply.isVersioned === true
    this.#hasReadVersion ||= request.method === 'GET' && reply.isVersioned === true
    if (reply.status >= 200 && reply.status < 300) return true
    if (absent.includes(textOf(reply.text, 'Code'))) return false
    throw this.#error(request, reply)
  }

  /** Returns the request with the headers of its signature, which is of version 4. */
  async sign(request: HttpRequest, credentials: Credentials): Promise<HttpRequest> {
    const scope = { service: 's3', region: this.#place.region }
    const { url, headers } = await new S3Signer({ ...credentials, ...request, ...scope }).sign()
    return { method: request.method, url: url.href, headers: Object.fromEntries(headers) }
  }

  async #pages(of: keyof typeof listings, prefix: string, more = {}): Promise<string[]> {
    const { end, cursor } = listings[of]
    const query: Record<string, string> = {
      ...listings[of].query,
      prefix: `${this.#place.prefix}${prefix}`,
      ...more,
    }
    const request = { method: 'GET', query } as const
    const seenQueries = new Set([JSON.stringify(query)])
    for (const pages: string[] = []; ;) {
      const object = new (native().BackupObject)(null, null)
      await this.call(request, object)
      const page = object.text() ?? ''
      // A reply that was cut short must not pass for a list without the other objects.
      const isCut = page.includes(`<${end.slice(2, -1)}`)
      if (!page.includes(end)) throw this.#error(request, { status: isCut ? 502 : 200, text: '' })
      pages.push(page)
      if (textOf(page, 'IsTruncated') !== 'true') return pages
      for (const [name, element] of Object.entries(cursor)) {
        query[name] = textOf(page, element)
        if (query[name] === '') delete query[name]
      }
      if (seenQueries.has(JSON.stringify(query))) throw stuckListingError(this.#place.bucket)
      seenQueries.add(JSON.stringify(query))
    }
  }

  #entryOf(xml: string): ObjectEntry {
    const key = textOf(xml, 'Key').slice(this.#place.prefix.length)
    const etag = textOf(xml, 'ETag')
    return { key, bytes: Number(textOf(xml, 'Size')), ...(etag && { etag }) }
  }

  /**
   * Sends a request to the server. Every request is idempotent, so one whose outcome is unknown is
   * repeated, within `retryWindowMs`.
   */
  async #send(
    { method, key, query, headers }: Request,
    object: BackupObject,
  ): Promise<ObjectStatus> {
    const path = key === undefined ? '' : `${this.#place.prefix}${key}`
    const search = String(new URLSearchParams(query))
    const url = `${this.#url}${path.split('/').map(encodeURIComponent).join('/')}`
    const request = {
      method,
      url: search === '' ? url : `${url}?${search}`,
      headers: { 'x-amz-content-sha256': emptySha256, ...headers },
    }
    object.useConnections(this.#connections)
    const retryUntilMs = systemClock.monotonicMs() + retryWindowMs
    for (let attempt = 1; ; attempt++) {
      const signed = await this.sign(request, await this.#credentials())
      // A proxy may remove this header, so it is not signed.
      if (method === 'PUT' && this.#awaitsContinue) signed.headers.expect = '100-continue'
      const reply = await object.request(method, signed.url, signed.headers)
      // A server that refuses an upload from its headers closes the connection, and the failed write
      // hides its reply. Waiting for its consent costs a round trip, so that starts only now.
      if (method === 'PUT' && 'code' in reply) this.#awaitsContinue = true
      const isLast = attempt === attemptsMax || systemClock.monotonicMs() >= retryUntilMs
      const delayMs = 'status' in reply ? retryDelayMs(reply) : 0
      if ('status' in reply && (isLast || delayMs === null)) return reply
      if ('code' in reply && isLast) throw transportError(this.#url, reply.message)
      await sleep((delayMs ?? 0) + backoff.delayMs(attempt))
    }
  }

  #error(request: Request, reply: ObjectStatus) {
    const { bucket } = this.#place
    return replyError(reply, { bucket, url: this.#url, action: `s3:${actionOf(request)}` })
  }
}

/**
 * Returns whether an object's key can safely be put into a URL. A URL resolves the segments `.` and
 * `..`, so the request for such a key would reach another object. Shoal writes no such key, and
 * none with a character that a terminal would interpret.
 */
function isAddressable(key: string): boolean {
  return /^[!-~]+$/.test(key) && key.split('/').every(one => !['', '.', '..'].includes(one))
}

/**
 * Returns the headers that state the SHA-256 of an upload. The server verifies both digests, and a
 * bucket with object lock requires the second. Some servers recognize that only by the name of its
 * algorithm.
 */
function digestHeaders(sha256: string): Record<string, string> {
  const checksum = Buffer.from(sha256, 'hex').toString('base64')
  return {
    'x-amz-content-sha256': sha256,
    'x-amz-checksum-sha256': checksum,
    'x-amz-sdk-checksum-algorithm': 'SHA256',
  }
}

/**
 * Returns the headers that state the CRC-32 of an upload, which costs a small fraction of the
 * processor time of a SHA-256.
 */
function checksumHeaders(crc32: number): Record<string, string> {
  const checksum = Buffer.alloc(4)
  checksum.writeUInt32BE(crc32)
  return {
    'x-amz-content-sha256': 'UNSIGNED-PAYLOAD',
    'x-amz-checksum-crc32': checksum.toString('base64'),
    'x-amz-sdk-checksum-algorithm': 'CRC32',
  }
}

/** Returns the URL of a bucket, with a final slash. */
export function bucketUrl({ endpoint, bucket, region }: Place, isVirtualHosted: boolean): string {
  const domain = amazonDomains.get(region.split('-')[0]!) ?? 'amazonaws.com'
  const service = endpoint ?? `https://s3.${region}.${domain}`
  // Amazon's certificate does not cover a host name with further dots, and its oldest buckets have names
  // that are no host names.
  const isInHost = isVirtualHosted || (endpoint === null && /^[a-z0-9-]+$/.test(bucket))
  return isInHost ? `${service.replace('://', `://${bucket}.`)}/` : `${service}/${bucket}/`
}

/** Returns the name of the permission that a request needs. */
function actionOf({ method, key, query = {} }: Request): string {
  if ('versioning' in query) return 'GetBucketVersioning'
  if (key === undefined) return 'versions' in query ? 'ListBucketVersions' : 'ListBucket'
  const verb = { GET: 'Get', PUT: 'Put', DELETE: 'Delete' }[method]
  if ('retention' in query) return `${verb}ObjectRetention`
  return 'versionId' in query ? `${verb}ObjectVersion` : `${verb}Object`
}
