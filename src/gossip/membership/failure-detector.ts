// A timeout-based failure detector that works from links, digests and heartbeats
// (docs/internals/formats/gossip.md, section 5). `ClusterGossip` feeds it. Its results affect
// the status and the fail-over of services, and never membership.
import { mutant } from '../../common/mutants.ts'
import { redialMs, type Timeouts } from './timing.ts'

/** The estimated liveness of a member. */
export type Presence = 'unknown' | 'up' | 'suspect' | 'down'

/** The gap between two calls of `tick` from which on this process counts as having been paused. */
const pauseMsMin = 10_000
/** How long after a pause the ages do not count, because no heartbeat may have arrived yet. */
const catchUpMs = 25_000
/** How much later than its `leaving` digest a member must have been alive to count as restarted. */
const restartMsMin = 5_000

/** The signs of life of one member. A time is `-Infinity` if there has been none. */
interface Liveness {
  /** When it became a member, or when this peer started. */
  knownSinceMs: number
  /** The last time at which a link of any peer has delivered something from it. */
  aliveAtMs: number
  /** When its last digest arrived, which a sync may have held for long, or its link closed. */
  noticedMs: number
  /** When its `leaving` digest arrived, unless it has returned since. */
  leftMs: number | undefined
  isConnected: boolean
}

/** Tracks the last sign of life of every member. All times are monotonic milliseconds. */
export class FailureDetector {
  readonly #liveness = new Map<number, Liveness>()
  #tickedMs: number | undefined
  #pause = { startMs: 0, caughtUpMs: -Infinity }

  /** Replaces the members. Signs of life of other peers are ignored. */
  track(members: readonly number[], nowMs: number): void {
    const kept = new Set(members)
    for (const peer of this.#liveness.keys()) if (!kept.has(peer)) this.#liveness.delete(peer)
    for (const peer of members.filter(one => !this.#liveness.has(one)))
      this.#liveness.set(peer, {
        knownSinceMs: nowMs,
        aliveAtMs: -Infinity,
        noticedMs: -Infinity,
        leftMs: undefined,
        isConnected: false,
      })
  }

  /** Records that this process is running. The caller does so at least every five seconds. */
  tick(nowMs: number): void {
    const lastMs = this.#tickedMs ?? nowMs
    this.#tickedMs = nowMs
    if (nowMs - lastMs < pauseMsMin) return
    this.#pause = { startMs: this.#judgedAtMs(lastMs), caughtUpMs: nowMs + catchUpMs }
  }

  connected(peer: number, nowMs: number): void {
    const liveness = this.#liveness.get(peer)
    if (liveness)
      Object.assign(liveness, { isConnected: true, aliveAtMs: nowMs, leftMs: undefined })
  }

  /**
   * Records that the link to `peer` has closed. That counts as a sign of life, unless the link was
   * already silent. The member then has only the time for a new dial.
   */
  disconnected(peer: number, nowMs: number, { linkMs, memberMs }: Timeouts): void {
    const liveness = this.#liveness.get(peer)
    if (!liveness?.isConnected) return
    liveness.isConnected = false
    const wasSilent = nowMs - liveness.aliveAtMs >= linkMs
    let graceMs = wasSilent ? Math.min(redialMs, memberMs) : memberMs
    if (mutant('GossipTimesOutTwice')) graceMs = memberMs
    liveness.noticedMs = Math.max(liveness.noticedMs, nowMs + graceMs - memberMs)
  }

  /** Records a new digest of `peer`, whichever peer forwarded it. */
  digestReceived(peer: number, isLeaving: boolean, nowMs: number): void {
    const liveness = this.#liveness.get(peer)
    if (liveness)
      Object.assign(liveness, { noticedMs: nowMs, leftMs: isLeaving ? nowMs : undefined })
  }

  /** Records that the link to `peer` has delivered something at `atMs`, here or at another member. */
  wasAlive(peer: number, atMs: number): void {
    const liveness = this.#liveness.get(peer)
    if (!liveness || atMs <= liveness.aliveAtMs) return
    liveness.aliveAtMs = atMs
    if (liveness.leftMs !== undefined && atMs >= liveness.leftMs + restartMsMin)
      liveness.leftMs = undefined
  }

  /** Returns the latest time that was passed to `wasAlive` or `connected`, or `-Infinity`. */
  aliveAtMs(peer: number): number {
    return this.#liveness.get(peer)?.aliveAtMs ?? -Infinity
  }

  /**
   * Classifies `peer`. `isExpected` means that this peer should have a link to it, or, where heartbeats
   * are used, that some peer should.
   */
  presence(peer: number, nowMs: number, timeouts: Timeouts, isExpected: boolean): Presence {
    const liveness = this.#liveness.get(peer)
    if (!liveness) return 'unknown'
    const { knownSinceMs, aliveAtMs, noticedMs, leftMs, isConnected } = liveness
    const { usesHeartbeats, memberMs } = timeouts
    // The peer announced its shutdown, so no timeout is needed.
    if (leftMs !== undefined && !isConnected) return 'down'
    const lastMs = usesHeartbeats ? aliveAtMs : Math.max(aliveAtMs, noticedMs)
    const atMs = usesHeartbeats ? this.#judgedAtMs(nowMs) : nowMs
    if (lastMs === -Infinity)
      return isExpected && atMs - knownSinceMs >= memberMs ? 'down' : 'unknown'
    // The peer of an open link may be hung. The link is probed, and closed if it is.
    if (atMs - lastMs >= memberMs) return isConnected ? 'suspect' : 'down'
    return isExpected && !isConnected && !usesHeartbeats ? 'suspect' : 'up'
  }

  /** Returns the time as of which ages are judged. A pause of this process makes no member older. */
  #judgedAtMs(nowMs: number): number {
    return nowMs < this.#pause.caughtUpMs ? this.#pause.startMs : nowMs
  }
}
