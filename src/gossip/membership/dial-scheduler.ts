// Decides which members to dial and when, and which links to give up
// (docs/internals/formats/gossip.md, section 1). A small cluster is fully connected. In a large one,
// each peer dials its successor and a few random members, which it keeps replacing. The scheduler does
// no I/O; `ClusterGossip` dials and reports the results.

import { Backoff } from '../../common/backoff.ts'
import { mutant } from '../../common/mutants.ts'
import type { Random } from '../../common/random.ts'
import { concurrentDialsMax, randomLinks } from '../limits.ts'
import type { LinkTable } from './link-table.ts'

/** The time between two attempts to dial a peer. */
export const dialBackoff = new Backoff(500, 15_000)
/**
 * How long the peer with the lower ID waits before it dials, so that two peers do not dial each
 * other at once. A peer that joins has the highest ID, and only it knows when it is ready.
 */
export const lowerIdDelayMs = 1_500

/** How long a connection must last. One that closes sooner counts as a failed dial. */
export const stableConnectionMs = 5_000
/** The mean time after which a peer replaces its oldest random link. */
const renewalMs = 60_000
/** The same while most members are down. This peer may then be on the smaller side of a partition. */
const renewalInMinorityMs = 10_000
/**
 * The shortest time between two choices of random links. A dial that is refused ends at once, so a peer
 * would otherwise dial hundreds of members per second while their daemons are stopped.
 */
const searchGapMsMin = 500
/** How long a link is kept after a request for statistics, because `shoal top` repeats it. */
const keepAfterMeasuringMs = 30_000
/** The most links that one pass gives up, so that gossipsub can repair its mesh in between. */
const surplusPerPassMax = 2

/** What the scheduler knows about the cluster. */
export interface Overlay {
  /** The members that have an address, in ascending order. It may include this peer. */
  members: readonly number[]
  isFullMesh: boolean
  links: LinkTable
  isDown: (peer: number) => boolean
}

interface Attempt {
  failures: number
  nextMs: number
  connectedMs: number
}

/** Returns `peers` without `self`, in the order of the ring: by ID, beginning after `self`. */
export function inRingOrder(peers: readonly number[], self: number): number[] {
  const sorted = peers.toSorted((a, b) => a - b)
  return [...sorted.filter(peer => peer > self), ...sorted.filter(peer => peer < self)]
}

/** Chooses this peer's outbound links. All times are monotonic milliseconds. */
export class DialScheduler {
  readonly #self: number
  readonly #random: Random
  readonly #attempts = new Map<number, Attempt>()
  readonly #dialling = new Set<number>()
  /** The members that were chosen at random, and are being dialled or linked, the oldest first. */
  readonly #chosen = new Set<number>()
  /** The time of the last renewal, with its jitter. */
  #renewedMs: number | undefined
  /** When the members were last searched for a random link, which takes a pass over all of them. */
  #searchedMs = -Infinity

  constructor(self: number, random: Random) {
    this.#self = self
    this.#random = random
  }

  /** Returns the members to dial now. The caller reports each finished dial with `dialled`. */
  due(overlay: Overlay, nowMs: number): number[] {
    const { members, isFullMesh, links } = overlay
    for (const peer of this.#chosen)
      if (!links.open.has(peer) && !this.#dialling.has(peer)) this.#chosen.delete(peer)
    const required = isFullMesh ? members : this.#successors(overlay)
    const ready = required.filter(peer => {
      return this.#isUnlinked(peer, links) && nowMs >= this.#attemptOf(peer, nowMs).nextMs
    })
    // The first connections become the mesh, so they must not all lead to the same members.
    const found = this.#start(ready, ready.length)
    if (isFullMesh) return found
    return [...found, ...this.#startRandom(overlay, nowMs)]
  }

  /** Returns the neighbours that this peer has dialled, and no longer needs. */
  surplus(overlay: Overlay, nowMs: number): number[] {
    const { isFullMesh, links } = overlay
    if (isFullMesh) return []
    // A link is replaced only once the new one delivers.
    const random = [...this.#chosen].filter(peer => links.isConnected(peer)).slice(-randomLinks)
    const kept = new Set([...random, ...this.#successors(overlay)])
    const unneeded = links.connected().filter(peer => {
      const { isOutbound, measuredMs } = links.open.get(peer)!
      if (mutant('GossipKeepsSurplusLinks')) return this.#chosen.has(peer) && !kept.has(peer)
      return isOutbound && !kept.has(peer) && nowMs - measuredMs >= keepAfterMeasuringMs
    })
    return unneeded.slice(0, surplusPerPassMax)
  }

  /**
   * Records the end of a dial. It backs off even after a success, because the remote peer may still
   * refuse the connection.
   */
  dialled(peer: number, nowMs: number): void {
    this.#dialling.delete(peer)
    this.#backOff(this.#attemptOf(peer, nowMs), nowMs)
  }

  connected(peer: number, nowMs: number): void {
    this.#attemptOf(peer, nowMs).connectedMs = nowMs
  }

  disconnected(peer: number, nowMs: number): void {
    const attempt = this.#attemptOf(peer, nowMs)
    if (nowMs - attempt.connectedMs < stableConnectionMs) this.#backOff(attempt, nowMs)
    else this.#attempts.delete(peer)
  }

  /** Allows an immediate dial, for a member that is new or has changed its address. */
  resetBackoff(peer: number, nowMs: number): void {
    const attempt = this.#attempts.get(peer)
    if (attempt && !this.#dialling.has(peer)) Object.assign(attempt, { failures: 0, nextMs: nowMs })
  }

  keepOnly(isMember: (peer: number) => boolean): void {
    for (const peer of this.#attempts.keys()) if (!isMember(peer)) this.#attempts.delete(peer)
  }

  /**
   * Returns the next member in the ring, and the next one that is not down. The first is dialled even if
   * it is down, so that the ring closes as soon as a partition ends.
   */
  #successors({ members, isDown }: Overlay): number[] {
    const after = members.findIndex(peer => peer > this.#self)
    const start = Math.max(after, 0)
    const found: number[] = []
    if (mutant('GossipNeverRenews')) return found
    for (let step = 0; step < members.length; step++) {
      const peer = members[(start + step) % members.length]!
      if (peer === this.#self) break
      if (!isDown(peer)) return [...found, peer]
      if (step === 0) found.push(peer)
    }
    return found
  }

  /** Starts the dials that replace lost random links, or else the one that renews the oldest link. */
  #startRandom({ members, links, isDown }: Overlay, nowMs: number): number[] {
    this.#renewedMs ??= nowMs - renewalMs * this.#random.fraction()
    const lacking = randomLinks - this.#chosen.size
    const sinceRenewalMs = nowMs - this.#renewedMs
    if (lacking <= 0 && sinceRenewalMs < renewalInMinorityMs) return []
    const isUrgent = lacking > 0 || sinceRenewalMs >= renewalMs
    if (nowMs - this.#searchedMs < (isUrgent ? searchGapMsMin : renewalInMinorityMs)) return []
    this.#searchedMs = nowMs
    const down = members.filter(peer => peer !== this.#self && isDown(peer))
    const isInMinority = 2 * down.length >= members.length
    const isReady = (peer: number) =>
      this.#isUnlinked(peer, links) && nowMs >= (this.#attempts.get(peer)?.nextMs ?? nowMs)
    const running = () => members.filter(peer => isReady(peer) && !isDown(peer))
    if (lacking > 0) {
      const candidates = running()
      return this.#start(candidates.length > 0 ? candidates : down.filter(isReady), lacking, true)
    }
    const intervalMs = isInMinority ? renewalInMinorityMs : renewalMs
    if (sinceRenewalMs < intervalMs) return []
    if (mutant('GossipNeverRenews')) return []
    this.#renewedMs = nowMs + intervalMs * (this.#random.fraction() / 2 - 0.25)
    return this.#start(isInMinority ? down.filter(isReady) : running(), 1, true)
  }

  /** Marks up to `count` random `candidates` as being dialled, and returns them. */
  #start(candidates: number[], count: number, isRandomLink = false): number[] {
    const room = Math.min(count, candidates.length, concurrentDialsMax - this.#dialling.size)
    return Array.from({ length: room }, () => {
      const [peer] = candidates.splice(Math.floor(this.#random.fraction() * candidates.length), 1)
      this.#dialling.add(peer!)
      if (isRandomLink) this.#chosen.add(peer!)
      return peer!
    })
  }

  #isUnlinked(peer: number, links: LinkTable): boolean {
    return peer !== this.#self && !links.open.has(peer) && !this.#dialling.has(peer)
  }

  #backOff(attempt: Attempt, nowMs: number): void {
    attempt.failures++
    const waitMs = dialBackoff.delayMs(attempt.failures)
    // Add jitter, so that peers that started together do not dial in lockstep.
    attempt.nextMs = nowMs + waitMs * (0.75 + this.#random.fraction() / 2)
  }

  #attemptOf(peer: number, nowMs: number): Attempt {
    let attempt = this.#attempts.get(peer)
    if (!attempt) {
      const waitMs = peer > this.#self ? lowerIdDelayMs : 0
      attempt = { failures: 0, nextMs: nowMs + waitMs, connectedMs: nowMs }
      this.#attempts.set(peer, attempt)
    }
    return attempt
  }
}
