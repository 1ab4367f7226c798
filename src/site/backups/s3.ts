// A backup target in a bucket of an S3 service. This module signs the requests, interprets the replies
// and retries; the addon sends them, so the objects stay out of JavaScript.
import { getCACertificates } from 'node:tls'
import { AwsV4Signer } from 'aws4fetch'
import { Backoff } from '../../common/backoff.ts'
import { sleep } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { BackupPlace } from '../../data/state.ts'
import { type BackupObject, native, type ObjectContent, type ObjectStatus } from '../../native.ts'
import type { Bucket, ObjectEntry } from './bucket.ts'

/** The credentials for an S3 service. */
export interface S3Credentials {
  access_key_id: string
  secret_access_key: string
}

type Place = Extract<BackupPlace, { type: 's3' }>

const attemptsMax = 4
const backoff = new Backoff(200, 5_000)
const emptySha256 = 'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855'

/** Owns the connections to one bucket. */
export class S3Bucket implements Bucket {
  readonly #place: Place
  readonly #credentials: S3Credentials
  readonly #connections: object
  /** The URL of the bucket, with a final slash. */
  readonly #url: string

  constructor(place: Place, credentials: S3Credentials) {
    const { endpoint, bucket, region, ca } = place
    this.#place = place
    this.#credentials = credentials
    // Amazon's certificate does not cover a host name with further dots.
    const service = endpoint ?? (bucket.includes('.') ? `https://s3.${region}.amazonaws.com` : null)
    this.#url = service ? `${service}/${bucket}/` : `https://${bucket}.s3.${region}.amazonaws.com/`
    const trusted = () =>
      ca ?? [...getCACertificates('default'), ...getCACertificates('system')].join('\n')
    this.#connections = new (native().HttpConnections)(
      this.#url.startsWith('https:') ? trusted() : '',
    )
  }

  async put(key: string, object: BackupObject, { sha256 }: ObjectContent): Promise<void> {
    // The server verifies both digests, and a bucket with object lock requires the second.
    const checksum = Buffer.from(sha256, 'hex').toString('base64')
    const headers = { 'x-amz-content-sha256': sha256, 'x-amz-checksum-sha256': checksum }
    this.#check(await this.#send('PUT', this.#pathOf(key), object, headers))
  }

  async get(key: string, object: BackupObject): Promise<boolean> {
    const reply = await this.#send('GET', this.#pathOf(key), object)
    if (elements(reply.text, 'Code')[0] === 'NoSuchKey') return false
    this.#check(reply)
    return true
  }

  async list(prefix: string): Promise<ObjectEntry[]> {
    const contents = (await this.#pages(prefix, {})).flatMap(page => elements(page, 'Contents'))
    return contents.map(one => ({
      key: textOf(one, 'Key').slice(this.#place.prefix.length),
      bytes: Number(textOf(one, 'Size')),
    }))
  }

  async folders(prefix: string): Promise<string[]> {
    const pages = await this.#pages(prefix, { delimiter: '/' })
    const start = this.#place.prefix.length + prefix.length
    return pages
      .flatMap(page => elements(page, 'CommonPrefixes'))
      .map(one => textOf(one, 'Prefix').slice(start, -1))
  }

  async delete(key: string): Promise<void> {
    this.#check(
      await this.#send('DELETE', this.#pathOf(key), new (native().BackupObject)(null, null)),
    )
  }

  async #pages(prefix: string, more: Record<string, string>): Promise<string[]> {
    const pages: string[] = []
    const query = new URLSearchParams({
      'list-type': '2',
      prefix: `${this.#place.prefix}${prefix}`,
      ...more,
    })
    for (;;) {
      const object = new (native().BackupObject)(null, null)
      this.#check(await this.#send('GET', `?${query}`, object))
      const page = object.text() ?? ''
      // A reply that was cut short must not pass for a list without the other objects.
      if (!page.includes('</ListBucketResult>')) this.#check({ status: 502, text: '' })
      pages.push(page)
      if (textOf(page, 'IsTruncated') !== 'true') return pages
      query.set('continuation-token', textOf(page, 'NextContinuationToken'))
    }
  }

  #pathOf(key: string): string {
    return `${this.#place.prefix}${key}`.split('/').map(encodeURIComponent).join('/')
  }

  /** Every request is idempotent, so one whose outcome is unknown is repeated. */
  async #send(
    method: string,
    path: string,
    object: BackupObject,
    headers = {},
  ): Promise<ObjectStatus> {
    const { access_key_id: accessKeyId, secret_access_key: secretAccessKey } = this.#credentials
    const access = { accessKeyId, secretAccessKey, service: 's3', region: this.#place.region }
    object.useConnections(this.#connections)
    for (let attempt = 1; ; attempt++) {
      const request = {
        method,
        url: `${this.#url}${path}`,
        headers: { 'x-amz-content-sha256': emptySha256, ...headers },
      }
      const signed = await new AwsV4Signer({ ...access, ...request }).sign()
      const reply = await object.request(
        method,
        signed.url.href,
        Object.fromEntries(signed.headers),
      )
      if (
        'status' in reply &&
        ((reply.status < 500 && reply.status !== 429) || attempt === attemptsMax)
      )
        return reply
      if ('code' in reply && attempt === attemptsMax) {
        throw new ShoalError('unavailable', `cannot reach ${this.#url}`, {
          why: reply.message.replace(/^I\/O on the stream failed: /, ''),
          next: 'check the endpoint, the link, and for https the CA certificate of the target',
        })
      }
      await sleep(backoff.delayMs(attempt))
    }
  }

  #check({ status, text }: ObjectStatus): void {
    if (status >= 200 && status < 300) return
    const why = [`HTTP ${status}`, textOf(text, 'Code'), textOf(text, 'Message')]
      .filter(Boolean)
      .join(': ')
    const { bucket } = this.#place
    if (textOf(text, 'Code') === 'NoSuchBucket')
      throw new ShoalError('not_found', `bucket ${bucket} does not exist`, {
        next: 'check its name, or create it at the provider',
      })
    if (status >= 500 || status === 429)
      throw new ShoalError('unavailable', `${this.#url} has failed`, {
        why,
        next: 'check the health and the free space of that service',
      })
    throw new ShoalError('refused', `bucket ${bucket} has refused a request`, {
      why,
      next: 'check the credentials, their permissions, the region and the clock; to change a target, add it again with --replace',
    })
  }
}

/** Returns the content of each element of this name. S3's replies nest no element in its namesake. */
function elements(xml: string, name: string): string[] {
  return [...xml.matchAll(new RegExp(`<${name}>(.*?)</${name}>`, 'gs'))].map(match => match[1]!)
}

const entities: Record<string, string> = { amp: '&', lt: '<', gt: '>', quot: '"', apos: "'" }

function textOf(xml: string, name: string): string {
  const decode = (whole: string, entity: string) =>
    entity.startsWith('#')
      ? String.fromCodePoint(Number(`0${entity.slice(1)}`))
      : (entities[entity] ?? whole)
  return (elements(xml, name)[0] ?? '').replace(/&(#x[\da-f]{1,5}|#\d{1,6}|\w+);/gi, decode)
}
