// A small S3 server on loopback with versions and object lock, whose state a test can change as an intruder
// would: it adds versions with any date and any lock. It checks no signatures, and has one bucket.
import { once } from 'node:events'
import { createServer, type IncomingHttpHeaders } from 'node:http'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'

/** A version of an object. One without a body is a delete marker. */
export interface StoredVersion {
  key: string
  id: string
  body: Buffer | null
  timeMs: number
  lock?: { mode: string; endMs: number } | undefined
  /** Whether the object is in an archive class, and cannot be read. */
  isArchived?: boolean
}

type Reply = [status: number, body: string | Buffer]

const errorOf = (status: number, code: string): Reply => [
  status,
  `<Error><Code>${code}</Code></Error>`,
]
const isLocked = ({ lock }: StoredVersion) => (lock?.endMs ?? 0) > Date.now()
const elementOf = (xml: string, name: string) => new RegExp(`<${name}>([^<]*)`).exec(xml)?.[1] ?? ''

/** The server. Keys are relative to its bucket. */
export class HostileStore {
  /** In the order in which they were added. */
  versions: StoredVersion[] = []
  /** Selects the requests that are denied. */
  denies: (method: string, key: string) => boolean = () => false
  #count = 0
  readonly #server = createServer(async (request, response) => {
    const url = new URL(request.url!, 'http://localhost')
    const key = decodeURIComponent(url.pathname).split('/').slice(2).join('/')
    const body = await buffer(request)
    const [status, reply] = this.denies(request.method!, key)
      ? errorOf(403, 'AccessDenied')
      : this.#answer(request.method!, key, url.searchParams, request.headers, body)
    response.writeHead(status, { 'content-length': Buffer.byteLength(reply) }).end(reply)
  })

  get endpoint(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`
  }

  async start(): Promise<void> {
    await once(this.#server.listen(0, '127.0.0.1'), 'listening')
  }

  stop(): void {
    this.#server.close()
    this.#server.closeAllConnections()
  }

  /** Adds a version, by default with the present date and without a lock. */
  add(key: string, body: Buffer | string | null, more: Partial<StoredVersion> = {}): StoredVersion {
    const content = typeof body === 'string' ? Buffer.from(body) : body
    const version = { key, id: `v${++this.#count}`, body: content, timeMs: Date.now(), ...more }
    this.versions.push(version)
    return version
  }

  /** Returns the versions whose keys match. */
  find(pattern: string): StoredVersion[] {
    return this.versions.filter(one => new RegExp(pattern).test(one.key))
  }

  /** Removes versions, whatever their locks. */
  remove(removed: readonly StoredVersion[]): void {
    this.versions = this.versions.filter(one => !removed.includes(one))
  }

  #answer(
    method: string,
    key: string,
    query: URLSearchParams,
    headers: IncomingHttpHeaders,
    body: Buffer,
  ): Reply {
    if (key === '') return [200, this.#list(query)]
    const id = query.get('versionId')
    if (id === null && method === 'PUT') return this.#put(key, headers, body)
    if (id === null && method === 'DELETE') {
      this.add(key, null)
      return [204, '']
    }
    const found = this.versions.findLast(one => one.key === key && one.id === (id ?? one.id))
    if (!found || (!found.body && method !== 'DELETE')) return errorOf(404, 'NoSuchKey')
    if (query.has('retention')) return this.#retention(found, method === 'PUT' ? `${body}` : null)
    if (method === 'GET')
      return found.isArchived ? errorOf(403, 'InvalidObjectState') : [200, found.body!]
    if (isLocked(found)) return errorOf(403, 'AccessDenied')
    this.remove([found])
    return [204, '']
  }

  #put(key: string, headers: IncomingHttpHeaders, body: Buffer): Reply {
    const mode = headers['x-amz-object-lock-mode'] as string | undefined
    const endMs = Date.parse(`${headers['x-amz-object-lock-retain-until-date']}`)
    // The API reference of S3 requires one of these headers with a lock.
    if (mode && !headers['content-md5'] && !headers['x-amz-sdk-checksum-algorithm'])
      return errorOf(400, 'InvalidRequest')
    this.add(key, body, { lock: mode ? { mode, endMs } : undefined })
    return [200, '']
  }

  #retention(version: StoredVersion, wanted: string | null): Reply {
    const { lock } = version
    if (wanted === null) {
      if (!lock) return errorOf(404, 'NoSuchObjectLockConfiguration')
      const until = new Date(lock.endMs).toISOString()
      return [
        200,
        `<Retention><Mode>${lock.mode}</Mode><RetainUntilDate>${until}</RetainUntilDate></Retention>`,
      ]
    }
    const endMs = Date.parse(elementOf(wanted, 'RetainUntilDate'))
    if (endMs < (lock?.endMs ?? 0)) return errorOf(403, 'AccessDenied')
    version.lock = { mode: elementOf(wanted, 'Mode'), endMs }
    return [200, '']
  }

  #list(query: URLSearchParams): string {
    const prefix = query.get('prefix') ?? ''
    const all = this.versions.filter(one => one.key.startsWith(prefix))
    const current = [...new Map(all.map(one => [one.key, one])).values()].filter(one => one.body)
    const hasVersions = query.has('versions')
    const rowOf = ({ key, id, body, timeMs }: StoredVersion) => {
      const folder = query.has('delimiter') && /^[^/]*\//.exec(key.slice(prefix.length))?.[0]
      if (folder) return `<CommonPrefixes><Prefix>${prefix}${folder}</Prefix></CommonPrefixes>`
      const kind = !hasVersions ? 'Contents' : body ? 'Version' : 'DeleteMarker'
      const date = `<LastModified>${new Date(timeMs).toISOString()}</LastModified>`
      return `<${kind}><Key>${key}</Key><VersionId>${id}</VersionId>${date}<Size>${body?.length ?? 0}</Size></${kind}>`
    }
    const rows = new Set((hasVersions ? all.toReversed() : current).map(rowOf))
    const root = hasVersions ? 'ListVersionsResult' : 'ListBucketResult'
    return `<${root}><IsTruncated>false</IsTruncated>${[...rows].join('')}</${root}>`
  }
}
