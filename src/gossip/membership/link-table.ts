// Judges the link to each neighbour by what gossipsub delivers over it, for as long as it exists
// (docs/internals/formats/gossip.md, section 1). A connection can be open, and answer pings, while a
// protocol above it has failed. The table does no I/O; `ClusterGossip` probes and closes the links.
import { mutant } from '../../common/mutants.ts'
import { requestTimeoutMs } from '../limits.ts'

/** The time within which a new connection must have its streams, and deliver the subscriptions. */
export const setupTimeoutMs = 10_000

/** The connections to one member. All times are monotonic milliseconds. */
export interface Link {
  /** Whether this peer has dialled it. */
  readonly isOutbound: boolean
  readonly openedMs: number
  /** The time of the last delivery. The link counts as connected once there has been one. */
  deliveredMs: number | undefined
  /** The time of a probe that has had no reply yet. */
  probedMs: number | undefined
  /** The time of the last request for I/O statistics, in either direction. */
  measuredMs: number
}

/** The neighbours whose links need an action. */
export interface LinkReview {
  probe: number[]
  close: number[]
}

/** Tracks the open links by peer ID. */
export class LinkTable {
  readonly #links = new Map<number, Link>()

  /** The open links, the oldest first. */
  get open(): ReadonlyMap<number, Readonly<Link>> {
    return this.#links
  }

  /** Returns the neighbours whose links have delivered something. */
  connected(): number[] {
    return [...this.#links.keys()].filter(peer => this.isConnected(peer))
  }

  isConnected(peer: number): boolean {
    return this.#links.get(peer)?.deliveredMs !== undefined
  }

  /** Records a new connection. A second one to the same peer belongs to the existing link. */
  opened(peer: number, isOutbound: boolean, nowMs: number): void {
    if (this.#links.has(peer)) return
    const times = { deliveredMs: undefined, probedMs: undefined, measuredMs: -Infinity }
    this.#links.set(peer, { isOutbound, openedMs: nowMs, ...times })
  }

  /** Records a delivery, and returns whether it is the first one of an open link. */
  delivered(peer: number, nowMs: number): boolean {
    const link = this.#links.get(peer)
    // A message can still be in validation when its connection closes.
    if (!link) return false
    const isFirst = link.deliveredMs === undefined
    link.deliveredMs = nowMs
    link.probedMs = undefined
    return isFirst
  }

  /**
   * Returns whether a neighbour that dials this peer now must have given up their link. A younger link
   * may only mean that both have dialled at once.
   */
  isAbandonedByDial(peer: number, nowMs: number): boolean {
    if (mutant('GossipKeepsAbandonedLink')) return false
    const link = this.#links.get(peer)
    return link !== undefined && nowMs - link.openedMs >= setupTimeoutMs
  }

  measured(peer: number, nowMs: number): void {
    const link = this.#links.get(peer)
    if (link) link.measuredMs = nowMs
  }

  closed(peer: number): void {
    this.#links.delete(peer)
  }

  /**
   * Returns the links to probe, which have been silent for `silenceMs`, and those to close. The probe
   * comes first because the silence may be this peer's own: after a pause, its timers fire before it
   * reads its sockets.
   */
  review(silenceMs: number, hasStreams: (peer: number) => boolean, nowMs: number): LinkReview {
    const review: LinkReview = { probe: [], close: [] }
    for (const [peer, link] of this.#links) {
      if (link.deliveredMs === undefined || !hasStreams(peer)) {
        if (mutant('GossipKeepsMuteLink')) continue
        if (nowMs - link.openedMs >= setupTimeoutMs) review.close.push(peer)
      } else if (link.probedMs !== undefined) {
        if (mutant('GossipKeepsSilentLink')) continue
        if (nowMs - link.probedMs >= requestTimeoutMs) review.close.push(peer)
      } else if (nowMs - link.deliveredMs >= silenceMs) {
        link.probedMs = nowMs
        review.probe.push(peer)
      }
    }
    return review
  }

  /** Returns the time at which `review` next probes or closes a link, unless that delivers first. */
  nextReviewMs(silenceMs: number): number {
    const dueMs = [...this.#links.values()].map(({ openedMs, deliveredMs, probedMs }) => {
      if (deliveredMs === undefined) return openedMs + setupTimeoutMs
      return probedMs === undefined ? deliveredMs + silenceMs : probedMs + requestTimeoutMs
    })
    return Math.min(...dueMs)
  }
}
