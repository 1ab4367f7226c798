// Reads and writes the notes of a target, whose names state facts about its backups. They are not locked,
// so an intruder can remove one. A second object with a code in its name shows that Shoal has written it.
import { hash } from 'node:crypto'
import { native } from '../../../../native.ts'
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import { type Note, noteKey, notesIn, type PartDigests, type Position } from './layout.ts'
import { inParallel, type Objects } from './objects.ts'

const tagPattern = /\.[0-9a-f]{32}$/
/** Takes the place of a part's name in a receipt for several parts. */
const listName = 'list'
/** No receipt is larger. An intruder's replacement could be too large to load. */
const receiptBytesMax = 2 ** 20

/** The notes of one target. */
export class Notes {
  readonly #objects: Objects

  constructor(objects: Objects) {
    this.#objects = objects
  }

  /** Lists the notes below `prefix`. In a target without a key, all count as signed. */
  async list(prefix: string): Promise<(Note & { isSigned: boolean })[]> {
    const { bucket, signer } = this.#objects
    const entries = await bucket.list(prefix)
    const keys = new Set(entries.map(one => one.key))
    return notesIn(entries.filter(one => !tagPattern.test(one.key))).map(note => ({
      ...note,
      isSigned: !signer.hasKey || keys.has(signer.tagged(noteKey(note, note.text))),
    }))
  }

  async add(at: Position, text: string): Promise<void> {
    const { signer } = this.#objects
    if (signer.hasKey) await this.#put(signer.tagged(noteKey(at, text)))
    await this.#put(noteKey(at, text))
  }

  /** Removes the notes of a backup that `isRemoved` selects, regardless of their author. */
  async remove(at: Position, isRemoved: (text: string) => boolean): Promise<void> {
    const start = noteKey(at, '')
    const isSelected = ({ key }: ObjectEntry) =>
      key.startsWith(start) && isRemoved(key.slice(start.length).replace(tagPattern, ''))
    const entries = (await this.#ofChain(at)).filter(isSelected)
    await inParallel(entries, one => this.#objects.bucket.delete(one.key))
  }

  /**
   * Notes when a backup has passed a check, in place of the previous time. A caller that passes the texts
   * of the backup's `known` notes saves their listing.
   */
  async stamp(
    at: Position,
    check: 'verified' | 'restored',
    time: string,
    known?: readonly string[],
  ): Promise<void> {
    const { bucket, signer } = this.#objects
    const text = `${check}-${time}`
    const isReplaced = (other: string) => other.startsWith(check) && other !== text
    await this.add(at, text)
    if (!known) return this.remove(at, isReplaced)
    for (const key of known.filter(isReplaced).map(other => noteKey(at, other))) {
      await bucket.delete(key)
      if (signer.hasKey) await bucket.delete(signer.tagged(key))
    }
  }

  /**
   * Records that `parts` of the snapshot `identity` have been stored, for the next attempt. The name of the
   * receipt has either the only part with its digest, or the digest of the list in its content.
   */
  addReceipt(at: Position, identity: string, parts: PartDigests): Promise<void> {
    const keyOf = (name: string, digest: string) =>
      this.#objects.signer.tagged(noteKey(at, `part.${identity}.${name}.${digest}`))
    const entries = Object.entries(parts)
    if (entries.length === 1) return this.#put(keyOf(...entries[0]!))
    const list = JSON.stringify(parts)
    return this.#put(keyOf(listName, hash('sha256', list)), list)
  }

  /** Returns the parts that earlier attempts have stored. An intruder's objects have no receipt. */
  async receipts(at: Position, identity: string): Promise<PartDigests> {
    const start = noteKey(at, `part.${identity}.`)
    const isGenuine = (key: string) =>
      key.startsWith(start) && this.#objects.signer.tagged(key.replace(tagPattern, '')) === key
    const entries = (await this.#ofChain(at)).filter(one => one.bytes <= receiptBytesMax)
    const keys = entries.map(one => one.key).filter(isGenuine)
    const found = await inParallel(keys, async key => {
      const [name, digest] = key.slice(start.length).split('.') as [string, string]
      return name === listName ? this.#readList(key, digest) : { [name]: digest }
    })
    return Object.fromEntries(found.flatMap(Object.entries))
  }

  /** Returns the parts that a receipt lists, or none if it is withheld or has been changed. */
  async #readList(key: string, digest: string): Promise<PartDigests> {
    const object = new (native().BackupObject)(null, null)
    await this.#objects.bucket.get(key, object).catch(refusalIn)
    const list = object.text() ?? ''
    return hash('sha256', list) === digest ? JSON.parse(list) : {}
  }

  removeReceipts(at: Position): Promise<void> {
    return this.remove(at, text => text.startsWith('part.'))
  }

  #ofChain({ volume, chain }: Position): Promise<ObjectEntry[]> {
    return this.#objects.bucket.list(`notes/${volume}/${chain}/`)
  }

  #put(key: string, text = '\n'): Promise<void> {
    const object = new (native().BackupObject)(null, null)
    return this.#objects.bucket.put(key, object, object.setText(text))
  }
}
