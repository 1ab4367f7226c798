// Reads and writes the configurations that clusters save in a target (docs/internals/backups.md). Like a
// manifest, each is encrypted, signed and locked, and a reader tries every version.

import { isDeepStrictEqual } from 'node:util'
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import type { SavedMirror } from '../../mirrors/adoptions.ts'
import { type Objects, tryAll } from './objects.ts'

/** The earlier ones serve a restore from a time before a mistake. */
const keptCount = 30

/** What a new cluster needs beside the backups. */
export interface Configuration {
  /** The name of the cluster. */
  cluster: string
  /**
   * The volumes of the cluster. Their IDs and lineages let a restore find their backups under any
   * name.
   */
  volumes: { name: string; id: number; lineage: string }[]
  /** The output of `shoal cluster dump --json`. */
  document: string
  /** The mirrors of the cluster. Only an encrypted target has them, because their keys are secrets. */
  mirrors?: SavedMirror[]
}

/** A configuration that has passed its checks. `sequence` orders those of one cluster. */
export interface SavedConfiguration extends Configuration {
  format: 1
  /** The first 8 digits of the ID of its cluster. */
  writer: string
  sequence: number
  saved_at: string
}

/** The configurations of one cluster in one target. */
export class Configurations {
  readonly #objects: Objects
  readonly #writer: string

  /**
   * Gives access to the cluster configurations in a target. `writer` is the first 8 digits of the
   * ID of the cluster.
   */
  constructor(objects: Objects, writer: string) {
    this.#objects = objects
    this.#writer = writer
  }

  /** Returns the newest configuration at the time that the target shows, or null if it has none. */
  async newest(): Promise<SavedConfiguration | null> {
    return (await this.#find())?.saved ?? null
  }

  /**
   * Stores a configuration unless it equals the newest, and deletes the oldest. `nowMs` is the
   * cluster time.
   */
  async save(next: Configuration, nowMs: number): Promise<void> {
    const last = await this.newest()
    if (last && isDeepStrictEqual({ ...last, ...next }, last)) return
    const sequence = (last?.sequence ?? -1) + 1
    const saved_at = new Date(nowMs).toISOString()
    const saved = { format: 1, writer: this.#writer, sequence, saved_at, ...next }
    await this.#objects.putText(this.#keyOf(sequence), this.#objects.signer.sign(saved))
    await this.#deleteBefore(Math.max(sequence + 1 - keptCount, 0))
  }

  /** Deletes all configurations but the newest. */
  async deleteEarlier(): Promise<void> {
    await this.#deleteBefore((await this.newest())?.sequence ?? 0)
  }

  async #deleteBefore(sequence: number): Promise<void> {
    const firstKept = this.#keyOf(sequence)
    const old = new Set((await this.#list()).map(one => one.key).filter(key => key < firstKept))
    // One that is still locked is deleted with a later change.
    await tryAll([...old], key => this.#objects.bucket.delete(key)).catch(refusalIn)
  }

  /** In an immutable target, locks the newest configuration until `endMs`. */
  async extendLock(endMs: number): Promise<void> {
    const found = await this.#find()
    if (found) await this.#objects.bucket.locks?.extend(found.entry, endMs)
  }

  /**
   * Returns the newest valid configuration. In a view of a past time, one that the server dates
   * later counts only if there is no other.
   */
  async #find(): Promise<{ saved: SavedConfiguration; entry: ObjectEntry } | undefined> {
    const { asOfMs = Infinity } = this.#objects.bucket
    const byKey = (one: ObjectEntry, other: ObjectEntry) => other.key.localeCompare(one.key, 'en')
    const isLate = (one: ObjectEntry) => Number(one.isLate ?? false)
    const all = (await this.#list()).sort((a, b) => isLate(a) - isLate(b) || byKey(a, b))
    for (const entry of all) {
      const object = await this.#objects.load(entry).catch(refusalIn)
      const isRefused = object instanceof Error
      const saved = isRefused ? null : this.#parse(object?.text() ?? '', entry.key)
      if (saved && Date.parse(saved.saved_at) <= asOfMs) return { saved, entry }
      if (!saved && this.#objects.bucket.keepsVersions)
        await this.#objects.reject([{ ...entry, isRefused }])
    }
    return undefined
  }

  #parse(text: string, key: string): SavedConfiguration | null {
    const { signer } = this.#objects
    if (signer.hasKey && signer.check(text) !== 'signed') return null
    try {
      const found: SavedConfiguration = JSON.parse(text)
      const isVolume = ({ name, id, lineage }: Configuration['volumes'][number]) =>
        typeof name === 'string' && typeof lineage === 'string' && Number.isSafeInteger(id)
      const isValid =
        found.format === 1 &&
        found.writer === this.#writer &&
        Number.isSafeInteger(found.sequence) &&
        key === this.#objects.suffixed(this.#keyOf(found.sequence)) &&
        [found.cluster, found.document, found.saved_at].every(one => typeof one === 'string') &&
        found.volumes.every(isVolume)
      return isValid ? found : null
    } catch {
      return null
    }
  }

  #list(): Promise<ObjectEntry[]> {
    return this.#objects.list(`config/${this.#writer}/`)
  }

  #keyOf(sequence: number): string {
    return `config/${this.#writer}/${String(sequence).padStart(9, '0')}.json`
  }
}
