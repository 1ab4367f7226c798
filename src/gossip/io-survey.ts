// Collects the I/O statistics of other peers (docs/internals/formats/gossip.md, section 6). In a large
// cluster it asks one peer of each group, which asks the rest, so that no peer dials all others.
// `ClusterGossip` owns it.
import { mutant } from '../common/mutants.ts'
import { statsGroupMax } from './limits.ts'
import type { MemberTable } from './membership/member-table.ts'
import type { MeasureIo, StatsRequest } from './network/stats-stream.ts'

/** Dependencies of `IoSurvey`. */
export interface IoSurveyInit {
  members: MemberTable
  isUp: (peer: number) => boolean
  /** Sends a request to `peer`, like `requestStats`. */
  ask: (
    peer: number,
    request: StatsRequest,
    onReply: (position: number, reply: unknown) => void,
  ) => Promise<void>
  measureLocal: MeasureIo
}

/** Asks other peers for their I/O statistics, and answers their requests. */
export class IoSurvey {
  readonly #init: IoSurveyInit

  constructor(init: IoSurveyInit) {
    this.#init = init
  }

  /**
   * Asks `peers` to measure their I/O for `windowMs`, and returns their replies. It omits a peer that is
   * not up, fails or replies late.
   */
  async collect(peers: readonly number[], windowMs: number): Promise<Map<number, unknown>> {
    const replies = new Map<number, unknown>()
    const askGroup = async (group: readonly number[]) => {
      const onReply = (position: number, reply: unknown) => {
        const peer = group[position]
        if (peer !== undefined && reply !== null) replies.set(peer, reply)
      }
      await this.#init.ask(group[0]!, { windowMs, others: group.slice(1) }, onReply)
    }
    await Promise.allSettled(this.#groupsOf(peers.filter(this.#init.isUp)).map(askGroup))
    return replies
  }

  /** Returns the replies to another peer's request: this peer's own, and those of the others. */
  answer({ windowMs, others }: StatsRequest): Promise<unknown>[] {
    const ask = async (peer: number) => (await this.collect([peer], windowMs)).get(peer) ?? null
    return [this.#init.measureLocal(windowMs), ...others.map(ask)]
  }

  /** Every requester forms the same groups, so that their requests share the links within each. */
  #groupsOf(peers: readonly number[]): number[][] {
    const { dialable, isFullMesh } = this.#init.members
    const alone = peers.map(peer => [peer])
    if (isFullMesh || peers.length <= statsGroupMax) return alone
    if (mutant('GossipAsksAllPeers')) return alone
    const asked = new Set(peers)
    return [...Map.groupBy(dialable, (_, at) => Math.floor(at / statsGroupMax)).values()]
      .map(group => group.filter(peer => asked.has(peer)))
      .filter(group => group.length > 0)
  }
}
