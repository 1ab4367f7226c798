// Sends this peer's heartbeats, and evaluates those of its neighbours
// (docs/internals/formats/gossip.md, section 5). It owns their schedule. `ClusterGossip` connects it to
// the network.
import { mutant } from '../common/mutants.ts'
import type { Random } from '../common/random.ts'
import { heartbeatMs } from './limits.ts'
import type { FailureDetector } from './membership/failure-detector.ts'
import type { MemberTable } from './membership/member-table.ts'
import {
  ageRunsOf,
  ageUnknown,
  decodeHeartbeat,
  encodeHeartbeat,
} from './records/heartbeat-codec.ts'

/** Dependencies of `Heartbeats`. `self` is this peer's ID. */
export interface HeartbeatsInit {
  self: number
  members: MemberTable
  detector: FailureDetector
  random: Random
}

/**
 * Creates and consumes heartbeats. In a full mesh, one is sent only as a probe or as the reply to one,
 * because digests cross every link. All times are monotonic milliseconds.
 */
export class Heartbeats {
  readonly #init: HeartbeatsInit
  #nextMs: number
  #isReplyOwed = false

  constructor(init: HeartbeatsInit, nowMs: number) {
    this.#init = init
    this.#nextMs = nowMs + heartbeatMs * init.random.fraction()
  }

  /** Whether a neighbour has probed this peer since its last heartbeat. */
  get isReplyOwed(): boolean {
    return this.#isReplyOwed
  }

  /** Returns the heartbeat to publish now, if any. `probed` lists the neighbours that must reply. */
  due(probed: readonly number[], nowMs: number): Uint8Array | undefined {
    const { members, random } = this.#init
    const isScheduled = nowMs >= this.#nextMs
    // A probe or a reply does not move the schedule. If neighbours sent in lockstep, an age would take
    // a whole interval for each hop.
    if (isScheduled) this.#nextMs = nowMs + heartbeatMs * (0.75 + random.fraction() / 2)
    const isDue = this.#isReplyOwed || probed.length > 0 || (isScheduled && !members.isFullMesh)
    if (!isDue) return undefined
    this.#isReplyOwed = false
    if (mutant('GossipWithoutHeartbeats')) return undefined
    const listed = members.isFullMesh ? [] : members.dialable
    const runs = ageRunsOf(listed, peer => this.#ageOf(peer, nowMs))
    return encodeHeartbeat({ probed, runs }, random.hex(8))
  }

  /**
   * Consumes a neighbour's heartbeat.
   * @throws RecordError if it is malformed or unsupported.
   */
  receive(message: Uint8Array, nowMs: number): void {
    const { self, detector } = this.#init
    const { probed, runs } = decodeHeartbeat(message)
    if (probed.includes(self)) this.#isReplyOwed = true
    if (mutant('GossipIgnoresAges')) return
    for (const { first, ages } of runs)
      for (let at = 0; at < ages.length; at++)
        if (ages[at] !== ageUnknown) detector.wasAlive(first + at, nowMs - 1_000 * ages[at]!)
  }

  /** Rounds up, so that an age does not shrink as it is passed back and forth. */
  #ageOf(peer: number, nowMs: number): number {
    const ageMs = nowMs - this.#init.detector.aliveAtMs(peer)
    return Math.min(Math.ceil(ageMs / 1_000), ageUnknown)
  }
}
