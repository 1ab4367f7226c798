// Implements `shoal key`. The data processes store, distribute and rotate the cluster keys; this service
// passes a new one to the local data process, and shows the progress. No reply contains a key.

import type { Static } from 'typebox'
import { ShoalError } from '../common/errors.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { ClusterState, Encryption, PeerRecord, WrappedKey } from '../data/state.ts'
import { isTrusted } from './grants.ts'
import type { KeySchema } from './schemas.ts'

/** One cluster key. `wraps` counts the keys of volumes and disks that it protects. */
export type KeyView = Static<typeof KeySchema>

/** The service for the cluster keys. Its methods take the content of a recovery file. */
export class Keys {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Lists the keys, newest first. */
  async list(): Promise<KeyView[]> {
    return keyViews(await this.#cluster.state())
  }

  /**
   * Makes `key` the cluster key, in place of the one with the ID `replaces`.
   * @throws ShoalError `conflict` if another key is current; `bad_request` for a damaged file.
   */
  async set(key: string, replaces: string | null): Promise<KeyView[]> {
    const { current } = (await this.#cluster.state()).keys
    if (current !== replaces) {
      throw new ShoalError('conflict', 'the cluster key has changed meanwhile', {
        next: 'shoal key list',
      })
    }
    await this.#cluster.data.request('key.set', { key })
    this.#cluster.invalidate()
    return this.list()
  }

  /** Gives this peer a key that it lacks. @throws ShoalError `refused` for a key that is not in use. */
  import(key: string): Promise<{ id: string }> {
    return this.#cluster.data.request('key.import', { key })
  }
}

/**
 * Returns the field `key` of a command that creates a volume or a disk; none unless `isEncrypted`.
 * @throws ShoalError `refused` without a cluster key; `unavailable` if this peer lacks it.
 */
export async function newKey(
  cluster: ClusterPort,
  isEncrypted: boolean | undefined,
): Promise<{ key?: WrappedKey }> {
  return isEncrypted ? { key: await cluster.data.request('key.generate', {}) } : {}
}

/** Returns the peers that should have the current cluster key, and have not reported it. */
export function peersWithoutKey({ keys, peers }: ClusterState): PeerRecord[] {
  if (keys.current === null) return []
  return peers.filter(
    peer =>
      !peer.witness && isTrusted(peer) && peer.state !== 'out' && !keys.holders.includes(peer.id),
  )
}

/** Returns the error for data that would leave an encrypted volume in the clear. */
export function plaintextError(volume: string, what: string, alternative = ''): ShoalError {
  return new ShoalError('refused', `${volume} is encrypted, but ${what} would not be`, {
    next: `${alternative}to accept that, add --decrypt`,
  })
}

function keyViews(state: ClusterState): KeyView[] {
  const { current, created_ms, previous, retired } = state.keys
  const keyOf = (one: Encryption | null) => (one?.kind === 'encrypted' ? one.key : null)
  const all = [
    ...state.volumes.flatMap(volume => [keyOf(volume.encryption), keyOf(volume.rekey)]),
    ...state.disks.map(disk => disk.key),
  ]
  const view = (id: string, use: KeyView['state']): KeyView => ({
    id,
    state: use,
    wraps: new Set(all.flatMap(key => (key?.wrapper === id ? key.id : []))).size,
    created_at: use === 'current' ? new Date(created_ms).toISOString() : null,
    missing_on: use === 'current' ? peersWithoutKey(state).map(peer => peer.name) : [],
  })
  return [
    ...(current === null ? [] : [view(current, 'current')]),
    ...previous.map(key => view(key.id, 'previous')),
    ...retired.toReversed().map(id => view(id, 'retired')),
  ]
}
