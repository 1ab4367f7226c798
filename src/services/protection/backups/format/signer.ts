// Authenticates the manifests, the notes and the marker of a target (docs/internals/backups.md). Its secret
// is derived from the target's key, so a new cluster needs nothing else to check them.
import { createHmac, createSecretKey, hkdfSync, type KeyObject, timingSafeEqual } from 'node:crypto'

/** The last field of a signed JSON text. The code covers all bytes before it. */
const macField = /,\n {2}"mac": "([0-9a-f]{64})"\n\}\n$/
const macFieldBytes = 80

/** The codes of one target. They are HMAC-SHA-256. */
export class Signer {
  /** Whether the target has a key. Without one, any writer can compute the signatures. */
  readonly hasKey: boolean
  readonly #secret: KeyObject

  /**
   * Derives the signing secret from `key`, the age identity of an encrypted target. The key's
   * public part does not reveal that secret.
   */
  constructor(key: Buffer | null) {
    this.hasKey = key !== null
    const material = key ?? Buffer.alloc(32)
    this.#secret = createSecretKey(
      Buffer.from(hkdfSync('sha256', material, '', 'shoal-backup-mac-1', 32)),
    )
  }

  /** Returns `value` as JSON, with a last field `mac` if the target has a key. */
  sign(value: object): string {
    const text = JSON.stringify(value, null, 2)
    if (!this.hasKey) return `${text}\n`
    const body = text.slice(0, -'\n}'.length)
    return `${body},\n  "mac": "${this.#code('json', body).toString('hex')}"\n}\n`
  }

  /** Checks a result of `sign`. A target without a key has only unsigned texts. */
  check(text: string): 'signed' | 'unsigned' | 'forged' {
    const found = macField.exec(text.slice(-macFieldBytes))
    if (!found || !this.hasKey) return 'unsigned'
    const expected = this.#code('json', text.slice(0, -found[0].length))
    return timingSafeEqual(expected, Buffer.from(found[1]!, 'hex')) ? 'signed' : 'forged'
  }

  /** Returns the key of an object with a code of 32 hex digits appended. */
  tagged(key: string): string {
    return `${key}.${this.#code('name', key).toString('hex', 0, 16)}`
  }

  #code(purpose: 'json' | 'name', text: string): Buffer {
    return createHmac('sha256', this.#secret).update(`${purpose}\0`).update(text).digest()
  }
}
