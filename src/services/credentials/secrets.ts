// Encrypts the credentials of remotes, backup targets and the tie-breaker for the cluster state, of which
// every disk has a copy. The key is derived from the cluster's authority key, which only voters have
// (docs/internals/backups.md).
import { createCipheriv, createDecipheriv, hkdfSync } from 'node:crypto'
import { ShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Resealed } from '../../data/command.ts'
import type { ClusterState } from '../../data/state.ts'
import { storageOf } from '../../state/documents/tie-break.ts'
import { type AuthorityPaths, loadAuthoritySeed } from '../remote-api/authority-key.ts'

const algorithm = 'aes-256-gcm'
const nonceBytes = 12
const tagBytes = 16

/** Seals and opens credentials. All methods throw `unavailable` on a peer that lacks the key. */
export class Secrets {
  readonly #cluster: ClusterPort
  readonly #paths: AuthorityPaths

  constructor(cluster: ClusterPort, paths: AuthorityPaths) {
    this.#cluster = cluster
    this.#paths = paths
  }

  /** Returns 32 secret bytes that depend only on the authority and on `purpose`. */
  async derive(purpose: string): Promise<Buffer> {
    return keyFor(await this.#seedOf(await this.#cluster.state()), purpose)
  }

  /**
   * Encrypts `value`, and calls `save` to commit the result, which is in base64. If the authority was
   * rotated meanwhile, that text may have missed the rotation, so `save` is called again with a new one.
   */
  async store(value: object, save: (sealed: string) => Promise<unknown>): Promise<void> {
    for (;;) {
      const state = await this.#cluster.state()
      await save(encrypt(await this.#seedOf(state), Buffer.from(JSON.stringify(value))))
      if ((await this.#cluster.state()).authority_key === state.authority_key) return
    }
  }

  /**
   * Reverses `store`. `renewal` is the command that stores the credentials again.
   * @throws ShoalError `config_invalid` if a cluster recovery has replaced the key.
   */
  async open<T>(sealed: string, renewal: string): Promise<T> {
    const plain = decrypt(await this.#seedOf(await this.#cluster.state()), sealed)
    if (plain) return JSON.parse(plain.toString())
    throw new ShoalError('config_invalid', 'the stored credentials cannot be decrypted', {
      why: 'a cluster recovery has replaced the key of the cluster',
      next: `enter them again: ${renewal}`,
    })
  }

  /**
   * Returns every credential of `state`, encrypted for the authority whose seed is `nextSeed`. One that
   * cannot be decrypted since a recovery stays as it is.
   */
  async resealAll(state: ClusterState, nextSeed: Uint8Array): Promise<Resealed[]> {
    const seed = await this.#seedOf(state)
    return sealedTexts(state).map(old => {
      const plain = decrypt(seed, old)
      return { old, new: plain ? encrypt(nextSeed, plain) : old }
    })
  }

  async #seedOf({ authority_key }: ClusterState): Promise<Uint8Array> {
    const seed = await loadAuthoritySeed(this.#paths, authority_key)
    if (seed) return seed
    throw new ShoalError('unavailable', 'this peer does not have the key of the cluster', {
      why: 'only voters have it, and a new voter receives it shortly',
      next: 'retry on a voter, which shoal cluster show lists',
    })
  }
}

/**
 * Returns all encrypted credentials in the cluster state. The state machine has the same list, and
 * refuses a rotation that omits an entry.
 */
function sealedTexts(state: ClusterState): string[] {
  const records = [...state.sites.remotes, ...state.sites.targets, storageOf(state)]
  return records.flatMap(one => one?.sealed ?? [])
}

function keyFor(seed: Uint8Array, purpose: string): Buffer {
  return Buffer.from(hkdfSync('sha256', seed, '', `shoal-site-1 ${purpose}`, 32))
}

/** Encrypts credentials with a key that is derived from `seed`. The result is in base64. */
export function encrypt(seed: Uint8Array, plain: Buffer): string {
  const nonce = Buffer.from(systemRandom.hex(nonceBytes), 'hex')
  const cipher = createCipheriv(algorithm, keyFor(seed, 'credentials'), nonce)
  const body = [cipher.update(plain), cipher.final()]
  return Buffer.concat([nonce, cipher.getAuthTag(), ...body]).toString('base64')
}

/** Decrypts stored credentials. Returns null if `sealed` was encrypted with another seed. */
export function decrypt(seed: Uint8Array, sealed: string): Buffer | null {
  const key = keyFor(seed, 'credentials')
  const bytes = Buffer.from(sealed, 'base64')
  try {
    const decipher = createDecipheriv(algorithm, key, bytes.subarray(0, nonceBytes))
    decipher.setAuthTag(bytes.subarray(nonceBytes, nonceBytes + tagBytes))
    return Buffer.concat([decipher.update(bytes.subarray(nonceBytes + tagBytes)), decipher.final()])
  } catch {
    return null
  }
}
