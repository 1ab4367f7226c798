// Reads every version of the manifests in a target, and accepts those that pass their checks
// (docs/internals/backups.md). Neither the order of the versions nor their dates can make it prefer a
// forged one.
import { createHash } from 'node:crypto'
import type { ShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import { type BackupId, backupsIn, type Manifest, manifestKey, parseManifest } from './layout.ts'
import { type CheckedManifest, type ManifestCache, withoutParts } from './manifest-cache.ts'
import { inParallel, type Objects } from './objects.ts'

/** What a target has under the name of a manifest. */
export interface ManifestRecord {
  id: BackupId
  /**
   * The manifest, or null if no stored version passes the checks, or if the valid versions disagree
   * (`isDisputed`).
   */
  manifest: Manifest | null
  /**
   * Whether the manifest has a valid signature, so that only a holder of the target's key can have
   * written it.
   */
  isSigned: boolean
  /** Several versions pass the checks and differ, and nothing tells which is right. */
  isDisputed: boolean
  /** Why the server does not deliver a version, if no other passes the checks. */
  refusal: ShoalError | null
  /** The versions that may be the right one. */
  versions: ObjectEntry[]
}

/** A version that is a valid manifest. */
interface Valid extends CheckedManifest {
  entry: ObjectEntry
}

/** The manifests of one target. It remembers those that it has read, so use it for one job. */
export class Manifests {
  readonly #objects: Objects
  readonly #cache: ManifestCache
  /** Unlike the cache, this has no limit, and needs no entity tags. */
  readonly #known = new Map<string, Valid>()

  constructor(objects: Objects, cache: ManifestCache) {
    this.#objects = objects
    this.#cache = cache
  }

  /** Lists the names below `prefix` in order, and reads nothing. */
  async names(prefix: string): Promise<BackupId[]> {
    return backupsIn(await this.#list(prefix))
  }

  /** Reads the manifests below `prefix`, in order. Their lists of parts, which can be long, are omitted. */
  async read(prefix: string): Promise<ManifestRecord[]> {
    return this.#records(await this.#list(prefix), async (entry, id) => {
      const name = `${entry.key}?${entry.version}`
      const valid =
        this.#known.get(name) ?? this.#cached(entry, false) ?? (await this.#check(entry, id))
      if (!valid) return valid
      this.#known.set(name, withoutParts(valid))
      return this.#known.get(name)
    })
  }

  /**
   * Reads the whole manifests below `prefix` that `isWanted` selects, in order. Those from the position
   * `rereadFrom` on are not taken from the cache.
   */
  async readWhole(
    prefix: string,
    isWanted: (id: BackupId) => boolean,
    rereadFrom: number,
  ): Promise<ManifestRecord[]> {
    const entries = (await this.#list(prefix)).filter(one => backupsIn([one]).some(isWanted))
    return this.#records(entries, async (entry, id) => {
      const cached = id.sequence < rereadFrom ? this.#cached(entry, true) : undefined
      return cached ?? this.#check(entry, id)
    })
  }

  /** Returns whether any version of any manifest passes the checks. */
  async hasValid(): Promise<boolean> {
    for (const entry of await this.#objects.list('manifests/')) {
      const [id] = backupsIn([entry])
      if (id && (await this.#check(entry, id).catch(thrown => !refusalIn(thrown)))) return true
    }
    return false
  }

  put(manifest: Manifest): Promise<void> {
    return this.#objects.putText(manifestKey(manifest), this.#objects.signer.sign(manifest))
  }

  async #list(prefix: string): Promise<ObjectEntry[]> {
    const entries = await this.#objects.list(prefix)
    this.#cache.keepOnly(prefix, entries)
    return entries
  }

  #cached(entry: ObjectEntry, needsParts: boolean): Valid | undefined {
    const checked = this.#cache.get(entry, needsParts)
    return checked && { ...checked, entry }
  }

  async #records(
    entries: readonly ObjectEntry[],
    check: (entry: ObjectEntry, id: BackupId) => Promise<Valid | null | undefined>,
  ): Promise<ManifestRecord[]> {
    const { reporter, bucket } = this.#objects
    const { keepsVersions } = bucket
    const byKey = Map.groupBy(entries, one => one.key.replace(/\.age$/, ''))
    const rejected: ObjectEntry[] = []
    const records = await inParallel(backupsIn(entries), async id => {
      const valid: Valid[] = []
      const refused: ObjectEntry[] = []
      let refusal: ShoalError | null = null
      if (mutant('FirstVersionOnly')) byKey.get(manifestKey(id))!.splice(1)
      for (const entry of byKey.get(manifestKey(id))!) {
        try {
          const result = await check(entry, id)
          if (result) valid.push(result)
          // A bucket without versions cannot tell a forgery from damage.
          else if (result === null && keepsVersions) rejected.push(entry)
        } catch (thrown) {
          refusal = refusalIn(thrown)
          refused.push({ ...entry, isRefused: true })
        }
      }
      if (refusal && valid.length === 0) await reporter.withheld(refused.at(-1)!, refusal)
      if (valid.length === 0)
        return {
          id,
          manifest: null,
          isSigned: false,
          isDisputed: false,
          refusal,
          versions: refused,
        }
      const record = choose(id, valid)
      const others = valid.map(one => one.entry).filter(one => !record.versions.includes(one))
      rejected.push(...refused, ...(record.isDisputed ? record.versions : others))
      return record
    })
    await this.#objects.reject(rejected)
    return records
  }

  /**
   * Reads and checks one stored version of a manifest. Returns null if the version fails its
   * checks, and undefined if it has disappeared.
   */
  async #check(entry: ObjectEntry, id: BackupId): Promise<Valid | null | undefined> {
    if (entry.key !== this.#objects.suffixed(manifestKey(id))) return null
    this.#cache.forget(entry)
    const object = await this.#objects.load(entry)
    if (!object) return undefined
    const text = object.text() ?? ''
    const signature = this.#objects.signer.check(text)
    const manifest = signature === 'forged' ? null : parseManifest(text, id)
    if (!manifest) return null
    // Two attempts to write one backup may have counted different parts.
    const essence = JSON.stringify({ ...manifest, stored_bytes: 0 })
    const digest = createHash('sha256').update(essence).digest('hex')
    const checked = { manifest, isSigned: signature === 'signed', digest }
    this.#cache.add(entry, checked)
    return { ...checked, entry }
  }
}

/**
 * Chooses among the valid versions of a manifest, which are listed oldest first. A signature outranks
 * every date. Dates decide only among signed versions, against an intruder who has the key, and where the
 * operator has named a time.
 */
function choose(id: BackupId, valid: readonly Valid[]): ManifestRecord {
  const early = valid.filter(one => !one.entry.isLate)
  const candidates = early.length > 0 ? early : valid
  const first = candidates.find(one => one.isSigned) ?? candidates[0]!
  const isRival = (one: Valid) =>
    one.digest !== first.digest && (one.isSigned || candidates.includes(one))
  const isDisputed = !first.isSigned && valid.some(isRival)
  const accepted = isDisputed ? valid : valid.filter(one => one.digest === first.digest)
  return {
    id,
    manifest: isDisputed ? null : first.manifest,
    isSigned: first.isSigned,
    isDisputed,
    refusal: null,
    versions: accepted.map(one => one.entry),
  }
}
