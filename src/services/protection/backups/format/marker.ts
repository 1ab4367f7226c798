// Checks and writes the marker of a target. It is not locked, so it only saves reading a manifest, and
// explains a wrong key. The backups decide wherever it differs from the expected text.
import { createHash } from 'node:crypto'
import { ShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import { native } from '../../../../native.ts'
import { backupsIn } from './layout.ts'
import type { Manifests } from './manifests.ts'
import type { Objects } from './objects.ts'

/** The key of the marker. */
export const markerKey = 'shoal-target.json'

/** Returns the error for a target without its marker and its backups, which is probably not mounted. */
export function unmarkedError(name: string): ShoalError {
  return new ShoalError('unavailable', `backup target ${name} lacks its file ${markerKey}`, {
    next: 'mount its directory on every voter; if the file was deleted, add the target again with --replace',
  })
}

/** The marker of one target. */
export class Marker {
  readonly #name: string
  readonly #objects: Objects
  readonly #manifests: Manifests
  readonly #expected: string

  /**
   * Gives access to the marker object, which identifies a target and its key. `key` is the age
   * identity of an encrypted target.
   */
  constructor(name: string, objects: Objects, manifests: Manifests, key: Buffer | null) {
    this.#name = name
    this.#objects = objects
    this.#manifests = manifests
    const key_id =
      key &&
      createHash('sha256').update('shoal-backup-key\0').update(key).digest('hex').slice(0, 32)
    this.#expected = `${JSON.stringify({ format: 1, key_id })}\n`
  }

  /**
   * Checks that the place is a target, and that the key fits. With `mayCreate`, an empty place becomes one.
   * The marker is the oldest object, and so the first that an expiry rule removes.
   * @throws ShoalError `unavailable` if it is none; `refused` for a wrong key; `unsupported`.
   */
  async check(mayCreate: boolean): Promise<void> {
    const { bucket, signer } = this.#objects
    const found = await this.#read()
    if (found === this.#expected) return
    const format = Number(/^\{\s*"format": ?(\d+)[,}]/.exec(found ?? '')?.[1] ?? 1)
    // Without a key and without versions, an intruder could as well delete the backups.
    const isTrusted = signer.hasKey ? signer.check(found ?? '') === 'signed' : !bucket.keepsVersions
    if (mutant('MarkerTrusted')) this.#refuseNewer(format)
    if (isTrusted) this.#refuseNewer(format)
    if (await this.#manifests.hasValid()) {
      if (found !== null) await this.#objects.reject([{ key: markerKey, bytes: found.length }])
      // The credentials may only permit reading.
      if (found === null || (mayCreate && format <= 1)) await this.#write().catch(() => undefined)
      return
    }
    this.#refuseNewer(format)
    const manifests = await bucket.list('manifests/')
    if (found !== null || backupsIn(manifests).length > 0)
      throw this.#wrongKeyError(
        found,
        manifests.some(one => one.key.endsWith('.age')),
      )
    if (mayCreate) return this.#write()
    throw unmarkedError(this.#name)
  }

  /** Returns whether the target has a marker with another text than the expected one. */
  async isForeign(): Promise<boolean> {
    return ![null, this.#expected].includes(await this.#read())
  }

  /**
   * Returns the text of the target's marker, or null if there is none. An intruder can store a
   * marker that the server refuses to deliver, so such a refusal is ignored if a manifest is
   * readable.
   */
  async #read(): Promise<string | null> {
    const { bucket } = this.#objects
    const object = new (native().BackupObject)(null, null)
    try {
      return (await bucket.get(markerKey, object)) ? (object.text() ?? '') : null
    } catch (thrown) {
      if (bucket.keepsVersions && (await this.#manifests.hasValid())) return ''
      throw thrown
    }
  }

  #write(): Promise<void> {
    const object = new (native().BackupObject)(null, null)
    return this.#objects.bucket.put(markerKey, object, object.setText(this.#expected))
  }

  #refuseNewer(format: number): void {
    if (format <= 1) return
    const message = `backup target ${this.#name} needs a newer version of Shoal`
    throw new ShoalError('unsupported', message, {
      why: `it has the format ${format}, and this version supports only format 1`,
      next: 'upgrade this cluster, or choose another prefix',
    })
  }

  #wrongKeyError(marker: string | null, hasEncrypted: boolean): ShoalError {
    const { hasKey } = this.#objects.signer
    const isPlain = marker?.includes('"key_id":null') ?? !hasEncrypted
    const message = `the key does not fit backup target ${this.#name}`
    if (marker?.startsWith('{"format":1,') === false || (isPlain && !hasKey)) {
      return new ShoalError('refused', message, {
        why: `${markerKey} is missing or damaged, and no manifest can be read`,
        next: 'pass the key of these backups with --key-file, or choose another prefix',
      })
    }
    const encrypted = hasKey ? 'encrypted with another key' : 'encrypted, and no key was given'
    return new ShoalError('refused', message, {
      why: `its backups are ${isPlain ? 'not encrypted' : encrypted}`,
      next: isPlain
        ? 'pass --no-encrypt instead of a key, or choose another prefix'
        : 'pass the key of these backups with --key-file, or choose another prefix',
    })
  }
}
