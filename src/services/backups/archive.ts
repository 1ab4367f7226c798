// Reads and writes the backups in one target (docs/internals/formats/backup-target.md). It needs
// nothing from the cluster that has written them.
import { createHash, randomInt } from 'node:crypto'
import { ShoalError } from '../../common/errors.ts'
import {
  type BackupObject,
  native,
  type ObjectContent,
  type TransferExport,
  unwrap,
} from '../../native.ts'
import { whileOpen } from '../jobs/job.ts'
import type { Bucket, ObjectEntry } from './bucket.ts'
import { catalogOf, type Entry } from './catalog.ts'
import {
  type BackupId,
  backupsIn,
  type Changes,
  chainPrefix,
  cover,
  isFrom,
  type Manifest,
  manifestKey,
  noteKey,
  notesIn,
  type Part,
  type Position,
  parseChanges,
  parseManifest,
  partPrefix,
  partsIn,
  writerOf,
} from './layout.ts'
import type { Range } from './ranges.ts'

const markerKey = 'shoal-target.json'
/** Release 1.0 left this object in a chain in which it had found damage. */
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
  /** Release 1.0 has found damage in it. */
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
   * Checks that the place is a target, and that the key fits. With `mayCreate`, an empty place becomes one.
   * The backups decide if the marker is missing or names another key: it is the oldest object, and so the
   * first that a bucket's expiry rule removes.
   * @throws ShoalError `not_found` if it is none; `refused` for a wrong key; `unsupported`.
   */
  async checkMarker(mayCreate: boolean): Promise<void> {
    const key_id =
      this.#key &&
      createHash('sha256').update('shoal-backup-key\0').update(this.#key).digest('hex').slice(0, 32)
    const expected = `${JSON.stringify({ format: 1, key_id })}\n`
    const object = new (native().BackupObject)(null, null)
    const found = (await this.bucket.get(markerKey, object)) ? (object.text() ?? '') : null
    if (found === expected) return
    this.#checkFormat(found)
    const manifests = await this.bucket.list('manifests/')
    const ids = backupsIn(manifests)
    const mark = () => this.bucket.put(markerKey, object, object.setText(expected))
    if (await this.#opensAny(ids)) {
      // The credentials may only permit reading.
      if (found === null || mayCreate) await mark().catch(() => undefined)
      return
    }
    if (found !== null || ids.length > 0) throw this.#wrongKeyError(found, manifests)
    if (mayCreate) return mark()
    throw new ShoalError('not_found', `backup target ${this.name} lacks its file ${markerKey}`, {
      next: 'mount its directory on every voter; if the file was deleted, add the target again with --replace',
    })
  }

  #checkFormat(marker: string | null): void {
    const format = Number(/^\{"format":(\d+)[,}]/.exec(marker ?? '')?.[1] ?? 1)
    if (format <= 1) return
    const message = `backup target ${this.name} needs a newer version of Shoal`
    throw new ShoalError('unsupported', message, {
      why: `it has the format ${format}, and this version supports only format 1`,
      next: 'upgrade this cluster, or choose another prefix',
    })
  }

  async #opensAny(ids: readonly BackupId[]): Promise<boolean> {
    for (let at = 0; at < ids.length; at += parallelRequests)
      if ((await this.manifests(ids.slice(at, at + parallelRequests))).some(Boolean)) return true
    return false
  }

  #wrongKeyError(marker: string | null, manifests: readonly ObjectEntry[]): ShoalError {
    const isPlain =
      marker?.includes('"key_id":null') ?? manifests.every(one => !one.key.endsWith('.age'))
    const message = `the key does not fit backup target ${this.name}`
    if (marker?.startsWith('{"format":1,') === false || (isPlain && !this.#key)) {
      return new ShoalError('refused', message, {
        why: `${markerKey} is missing or damaged, and no manifest can be read`,
        next: 'pass the key of these backups with --key-file, or choose another prefix',
      })
    }
    const encrypted = this.#key ? 'encrypted with another key' : 'encrypted, and no key was given'
    return new ShoalError('refused', message, {
      why: `its backups are ${isPlain ? 'not encrypted' : encrypted}`,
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

  /** Returns the backups of other volumes that were captured at one instant with `id`. */
  async othersInGroup(id: BackupId): Promise<BackupId[]> {
    const [manifest] = await this.manifests([id])
    if (!manifest?.group_size) return []
    const namesakes = (await this.backups(null)).filter(one => one.snapshot === id.snapshot)
    return namesakes.filter(
      one => one.volume !== id.volume && writerOf(one.chain) === writerOf(id.chain),
    )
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

  /** Lists the backups of one volume or of all with their state. `damaged` is what the cluster knows. */
  async catalog(volume: string | null, damaged: readonly Position[]): Promise<Entry[]> {
    const ids = await this.backups(volume)
    const notes = notesIn(await this.bucket.list(volume === null ? 'notes/' : `notes/${volume}/`))
    const fulls = ids.filter(one => one.sequence === 0)
    const isMarked = await inParallel(fulls, one =>
      this.bucket.get(`${chainPrefix(one)}${damageName}`, this.newObject()),
    )
    const marked = fulls.filter((_, at) => isMarked[at])
    return catalogOf({ ids, manifests: await this.manifests(ids), notes, marked }, damaged)
  }

  /** Returns the chains of `all`, and those that an abandoned attempt has left without a manifest. */
  async chains(volume: string, all: readonly BackupId[]): Promise<string[]> {
    const folders = await this.bucket.folders(`data/${volume}/`)
    return [...new Set([...all.map(one => one.chain), ...folders])]
  }

  /** Returns the texts of the notes of a chain's backups, by their sequence. */
  async notes({ volume, chain }: Position): Promise<Map<number, string[]>> {
    const all = notesIn(await this.bucket.list(`notes/${volume}/${chain}/`))
    const groups = Map.groupBy(all, one => one.sequence)
    return new Map([...groups].map(([sequence, own]) => [sequence, own.map(one => one.text)]))
  }

  async addNote(at: Position, text: string): Promise<void> {
    const object = new (native().BackupObject)(null, null)
    await this.bucket.put(noteKey(at, text), object, object.setText('\n'))
  }

  /** Removes the notes of a backup that `isRemoved` selects. */
  async removeNotes(at: Position, isRemoved: (text: string) => boolean): Promise<void> {
    for (const text of (await this.notes(at)).get(at.sequence) ?? [])
      if (isRemoved(text)) await this.bucket.delete(noteKey(at, text))
  }

  /** Notes when a backup has passed a check, in place of the previous time. */
  async stamp(at: Position, check: 'verified' | 'restored', time: string): Promise<void> {
    const text = `${check}-${time}`
    await this.addNote(at, text)
    await this.removeNotes(at, other => other.startsWith(check) && other !== text)
  }

  async putChanges(at: Position, identity: string, changes: Changes): Promise<void> {
    const object = this.newObject()
    const key = noteKey(at, `${identity}.changes.json`)
    await this.put(key, object, object.setText(`${JSON.stringify(changes)}\n`))
  }

  /** Returns the ranges that a backup writes. If they are unknown, that may be any. */
  async changes(at: Position, identity: string | null): Promise<Changes> {
    const object = this.newObject()
    const key = this.#suffixed(noteKey(at, `${identity}.changes.json`))
    const found = (await this.bucket.get(key, object)) ? parseChanges(object.text()) : null
    return found ?? { exact: false, ranges: [[0, Number.MAX_SAFE_INTEGER]] }
  }

  /** Loads a part, or returns null if it has disappeared. */
  async load(part: Part): Promise<BackupObject | null> {
    const object = this.newObject()
    return (await this.bucket.get(part.key, object)) ? object : null
  }

  /** Deletes the backups of a chain from `sequence` on. The manifests go first, newest first. */
  async deleteFrom(start: Position, all: readonly BackupId[]): Promise<void> {
    for (const id of all.filter(one => isFrom(one, start)).toReversed())
      await this.bucket.delete(this.#suffixed(manifestKey(id)))
    const notes = await this.bucket.list(`notes/${start.volume}/${start.chain}/`)
    const isDeleted = ({ key }: ObjectEntry) =>
      start.sequence === 0 || (key >= partPrefix(start) && !key.endsWith(damageName))
    const data = await this.bucket.list(chainPrefix(start))
    // The data goes last, because it is what shows an interrupted deletion to the next one.
    for (const entries of [
      notes.filter(one => one.key >= noteKey(start, '')),
      data.filter(isDeleted),
    ])
      await inParallel(entries, one => this.bucket.delete(one.key))
  }

  /** Returns when the lock of each backup ends, or null if it has none. */
  lockEnds(ids: readonly BackupId[]): Promise<(number | null)[]> {
    const { locks } = this.bucket
    return inParallel(
      ids,
      async id => (await locks?.endOf(this.#suffixed(manifestKey(id)))) ?? null,
    )
  }

  /** Returns until when a lock prevents `deleteFrom`, or null if none does. */
  async lockedUntil(start: Position, all: readonly BackupId[]): Promise<number | null> {
    const { locks } = this.bucket
    if (!locks) return null
    const ends = await this.lockEnds(all.filter(one => isFrom(one, start)))
    // An abandoned attempt has parts without a manifest.
    const last = (await this.#dataKeys(start)).findLast(key => key >= partPrefix(start))
    if (last) ends.push(await locks.endOf(last))
    return Math.max(0, ...ends.map(endMs => endMs ?? 0)) || null
  }

  /**
   * Extends the locks of all objects that a restore of `end` needs. The first part comes last, so its lock
   * shows that this has been done. `isForced` does it regardless.
   */
  async extendLocks(end: BackupId, all: readonly BackupId[], isForced = false): Promise<void> {
    const { locks } = this.bucket
    if (!locks) return
    const endMs = locks.nextEndMs()
    const bound = partPrefix({ ...end, sequence: end.sequence + 1 })
    const ids = all.filter(one => one.chain === end.chain && one.sequence <= end.sequence)
    const [first, ...others] = [
      ...(await this.#dataKeys(end)).filter(key => key < bound),
      ...ids.map(id => this.#suffixed(manifestKey(id))),
    ]
    if (!isForced && (await locks.endOf(first!)) === endMs) {
      // An intruder could extend the first lock alone, and wait for the others to end.
      const sample = others[randomInt(Math.max(others.length, 1))] ?? first!
      // A pin extends only the start of a chain. The last manifest may just have been written.
      const ends = await inParallel([sample, ...others.slice(-2)], key => locks.endOf(key))
      if (ends.every(one => (one ?? 0) >= endMs)) return
    }
    await inParallel(others, key => locks.extend(key, endMs))
    await locks.extend(first!, endMs)
  }

  async #dataKeys(of: Position): Promise<string[]> {
    return (await this.bucket.list(chainPrefix(of))).map(one => one.key).sort()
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
