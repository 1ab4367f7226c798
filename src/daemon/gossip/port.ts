// The daemon's interface to gossip, with a no-op implementation for when gossip is disabled. Gossip
// spreads information and suspects failures, but never decides anything. A peer without it polls a
// voter for changes.
import type { PeerPresence } from '../../gossip/cluster-gossip.ts'
import { GossipHost, type GossipHostInit, type GossipView } from '../../gossip/gossip-host.ts'
import type { OnDelta } from '../../gossip/network/node.ts'
import type { MeasureIo } from '../../gossip/network/stats-stream.ts'
import type { DigestBody, EventBody } from '../../gossip/records/types.ts'

/** A peer's periodic report of its state, load, disks and scrubs. */
export type Digest = DigestBody

/** The gossip operations that the daemon uses. Peers are identified by ID. */
export interface Gossip {
  /** Sets the members to gossip with; null while this peer belongs to no cluster. */
  update(view: GossipView | null): void
  publishDigest(digest: Digest): void
  publishEvent(event: EventBody): void
  /** Publishes a signed delta of the log. */
  publishDelta(bytes: Uint8Array): void
  /** Whether gossip is running, and this peer leads according to the last view. */
  isLeader(): boolean
  onDigest(call: (peer: number, digest: Digest) => void): void
  /** Sets the function that validates and consumes the deltas of the log. */
  onDelta(call: OnDelta): void
  onEvent(call: (peer: number, event: EventBody) => void): void
  /** Registers a callback for when a peer appears, leaves or stops responding. */
  onPresence(call: () => void): void
  /** Sets the function that answers the `measureIo` calls of other peers. */
  onMeasureIo(call: MeasureIo): void
  /** Asks other peers to measure their I/O for `windowMs`, and returns the replies that came in time. */
  measureIo(peers: readonly number[], windowMs: number): Promise<Map<number, unknown>>
  peers(): PeerPresence[]
  stop(): Promise<void>
}

/** The implementation for `gossip.enabled = false`. */
export const noGossip: Gossip = {
  update: () => undefined,
  publishDigest: () => undefined,
  publishEvent: () => undefined,
  publishDelta: () => undefined,
  isLeader: () => false,
  onDigest: () => undefined,
  onDelta: () => undefined,
  onEvent: () => undefined,
  onPresence: () => undefined,
  onMeasureIo: () => undefined,
  measureIo: async () => new Map(),
  peers: () => [],
  stop: async () => undefined,
}

/** Returns the libp2p implementation, or `noGossip` if gossip is disabled. */
export function makeGossip(isEnabled: boolean, init: GossipHostInit): Gossip {
  return isEnabled ? new GossipHost(init) : noGossip
}
