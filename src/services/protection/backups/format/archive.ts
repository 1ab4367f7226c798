// Reads and writes the backups in one target (docs/internals/formats/backup-target.md). It needs nothing
// from the cluster that has written them, and trusts no object before that has passed its checks.
import { createHash } from 'node:crypto'
import { ShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import type { Bucket, ObjectEntry } from '../../../buckets/bucket.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import { catalogOf, type Entry, imageKey, lostBackups, trustedNotes } from './catalog.ts'
import {
  type BackupId,
  type Changes,
  chainPrefix,
  claimsIn,
  type ImageBackup,
  isDeletionNote,
  isFrom,
  type Manifest,
  manifestPrefix,
  noteKey,
  type Part,
  type PartDigests,
  type Position,
  parseChanges,
  partPrefix,
  partsIn,
  writerOf,
} from './layout.ts'
import { ManifestCache } from './manifest-cache.ts'
import { type ManifestRecord, Manifests } from './manifests.ts'
import { Marker, markerKey } from './marker.ts'
import { Notes } from './notes.ts'
import { inParallel, Objects, type Reporter, tryAll } from './objects.ts'
import { type Coverage, Parts } from './parts.ts'

/** The name of the object with which release 1.0 marked a chain in which it had found damage. */
const damageName = 'damaged'

const anyChanges: Changes = { exact: false, ranges: [[0, Number.MAX_SAFE_INTEGER]] }

/** The most images beneath a chain. It exceeds the depth of any clone, and ends a forged circle. */
const imagesMax = 16

const ignore = async () => undefined
const silent: Reporter = { rejected: ignore, missing: ignore, withheld: ignore, deleted: ignore }

/** What the listing of a chain shows of one backup. The manifest is null if it is missing or damaged. */
export interface Link extends Coverage {
  at: Position
  /** Its position in the chain. The backups of an image count from a negative number up to -1. */
  sequence: number
  manifest: Manifest | null
  isSigned: boolean
  identity: string | null
  /** The further objects that are named like its parts. An interrupted attempt may have left them. */
  extras: Part[]
}

/** A chain up to one of its backups. `size` is that of the volume at its end, or 0 if it is unknown. */
export interface Chain {
  links: Link[]
  /** The backup on which the chain of a clone builds. */
  image?: ImageBackup | undefined
  /** The backups that `image` consists of, oldest first. */
  inherited: Link[]
  size: number
  /** Every manifest and every part exists, also of the image. Their content has not been read. */
  isComplete: boolean
  /** Release 1.0 has found damage in it. */
  isMarked: boolean
}

/** Returns all backups that a restore of a chain reads, oldest first. */
export function linksOf({ inherited, links }: Chain): Link[] {
  return [...inherited, ...links]
}

/** What a deletion must ask before it removes anything. */
export interface DeletionGuard {
  /** Whether a job may claim one of the backups as its image at this moment. */
  isContended: boolean
  /** Throws to abandon the deletion. */
  check(): Promise<void>
}

/** One backup target. It remembers the manifests that it has read, so use it for one job. */
export class Archive {
  readonly name: string
  readonly bucket: Bucket
  readonly objects: Objects
  readonly marker: Marker
  readonly manifests: Manifests
  readonly parts: Parts
  readonly notes: Notes

  /**
   * Gives access to the backups in `bucket`. `key` is the age identity of an encrypted target.
   * `cache` has the manifests of earlier jobs.
   */
  constructor(
    name: string,
    bucket: Bucket,
    key: Buffer | null,
    reporter = silent,
    cache = new ManifestCache(),
  ) {
    this.name = name
    this.bucket = bucket
    this.objects = new Objects(bucket, key, reporter)
    this.manifests = new Manifests(this.objects, cache)
    this.marker = new Marker(name, this.objects, this.manifests, key)
    this.parts = new Parts(this.objects)
    this.notes = new Notes(this.objects)
  }

  /**
   * Lists the backups of one volume or of all in order, with their state, and reports those that are lost.
   * `damaged` is what the cluster knows. The list includes the entries that are not backups, or `isVoid`.
   */
  async catalog(volume: string | null, damaged: readonly Position[] = []): Promise<Entry[]> {
    const { entries, lost } = await this.#survey(volume, damaged)
    if (lost.length > 0) await this.objects.reporter.missing(lost)
    return entries
  }

  /** Returns the backups of a volume that its newest manifest lists, and that have disappeared. */
  async lost(volume: string): Promise<BackupId[]> {
    return (await this.#survey(volume, [])).lost
  }

  /** Notes a lost backup as deleted, with those before it in its chain that are gone too. */
  async acceptLoss(lost: Position): Promise<void> {
    const left = (await this.backups(lost.volume)).findLast(one => one.chain === lost.chain)
    await this.notes.add({ ...lost, sequence: (left?.sequence ?? -1) + 1 }, 'deleted')
  }

  /** `within` is a volume, `VOLUME/CHAIN`, or null for all. `depth` counts the images above it. */
  async #survey(
    within: string | null,
    damaged: readonly Position[],
    depth = 0,
  ): Promise<{ entries: Entry[]; lost: BackupId[] }> {
    const folder = within === null ? '' : `${within}/`
    const records = await this.manifests.read(`manifests/${folder}`)
    // A deletion is noted before it begins, so the notes are listed after the manifests.
    const notes = trustedNotes(await this.notes.list(`notes/${folder}`), records)
    const oldFulls = records.filter(one => one.id.sequence === 0 && isOfRelease1(one.manifest))
    const isMarked = await inParallel(oldFulls, one => this.#isMarked(one.id))
    const marked = oldFulls.filter((_, at) => isMarked[at]).map(one => one.id)
    const images = new Map<string, Entry>()
    const named = depth < imagesMax ? records.flatMap(one => one.manifest?.image ?? []) : []
    for (const chain of new Set(named.map(one => `${one.volume}/${one.chain}`)))
      for (const one of (await this.#survey(chain, damaged, depth + 1)).entries)
        if (one.manifest) images.set(imageKey(one.manifest), one)
    const entries = catalogOf({ records, notes, marked, images }, damaged, this.bucket)
    return { entries, lost: lostBackups(entries, notes, this.objects.signer.hasKey) }
  }

  /**
   * Lists the backups of a volume, or with null those of all volumes. Unlike `catalog`, it omits
   * names that are not backups.
   */
  async backups(volume: string | null): Promise<Entry[]> {
    return (await this.catalog(volume)).filter(one => !one.isVoid)
  }

  /** Returns the backups of other volumes that were captured at one instant with `entry`. */
  async othersInGroup({ manifest, ...id }: Entry): Promise<Entry[]> {
    if (!manifest?.group_size) return []
    const namesakes = (await this.backups(null)).filter(one => one.snapshot === id.snapshot)
    return namesakes.filter(
      one => one.volume !== id.volume && writerOf(one.chain) === writerOf(id.chain),
    )
  }

  /**
   * Lists the objects that a restore of `end` needs. The manifests from the position `rereadFrom` on are
   * downloaded even if they are known, which shows whether they can still be read.
   * @throws ShoalError `refused` if the server withholds one of its manifests.
   */
  chain(end: BackupId, rereadFrom = 0): Promise<Chain> {
    return this.#chain(end, rereadFrom, { depth: 0, sizeMin: 0 })
  }

  /**
   * Lists the objects for the restore of `end` into a volume of `size` bytes. Without the last manifest, the
   * chain has that size, so that all that is gone counts as a gap and not as a hole.
   */
  async chainInto(end: BackupId, size: number): Promise<Chain> {
    const chain = await this.chain(end)
    if (chain.links.at(-1)!.manifest || chain.size >= size) return chain
    return this.#chain(end, 0, { depth: 0, sizeMin: size })
  }

  /** `sizeMin` is the size of a chain whose manifests are all lost. `depth` is as for `#survey`. */
  async #chain(
    end: BackupId,
    rereadFrom: number,
    { depth, sizeMin }: { depth: number; sizeMin: number },
  ): Promise<Chain> {
    // A backup that was cancelled just as it completed may share its position with the next one.
    const isNeeded = (one: BackupId) =>
      one.sequence < end.sequence ||
      (one.sequence === end.sequence && one.snapshot === end.snapshot)
    const [records, entries] = await Promise.all([
      this.manifests.readWhole(manifestPrefix(end), isNeeded, rereadFrom),
      this.objects.list(chainPrefix(end)),
    ])
    const chosen = linkedRecords(records, end.sequence)
    const folders = Map.groupBy(entries, one => one.key.slice(0, partPrefix(end).length))
    const links: Link[] = []
    let size = chosen.reduce((max, one) => Math.max(max, one?.manifest?.size ?? 0), sizeMin)
    for (let sequence = end.sequence; sequence >= 0; sequence--) {
      const { manifest = null, isSigned = false } = chosen[sequence] ?? {}
      const all = folders.get(partPrefix({ ...end, sequence })) ?? []
      const identity = manifest?.identity ?? links[0]?.manifest?.from ?? soleIdentity(all)
      const prefix = partPrefix({ ...end, sequence }, identity ?? undefined)
      const own = identity ? all.filter(one => one.key.startsWith(prefix)) : []
      const named = partsIn(own)
      if (sequence === end.sequence && !manifest) size = Math.max(size, named.at(-1)?.end ?? 0)
      const coverage = manifest?.parts
        ? this.parts.listed(own, prefix, manifest.parts, manifest.size)
        : await this.parts.unlisted(own, identity!, manifest?.size ?? size)
      const used = new Map(coverage.parts.map(one => [one.key, one.bytes]))
      await this.objects.reject(own.filter(one => (used.get(one.key) ?? one.bytes) !== one.bytes))
      const extras = named.filter(one => !used.has(one.key))
      const at = { volume: end.volume, chain: end.chain, sequence }
      links.unshift({ at, sequence, manifest, isSigned, identity, ...coverage, extras })
    }
    const first = links.find(link => link.manifest)
    const image = first?.manifest?.image
    const inherited = image ? await this.#inherited(image, first.isSigned, depth) : []
    const isComplete = [...inherited, ...links].every(
      link => link.manifest && link.gaps.length === 0,
    )
    const hasMark = entries.some(one => one.key === `${chainPrefix(end)}${damageName}`)
    const isMarked = hasMark && isOfRelease1(links[0]!.manifest)
    return { links, image, inherited, size, isComplete, isMarked }
  }

  /**
   * Lists the backups of an image. Unless the last is the one that the clone names, and as trustworthy, the
   * image counts as lost: what is left of it could have any content, such as an earlier state.
   */
  async #inherited(image: ImageBackup, needsSignature: boolean, depth: number): Promise<Link[]> {
    const { volume, chain, sequence, identity, size } = image
    const found =
      depth < imagesMax
        ? await this.#chain(image, Infinity, { depth: depth + 1, sizeMin: size })
        : null
    const all = found ? linksOf(found) : []
    const last = all.at(-1)
    if (last?.manifest?.identity === identity && (last.isSigned || !needsSignature))
      return all.map((link, at) => ({ ...link, sequence: at - all.length }))
    const nothing = { manifest: null, isSigned: false, identity: null, parts: [], extras: [] }
    return [{ at: { volume, chain, sequence }, sequence: -1, ...nothing, gaps: [[0, size]] }]
  }

  /** Lists those of the parts in `digests` that are stored for the snapshot `identity` of `size` bytes. */
  async stored(
    id: Position,
    identity: string,
    digests: PartDigests,
    size: number,
  ): Promise<Coverage> {
    const prefix = partPrefix(id, identity)
    return this.parts.listed(await this.objects.list(prefix), prefix, digests, size)
  }

  /** Returns the chains of `all`, and those that an abandoned attempt has left without a manifest. */
  async chains(volume: string, all: readonly BackupId[]): Promise<string[]> {
    const known = new Set(all.map(one => one.chain))
    const others = (await this.bucket.folders(`data/${volume}/`)).filter(one => !known.has(one))
    // Some servers keep listing the folder of a deleted chain.
    const objects = await inParallel(others, chain => this.bucket.list(`data/${volume}/${chain}/`))
    return [...known, ...others.filter((_, at) => objects[at]!.length > 0)]
  }

  /** Returns the texts of the trusted notes of a chain's backups, by their sequence. */
  async notesOf(at: Position): Promise<Map<number, string[]>> {
    const all = await this.notes.list(`notes/${at.volume}/${at.chain}/`)
    const isSigned = all.every(one => one.isSigned)
    const records = isSigned ? [] : await this.manifests.read(manifestPrefix(at))
    const groups = Map.groupBy(trustedNotes(all, records), one => one.sequence)
    return new Map([...groups].map(([sequence, own]) => [sequence, own.map(one => one.text)]))
  }

  /** Stores the ranges that a backup writes, and returns their digest for its manifest. */
  async putChanges(at: Position, identity: string, changes: Changes): Promise<string> {
    const text = `${JSON.stringify(changes)}\n`
    await this.objects.putText(noteKey(at, `${identity}.changes.json`), text)
    return sha256(text)
  }

  /**
   * Returns the ranges that a backup writes. That may be any, unless its manifest confirms
   * the list: a reader would skip the parts that the list of another backup omits.
   */
  async changes({ at, manifest, identity }: Link): Promise<Changes> {
    if (manifest?.changes_sha256 === undefined) return anyChanges
    const key = this.objects.suffixed(noteKey(at, `${identity}.changes.json`))
    const object = await this.objects.load({ key }).catch(thrown => refusalIn(thrown) && null)
    const text = object?.text() ?? ''
    const found = sha256(text) === manifest.changes_sha256 ? parseChanges(text) : null
    return found ?? anyChanges
  }

  /** Returns whether an object that a reader has rejected is still there. */
  async stillHas({ key, version }: Omit<ObjectEntry, 'bytes'>): Promise<boolean> {
    if (key === markerKey) return this.marker.isForeign()
    const all = await this.bucket.list(key.slice(0, key.lastIndexOf('/') + 1))
    return all.some(one => one.key === key && one.version === version)
  }

  /** Returns whether the server still refuses to deliver an object. */
  async stillWithholds(entry: Omit<ObjectEntry, 'bytes'>): Promise<boolean> {
    return (await this.objects.load(entry).catch(refusalIn)) instanceof ShoalError
  }

  /**
   * Deletes the backups of a chain from `sequence` on. The manifests go first, newest first.
   * @throws ShoalError `refused` if one of them has just been pinned; the errors of `guard`.
   */
  async deleteFrom(start: Position, guard?: DeletionGuard): Promise<void> {
    const records = await this.manifests.read(`manifests/${start.volume}/`)
    const left = records.filter(one => !isFrom(one.id, start))
    const listed = left.flatMap(one => one.manifest?.previous ?? [])
    const note = async () => {
      const isListed = listed.some(one => isFrom({ ...start, ...one }, start))
      if (isListed || guard?.isContended) await this.notes.add(start, 'deleted')
    }
    // A full target has room for the note only afterwards.
    const isNoted = await note().then(
      () => true,
      () => false,
    )
    await this.#yieldToNotes(start, records, guard).catch(async thrown => {
      if (thrown.code === 'refused') await this.notes.remove(start, text => text === 'deleted')
      throw thrown
    })
    const keysOf = async (prefix: string, from: string) => {
      const keys = new Set((await this.bucket.list(prefix)).map(one => one.key))
      return [...keys].filter(key => start.sequence === 0 || key >= from).sort()
    }
    let refusal: ShoalError | undefined
    const remove = async (key: string) => {
      const own = await this.bucket.delete(key)
      refusal ??= own
    }
    const manifests = await keysOf(manifestPrefix(start), manifestPrefix(start, start.sequence))
    for (const key of manifests.toReversed()) await remove(key)
    const notes = await keysOf(`notes/${start.volume}/${start.chain}/`, noteKey(start, ''))
    await tryAll(
      notes.filter(key => !isDeletionNote(key)),
      remove,
    )
    // The data goes last, because it is what shows an interrupted deletion to the next one.
    const data = await keysOf(chainPrefix(start), partPrefix(start))
    await tryAll(
      data.filter(key => start.sequence === 0 || !key.endsWith(damageName)),
      remove,
    )
    if (data.length > 0) await this.objects.reporter.deleted(refusal)
    if (!isNoted) await note()
    const image = records.find(one => isFrom(one.id, start))?.manifest?.image
    const isOwnClaim = (text: string) =>
      claimsIn([text]).some(one => one.volume === start.volume && one.chain === start.chain)
    if (image && start.sequence === 0) await this.notes.remove(image, isOwnClaim)
    const chains = new Set(listed.map(one => one.chain))
    for (const one of await this.notes.list(`notes/${start.volume}/`))
      if (one.text === 'deleted' && !chains.has(one.chain))
        await this.notes.remove(one, text => text === 'deleted')
  }

  /**
   * Abandons a deletion if one of its backups has been pinned or claimed meanwhile. A deletion and a pin each
   * write their note, and then look for that of the other, so at least one of them notices and
   * fails.
   */
  async #yieldToNotes(
    start: Position,
    records: readonly ManifestRecord[],
    guard?: DeletionGuard,
  ): Promise<void> {
    if (mutant('PinIgnored')) return
    const notes = await this.notesOf(start)
    if (claimsIn([...notes.values()].flat()).length > 0) await guard?.check()
    const pinned = records.find(
      ({ id, manifest }) =>
        manifest && isFrom(id, start) && notes.get(id.sequence)?.includes('pinned'),
    )
    if (!pinned) return
    throw new ShoalError('refused', `backup ${pinned.id.snapshot} has just been pinned`, {
      next: `list the backups: shoal backup list ${this.name}/${start.volume}`,
    })
  }

  /**
   * Checks that a backup whose pin or claim has been noted is not being deleted; see `#yieldToNotes`.
   * @throws ShoalError `conflict`.
   */
  async refuseIfDeleting(at: Position): Promise<void> {
    const notes = [...(await this.notesOf(at))].filter(([sequence]) => sequence <= at.sequence)
    const names = await this.manifests.names(manifestPrefix(at))
    const isNoted = notes.some(([, texts]) => texts.includes('deleted'))
    if (!isNoted && names.some(one => one.sequence === at.sequence)) return
    throw new ShoalError('conflict', `this backup of ${at.volume} is being deleted`, {
      next: `see whether it is still there, and pinned: shoal backup list ${this.name}/${at.volume}`,
    })
  }

  /** Returns the time at which the lock of each backup's manifest ends, or null if it has none. */
  lockEnds(entries: readonly Entry[]): Promise<(number | null)[]> {
    return inParallel(entries, one => this.#lastLockEnd(one.versions))
  }

  /** Returns until when a lock prevents `deleteFrom`, or null if none does. */
  async lockedUntil(start: Position): Promise<number | null> {
    if (!this.bucket.locks) return null
    const first = manifestPrefix(start, start.sequence)
    const manifests = (await this.objects.list(manifestPrefix(start))).filter(
      one => one.key >= first,
    )
    // An abandoned attempt has parts without a manifest.
    const data = await this.objects.list(chainPrefix(start))
    const last =
      data
        .map(one => one.key)
        .sort()
        .at(-1) ?? ''
    const parts = data.filter(one => one.key === last && last >= partPrefix(start))
    return this.#lastLockEnd([...manifests, ...parts])
  }

  /**
   * Extends the locks of all objects that a restore of `end` may need, unless this process has done so
   * already. The locks in the bucket do not show that, because an intruder can extend all but one.
   */
  async extendLocks(end: Position, depth = 0): Promise<void> {
    const { locks } = this.bucket
    if (!locks) return
    const endMs = locks.nextEndMs()
    const sequence = locks.extensions.nextSequence(chainPrefix(end), endMs)
    if (sequence > end.sequence) return
    const from = partPrefix({ ...end, sequence })
    const bound = partPrefix({ ...end, sequence: end.sequence + 1 })
    const data = await this.objects.list(chainPrefix(end))
    // Only a download would show which version of a part is the right one.
    const parts = partsIn(data.filter(one => one.key >= from && one.key < bound))
    const manifests = (await this.manifests.read(manifestPrefix(end))).filter(
      ({ id }) => id.sequence >= sequence && id.sequence <= end.sequence,
    )
    const image = manifests.find(one => one.manifest)?.manifest?.image
    let needsImage = image !== undefined && depth < imagesMax
    if (mutant('ImageLocksEnd')) needsImage = false
    await tryAll(
      [...parts, ...manifests].flatMap(one => one.versions),
      async entry => (await locks.extend(entry, endMs)) || this.objects.reject([entry]),
    )
    if (needsImage) await this.extendLocks(image!, depth + 1)
    locks.extensions.record(chainPrefix(end), end.sequence, endMs)
  }

  async #lastLockEnd(entries: readonly ObjectEntry[]): Promise<number | null> {
    const { locks } = this.bucket
    const ends = locks ? await inParallel(entries, one => locks.endOf(one)) : []
    return ends.reduce((max: number, endMs) => Math.max(max, endMs ?? 0), 0) || null
  }

  async #isMarked(full: Position): Promise<boolean> {
    const key = `${chainPrefix(full)}${damageName}`
    if (this.bucket.keepsVersions) return (await this.objects.list(key)).length > 0
    return (await this.objects.load({ key })) !== null
  }
}

/** Whether it may be of release 1.0 or 1.1, whose chains release 1.0 can have marked. */
function isOfRelease1(manifest: Manifest | null): boolean {
  return manifest?.changes_sha256 === undefined
}

/**
 * Returns the record of each position in a chain, or undefined where none is certain. Each manifest names
 * its predecessor, which tells a complete backup from an abandoned attempt. A signed backup builds only on
 * signed ones.
 */
function linkedRecords(
  records: readonly ManifestRecord[],
  last: number,
): (ManifestRecord | undefined)[] {
  const bySequence = Map.groupBy(records, one => one.id.sequence)
  const chosen = new Array<ManifestRecord | undefined>(last + 1).fill(undefined)
  let needsSignature = false
  for (let sequence = last; sequence >= 0; sequence--) {
    const all = bySequence.get(sequence) ?? []
    const signed = all.filter(one => one.isSigned)
    const wanted = chosen[sequence + 1]?.manifest?.from
    const valid: ManifestRecord[] =
      needsSignature || signed.length > 0 ? signed : all.filter(one => one.manifest)
    let found = valid.filter(one => !wanted || one.manifest!.identity === wanted)
    if (found.length === 0 && signed.length > 0 && !needsSignature) {
      // The unsigned successor is at fault, and must not make a signed backup count as damaged.
      chosen[sequence + 1] = undefined
      found = signed
    }
    const refusal = all.find(one => one.refusal)?.refusal
    if (found.length === 0 && refusal) throw refusal
    const isCertain = found.length === 1 || signed.length > 0 || !wanted
    chosen[sequence] = isCertain ? found[0] : undefined
    needsSignature ||= chosen[sequence]?.isSigned === true
  }
  return chosen
}

function soleIdentity(entries: readonly ObjectEntry[]): string | null {
  const all = new Set(entries.flatMap(one => /\.([0-9a-f]{32})\/[^/]+$/.exec(one.key)?.[1] ?? []))
  return all.size === 1 ? [...all][0]! : null
}

function sha256(text: string): string {
  return createHash('sha256').update(text).digest('hex')
}
