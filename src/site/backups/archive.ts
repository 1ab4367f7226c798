// Reads and writes the backups in one target (docs/internals/formats/backup-target.md). It needs
// nothing from the cluster that has written them.
import { createHash } from 'node:crypto'
import { ShoalError } from '../../common/errors.ts'
import {
  type BackupObject,
  native,
  type ObjectContent,
  type TransferExport,
  unwrap,
} from '../../native.ts'
import { whileOpen } from '../job.ts'
import type { Bucket, ObjectEntry } from './bucket.ts'
import {
  type BackupId,
  backupsIn,
  chainPrefix,
  cover,
  type Manifest,
  manifestKey,
  type Part,
  parseManifest,
  partPrefix,
  partsIn,
  type Range,
} from './layout.ts'

const markerKey = 'shoal-target.json'
/** `backup verify` leaves this object in a chain, so that no further backup builds on it. */
const damageName = 'damaged'
const parallelRequests = 8

/** What the listing of a chain shows of one backup. The manifest is null if it is missing or damaged. */
export interface Link {
  sequence: number
  manifest: Manifest | null
  identity: string | null
  parts: Part[]
  /** The ranges whose objects are missing or have the wrong size. */
  gaps: Range[]
}

/** A chain up to one of its backups. `size` is that of the volume at its end, or 0 if it is unknown. */
export interface Chain {
  links: Link[]
  size: number
  /** Every manifest and every part exists. Their content has not been read. */
  isComplete: boolean
  /** An earlier verification has found damage. */
  isMarked: boolean
}

/** One backup target. */
export class Archive {
  readonly name: string
  readonly bucket: Bucket
  readonly #key: Buffer | null

  /** `key` is the age identity of an encrypted target. */
  constructor(name: string, bucket: Bucket, key: Buffer | null) {
    this.name = name
    this.bucket = bucket
    this.#key = key
  }

  /**
   * Checks that the place is a target, and that the key fits. With `mayCreate`, it makes it one.
   * @throws ShoalError `not_found` if it is none; `refused` for a wrong key.
   */
  async checkMarker(mayCreate: boolean): Promise<void> {
    const key_id =
      this.#key &&
      createHash('sha256').update('shoal-backup-key\0').update(this.#key).digest('hex').slice(0, 32)
    const expected = `${JSON.stringify({ format: 1, key_id })}\n`
    const object = new (native().BackupObject)(null, null)
    if (!(await this.bucket.get(markerKey, object))) {
      if (mayCreate) return this.bucket.put(markerKey, object, object.setText(expected))
      throw new ShoalError('not_found', `backup target ${this.name} lacks its file ${markerKey}`, {
        next: 'mount its directory on every voter; if the file was deleted, add the target again with --replace',
      })
    }
    const found = object.text() ?? ''
    if (found === expected) return
    const format = Number(/^\{"format":(\d+)[,}]/.exec(found)?.[1])
    if (format > 1) {
      throw new ShoalError(
        'unsupported',
        `backup target ${this.name} needs a newer version of Shoal`,
        {
          why: `it has the format ${format}, and this version supports only format 1`,
          next: 'upgrade this cluster, or choose another prefix',
        },
      )
    }
    const isPlain = found.includes('"key_id":null')
    const why = !found.startsWith('{"format":1,')
      ? `${markerKey} is damaged`
      : isPlain
        ? 'its backups are not encrypted'
        : 'its backups are encrypted with another key'
    throw new ShoalError('refused', `the key does not fit backup target ${this.name}`, {
      why,
      next: isPlain
        ? 'omit --key-file, or choose another prefix'
        : 'pass the key of these backups with --key-file, or choose another prefix',
    })
  }

  /** Returns an empty object that this target's key encrypts. `limit` is in bytes per second. */
  newObject(limit: number | null = null): BackupObject {
    return new (native().BackupObject)(this.#key, limit)
  }

  /** Stores an object, and adds the suffix for encryption to its key. */
  put(key: string, object: BackupObject, content: ObjectContent): Promise<void> {
    return this.bucket.put(this.#suffixed(key), object, content)
  }

  /** Lists the complete backups of one volume or of all, in order. */
  async backups(volume: string | null): Promise<BackupId[]> {
    return backupsIn(
      await this.bucket.list(volume === null ? 'manifests/' : `manifests/${volume}/`),
    )
  }

  /** Returns the manifest of each backup, or null for one that is damaged. */
  manifests(ids: readonly BackupId[]): Promise<(Manifest | null)[]> {
    return inParallel(ids, async id => {
      const object = this.newObject()
      const exists = await this.bucket.get(this.#suffixed(manifestKey(id)), object)
      return exists ? parseManifest(object.text(), id) : null
    })
  }

  async putManifest(manifest: Manifest): Promise<void> {
    const object = this.newObject()
    await this.put(
      manifestKey(manifest),
      object,
      object.setText(`${JSON.stringify(manifest, null, 2)}\n`),
    )
  }

  /** Lists the objects that a restore of `end` needs. `all` are the backups of its volume. */
  async chain(end: BackupId, all: readonly BackupId[]): Promise<Chain> {
    // A backup that was cancelled just as it completed may share its position with the next one.
    const isNeeded = (one: BackupId) => one.sequence < end.sequence || one.snapshot === end.snapshot
    const ids = all.filter(one => one.chain === end.chain && isNeeded(one))
    const [manifests, entries] = await Promise.all([
      this.manifests(ids),
      this.bucket.list(chainPrefix(end)),
    ])
    const folders = Map.groupBy(entries, one => one.key.slice(0, partPrefix(end).length))
    const links: Link[] = []
    let size = 0
    // Each manifest names its predecessor, which tells a complete backup from an abandoned attempt.
    for (let sequence = end.sequence; sequence >= 0; sequence--) {
      const own = folders.get(partPrefix({ ...end, sequence })) ?? []
      const wanted = links[0]?.manifest?.from
      const manifest =
        manifests.find(one => one?.sequence === sequence && (!wanted || one.identity === wanted)) ??
        null
      const identity = manifest?.identity ?? wanted ?? soleIdentity(own)
      const parts = identity ? partsIn(own, partPrefix({ ...end, sequence }, identity)) : []
      size ||= Math.max(
        manifest?.size ?? parts.at(-1)?.end ?? 0,
        ...manifests.map(one => one?.size ?? 0),
      )
      links.unshift({ sequence, manifest, identity, ...cover(parts, manifest?.size ?? size) })
    }
    const isComplete = links.every(link => link.manifest && link.gaps.length === 0)
    return {
      links,
      size,
      isComplete,
      isMarked: entries.some(one => one.key === `${chainPrefix(end)}${damageName}`),
    }
  }

  /** Lists the stored parts of the snapshot `identity`, and their gaps within `size` bytes. */
  async parts(id: BackupId, identity: string, size: number): Promise<Pick<Link, 'parts' | 'gaps'>> {
    const prefix = partPrefix(id, identity)
    return cover(partsIn(await this.bucket.list(prefix), prefix), size)
  }

  async markDamaged(id: BackupId): Promise<void> {
    const object = new (native().BackupObject)(null, null)
    await this.bucket.put(`${chainPrefix(id)}${damageName}`, object, object.setText('damaged\n'))
  }

  /** Loads a part, or returns null if it has disappeared. */
  async load(part: Part): Promise<BackupObject | null> {
    const object = this.newObject()
    return (await this.bucket.get(part.key, object)) ? object : null
  }

  /** Deletes the backups of a chain from `sequence` on. The manifests go first, newest first. */
  async deleteFrom(start: Omit<BackupId, 'snapshot'>, all: readonly BackupId[]): Promise<void> {
    const ids = all.filter(one => one.chain === start.chain && one.sequence >= start.sequence)
    for (const id of ids.toReversed()) await this.bucket.delete(this.#suffixed(manifestKey(id)))
    const isDeleted = ({ key }: ObjectEntry) =>
      start.sequence === 0 || (key >= partPrefix(start) && !key.endsWith(damageName))
    const entries = (await this.bucket.list(chainPrefix(start))).filter(isDeleted)
    await inParallel(entries, one => this.bucket.delete(one.key))
  }

  #suffixed(key: string): string {
    return this.#key ? `${key}.age` : key
  }
}

/** Verifies a loaded part, and applies it if there is a `target`. Returns false if it is damaged. */
export async function unpackPart(
  object: BackupObject | null,
  { identity }: Link,
  part: Part,
  target: TransferExport | null,
  signal: AbortSignal,
): Promise<boolean> {
  if (!object) return false
  const result = await whileOpen(object, signal, () =>
    object.unpack(identity!, part.start, part.end, target),
  )
  if ('code' in result && result.code === 'bad_request') return false
  unwrap(result)
  return true
}

function soleIdentity(entries: readonly ObjectEntry[]): string | null {
  const all = new Set(entries.flatMap(one => /\.([0-9a-f]{32})\/[^/]+$/.exec(one.key)?.[1] ?? []))
  return all.size === 1 ? [...all][0]! : null
}

async function inParallel<T, R>(items: readonly T[], work: (item: T) => Promise<R>): Promise<R[]> {
  const results: R[] = []
  for (let at = 0; at < items.length; at += parallelRequests)
    results.push(...(await Promise.all(items.slice(at, at + parallelRequests).map(work))))
  return results
}
