// Reads the secret keys of the cluster's authority, which the data process of a voter stores.
import type { PeerPaths } from '../../common/paths.ts'
import { loadIdentity } from '../../gossip/membership/identity.ts'

/** The files of the authority's key and of its successor. */
export type AuthorityPaths = Pick<PeerPaths, 'authority' | 'nextAuthority'>

/**
 * Returns the 32-byte seed of the authority whose public key is `publicKey` (in hex), or undefined if
 * this peer lacks it.
 * @throws ShoalError if a file is unreadable or damaged.
 */
export async function loadAuthoritySeed(
  paths: AuthorityPaths,
  publicKey: string,
): Promise<Uint8Array | undefined> {
  // A rotation renames the first file to the second. In this order, that cannot hide the new key.
  for (const path of [paths.nextAuthority, paths.authority]) {
    const key = await loadIdentity(path, 'authority')
    if (key && Buffer.from(key.publicKey).toString('hex') === publicKey) return key.seed
  }
  return undefined
}
