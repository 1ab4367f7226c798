// Records in the cluster state which tokens are in use. It owns the uses that this peer has not recorded
// yet, so that no request waits for a quorum.
import type { Loop, Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ApiTokenRecord, ClusterState } from '../../data/state.ts'
import { lastUseMs, tokenUses } from '../../state/documents/token-uses.ts'

const flushMs = 10_000
/**
 * The shortest time between two records of a token's use. A token with a short life is recorded
 * four times in that life.
 */
const resolutionMs = 86_400_000

/** The recent uses of tokens on this peer. */
export class TokenUseLog {
  readonly #cluster: ClusterPort
  /** The cluster time of the latest use, by the hash of the token. */
  #uses = new Map<string, number>()

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  start(loops: Loops): Loop {
    return loops.repeat('record the use of tokens', flushMs, () => this.flush())
  }

  /** Notes that a token was presented at the cluster time `nowMs`, even if it has expired. */
  note({ hash }: ApiTokenRecord, nowMs: number): void {
    this.#uses.set(hash, nowMs)
  }

  /**
   * Records in the cluster state the uses of tokens that it does not reflect yet. After a failure
   * they are lost, and the next use counts instead.
   */
  async flush(): Promise<void> {
    const uses = this.#uses
    if (uses.size === 0) return
    this.#uses = new Map()
    const writes = (state: ClusterState) => writesFor(state, uses)
    const state = await this.#cluster.state()
    if (writes(state).length > 0) await this.#cluster.change(writes)
  }
}

function writesFor(state: ClusterState, uses: ReadonlyMap<string, number>) {
  const updates = state.api_tokens.flatMap(token => {
    const used_ms = uses.get(token.hash)
    if (used_ms === undefined) return []
    const gapMs = Math.min(resolutionMs, (token.expires_ms - token.created_ms) / 4)
    const isNews = Math.abs(used_ms - (lastUseMs(state, token) ?? -Infinity)) >= gapMs
    return isNews ? [tokenUses.write(state, token.name, { used_ms })] : []
  })
  const names = new Set(state.api_tokens.map(token => token.name))
  const revoked = [...tokenUses.all(state).keys()].filter(name => !names.has(name))
  return [...updates, ...revoked.map(name => tokenUses.write(state, name, undefined))]
}
