// Lists and revokes join tokens, for `shoal cluster token --list` and `--revoke`. The cluster keeps
// only the hash of a token, whose first digits serve as its ID.

import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { peerName } from '../../../data/state.ts'
import { usesOf } from '../../../state/documents/join-counts.ts'
import type { JoinTokenSchema } from './schemas.ts'

/** A join token, without its secret. */
export type JoinTokenView = Static<typeof JoinTokenSchema>

/** Returns the ID of the join token with this hash. */
export function joinTokenId(hash: string): string {
  return hash.slice(0, 12)
}

/** The service for existing join tokens. `Membership` creates them. */
export class JoinTokens {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Lists the tokens by expiry. Expired ones remain until the next token is created. */
  async list(): Promise<JoinTokenView[]> {
    await this.#cluster.tryCatchUp()
    const state = await this.#cluster.state()
    const nowMs = await this.#cluster.nowMs()
    const tokens = state.tokens.toSorted((a, b) => a.expires_ms - b.expires_ms)
    return tokens.map(token => {
      const { count, admitted } = usesOf(state, token)
      const peers = admitted.map(id => peerName(state, id))
      const unusedState = token.expires_ms > nowMs ? 'open' : 'expired'
      return {
        id: joinTokenId(token.hash),
        state: peers.length < count ? unusedState : 'used',
        expires_at: new Date(token.expires_ms).toISOString(),
        used_by: peers.at(-1) ?? null,
        count,
        peers,
      }
    })
  }

  /**
   * Revokes a join token that could still admit a peer.
   * @throws ShoalError `not_found`; `conflict` if the token is used up.
   */
  async revoke(id: string): Promise<void> {
    await this.#cluster.change(state => {
      const token = state.tokens.find(one => joinTokenId(one.hash) === id)
      if (!token) {
        throw new ShoalError('not_found', `join token ${id} does not exist`, {
          next: 'list the join tokens: shoal cluster token --list',
        })
      }
      const { count, admitted } = usesOf(state, token)
      if (admitted.length >= count) {
        const peer = peerName(state, admitted.at(-1)!)
        throw new ShoalError('conflict', `join token ${id} was already used by ${peer}`, {
          why: 'it admits no other peer',
          next: `if that peer should not be a member: shoal peer remove ${peer}`,
        })
      }
      return { type: 'revoke_token', hash: token.hash }
    })
  }
}
