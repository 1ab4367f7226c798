// Encrypts the credentials of remotes and backup targets for the cluster state, of which every disk
// has a copy. The key is derived from the cluster's authority key, which only voters have
// (docs/decisions/0028-voters-run-mirrors-and-backups.md).
import { createCipheriv, createDecipheriv, hkdfSync } from 'node:crypto'
import { ShoalError } from '../common/errors.ts'
import { systemRandom } from '../common/random.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { loadIdentity } from '../gossip/membership/identity.ts'

const algorithm = 'aes-256-gcm'
const nonceBytes = 12
const tagBytes = 16

/** Seals and opens credentials. All methods throw `unavailable` on a peer that lacks the key. */
export class Secrets {
  readonly #cluster: ClusterPort
  readonly #authorityPath: string

  constructor(cluster: ClusterPort, authorityPath: string) {
    this.#cluster = cluster
    this.#authorityPath = authorityPath
  }

  /** Returns 32 secret bytes that depend only on the authority and on `purpose`. */
  async derive(purpose: string): Promise<Buffer> {
    const authority = await loadIdentity(this.#authorityPath, 'authority')
    const { authority_key } = await this.#cluster.state()
    if (authority && Buffer.from(authority.publicKey).toString('hex') === authority_key)
      return Buffer.from(hkdfSync('sha256', authority.seed, '', `shoal-site-1 ${purpose}`, 32))
    throw new ShoalError('unavailable', 'this peer does not have the key of the cluster', {
      why: 'only voters have it, and a new voter receives it shortly',
      next: 'retry on a voter, which shoal cluster show lists',
    })
  }

  /** Encrypts `value`, and returns it in base64. */
  async seal(value: object): Promise<string> {
    const nonce = Buffer.from(systemRandom.hex(nonceBytes), 'hex')
    const cipher = createCipheriv(algorithm, await this.derive('credentials'), nonce)
    const body = [cipher.update(JSON.stringify(value)), cipher.final()]
    return Buffer.concat([nonce, cipher.getAuthTag(), ...body]).toString('base64')
  }

  /**
   * Reverses `seal`. `renewal` is the command that stores the credentials again.
   * @throws ShoalError `config_invalid` if a cluster recovery has replaced the key.
   */
  async open<T>(sealed: string, renewal: string): Promise<T> {
    const bytes = Buffer.from(sealed, 'base64')
    const key = await this.derive('credentials')
    try {
      const decipher = createDecipheriv(algorithm, key, bytes.subarray(0, nonceBytes))
      decipher.setAuthTag(bytes.subarray(nonceBytes, nonceBytes + tagBytes))
      const body = [decipher.update(bytes.subarray(nonceBytes + tagBytes)), decipher.final()]
      return JSON.parse(Buffer.concat(body).toString())
    } catch {
      throw new ShoalError('config_invalid', 'the stored credentials cannot be decrypted', {
        why: 'a cluster recovery has replaced the key of the cluster',
        next: `enter them again: ${renewal}`,
      })
    }
  }
}
