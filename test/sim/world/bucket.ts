// An S3 bucket in memory, with optional versioning and object lock. The product's own S3 client talks to
// it. It can be slow, down, full or unreliable, and the intruder edits its versions directly.
import type { ObjectStatus } from '../../../src/native.ts'
import type { Process } from './scheduler.ts'
import type { World } from './world.ts'

/** One version of an object. A delete marker has no body. Times are in ms since the Unix epoch. */
export interface Version {
  readonly id: string
  readonly key: string
  readonly body: string | null
  /** The date that the server reports. */
  readonly timeMs: number
  /** Whether a cluster has written it, and not the intruder. */
  readonly isGenuine: boolean
  lockEndMs: number
}

/** What is wrong with the service. An `unreliable` one fails some requests, before or after their effect. */
export type BucketFault = 'slow' | 'down' | 'full' | 'unreliable' | 'no_deletes'

/** A cluster has `deleted` a version. The intruder has `destroyed` it, or `corrupted` it at the same size. */
export type Change = 'added' | 'deleted' | 'destroyed' | 'corrupted'

interface Request {
  method: string
  key: string
  query: URLSearchParams
  headers: Record<string, string>
  body: string
}

const clockSkewMsMax = 900_000
const ok = (text = ''): ObjectStatus => ({ status: 200, text })
const error = (status: number, code: string): ObjectStatus => ({
  status,
  text: `<Error><Code>${code}</Code></Error>`,
})

/** Owns the objects of one bucket. */
export class SimBucket {
  readonly name: string
  readonly hasLocks: boolean
  /** The versions of each key, oldest first. Without locks, there is one. */
  readonly objects = new Map<string, Version[]>()
  /** Each is called after a version has been added or removed. */
  readonly observers: ((version: Version, change: Change) => void)[] = []
  fault: BucketFault | null = null
  /** The uploads of the keys that begin with this fail. */
  refusedPrefix: string | null = null
  /** The uploads of the keys that begin with one of these take that many ms longer. */
  readonly uploadDelaysMs = new Map<string, number>()
  readonly #world: World
  #versions = 0

  constructor(world: World, name: string, hasLocks: boolean) {
    this.#world = world
    this.name = name
    this.hasLocks = hasLocks
    world.buckets.set(name, this)
  }

  /** Returns the reply, or null if the connection fails. A request takes effect even if its client dies. */
  request(client: Process, request: Request): Promise<ObjectStatus | null> {
    const world = this.#world
    const { dice } = world
    const latencyMs = this.fault === 'slow' ? dice.between(100, 3_000) : dice.between(1, 10)
    const isSkewed = Math.abs(client.nowMs() - world.nowMs) > clockSkewMsMax
    const answer = () => {
      const fails = () => this.fault === 'unreliable' && dice.chance(0.25)
      if (this.fault === 'down') return null
      if (isSkewed) return error(403, 'RequestTimeTooSkewed')
      if (fails()) return error(503, 'SlowDown')
      const isRefused = this.refusedPrefix !== null && request.key.startsWith(this.refusedPrefix)
      if (isRefused && request.method === 'PUT') return error(403, 'AccessDenied')
      const reply = this.#answer(request)
      return fails() ? null : reply
    }
    world.step(latencyMs)
    return new Promise(resolve => {
      world.outside.after(latencyMs + this.#delayMsOf(request), () => {
        const reply = answer()
        const { method, key, query } = request
        world.trace(client.name, () => {
          return `${method} ${this.name}/${key} ${decodeURIComponent(`${query}`)}: ${reply?.status}`
        })
        client.deliver(() => resolve(reply))
      })
    })
  }

  /** Stores a version. Without locks, it replaces the object. */
  add(fields: Omit<Version, 'id'>): void {
    const version = { ...fields, id: `v${++this.#versions}` }
    const earlier = this.objects.get(version.key) ?? []
    this.objects.set(version.key, [...(this.hasLocks ? earlier : []), version])
    this.#notify(version, 'added')
    for (const old of this.hasLocks ? [] : earlier) {
      const damage = old.body?.length === version.body?.length ? 'corrupted' : 'destroyed'
      this.#notify(old, version.isGenuine ? 'deleted' : damage)
    }
  }

  /** Removes a version, unless it is locked. `change` says whether a cluster or the intruder asks. */
  remove(version: Version, change: 'deleted' | 'destroyed'): boolean {
    if (version.lockEndMs > this.#world.nowMs) return false
    const left = this.objects.get(version.key)!.filter(one => one !== version)
    if (left.length > 0) this.objects.set(version.key, left)
    else this.objects.delete(version.key)
    const isHidden =
      change === 'destroyed' && left.some(one => one.body?.length === version.body?.length)
    this.#notify(version, isHidden ? 'corrupted' : change)
    return true
  }

  #delayMsOf({ method, key }: Request): number {
    const delayed = [...this.uploadDelaysMs].find(([prefix]) => key.startsWith(prefix))
    return method === 'PUT' && delayed ? delayed[1] : 0
  }

  #notify(version: Version, change: Change): void {
    for (const observer of this.observers) this.#world.mustNotThrow(() => observer(version, change))
  }

  #answer(request: Request): ObjectStatus {
    const { method, key, query } = request
    if (key === '') return ok(this.#list(query))
    const id = query.get('versionId')
    const versions = this.objects.get(key) ?? []
    const version = id === null ? versions.at(-1) : versions.find(one => one.id === id)
    if (method === 'PUT' && !query.has('retention')) return this.#put(request, version)
    if (method === 'DELETE') return this.#delete(key, version, id !== null)
    if (typeof version?.body !== 'string') return error(404, id ? 'NoSuchVersion' : 'NoSuchKey')
    return query.has('retention') ? this.#retention(request, version) : ok(version.body)
  }

  #put({ key, headers, body }: Request, current: Version | undefined): ObjectStatus {
    const until = headers['x-amz-object-lock-retain-until-date']
    if (this.fault === 'full') return error(507, 'QuotaExceeded')
    if (until && !this.hasLocks) return error(400, 'InvalidRequest')
    if (headers['if-none-match'] && typeof current?.body === 'string')
      return error(412, 'PreconditionFailed')
    const lockEndMs = until ? Date.parse(until) : 0
    this.add({ key, body, timeMs: this.#world.nowMs, isGenuine: true, lockEndMs })
    return ok()
  }

  #delete(key: string, version: Version | undefined, isOfVersion: boolean): ObjectStatus {
    if (this.fault === 'no_deletes') return error(403, 'AccessDenied')
    if (this.hasLocks && !isOfVersion)
      this.add({ key, body: null, timeMs: this.#world.nowMs, isGenuine: true, lockEndMs: 0 })
    else if (version && !this.remove(version, 'deleted')) return error(403, 'ObjectLocked')
    return ok()
  }

  #retention({ method, body }: Request, version: Version): ObjectStatus {
    if (method === 'GET') {
      if (version.lockEndMs === 0) return error(404, 'NoSuchObjectLockConfiguration')
      const until = new Date(version.lockEndMs).toISOString()
      return ok(`<Mode>COMPLIANCE</Mode><RetainUntilDate>${until}</RetainUntilDate>`)
    }
    const endMs = Date.parse(/<RetainUntilDate>(.*?)</.exec(body)![1]!)
    if (endMs < version.lockEndMs) return error(403, 'AccessDenied')
    version.lockEndMs = endMs
    return ok()
  }

  #list(query: URLSearchParams): string {
    const [prefix, withVersions] = [query.get('prefix') ?? '', query.has('versions')]
    const keys = [...this.objects.keys()].filter(key => key.startsWith(prefix)).sort()
    const rows = keys.flatMap(key => {
      const all = this.objects.get(key)!
      const shown = withVersions ? all.toReversed() : all.slice(-1).filter(one => one.body !== null)
      const folderEnd = query.has('delimiter') ? key.indexOf('/', prefix.length) + 1 : 0
      const folder = `<CommonPrefixes><Prefix>${key.slice(0, folderEnd)}</Prefix></CommonPrefixes>`
      return shown.map(one => (folderEnd > 0 ? folder : rowOf(one, withVersions)))
    })
    const root = withVersions ? 'ListVersionsResult' : 'ListBucketResult'
    return `<${root}>${[...new Set(rows)].join('')}</${root}>`
  }
}

function rowOf({ key, body, id, timeMs }: Version, asVersion: boolean): string {
  const common = `<Key>${key}</Key><Size>${body?.length ?? 0}</Size><ETag>${id}</ETag>`
  if (!asVersion) return `<Contents>${common}</Contents>`
  const kind = body === null ? 'DeleteMarker' : 'Version'
  const date = `<LastModified>${new Date(timeMs).toISOString()}</LastModified>`
  return `<${kind}>${common}<VersionId>${id}</VersionId>${date}</${kind}>`
}
