// Manages the life cycle of gossip in the daemon: it runs a `ClusterGossip` while this peer is a
// member of a cluster. A failure to start is logged and retried, and never stops the daemon.
import type { Clock } from '../common/clock.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import type { Loops } from '../common/loop.ts'
import type { Random } from '../common/random.ts'
import type { ClusterGossip, PeerPresence } from './cluster-gossip.ts'
import { loadIdentity } from './membership/identity.ts'
import type { Member } from './membership/member-table.ts'
import { toMultiaddr } from './membership/multiaddr.ts'
import type { GossipTimes } from './membership/timing.ts'
import type { OnDelta } from './network/node.ts'
import type { MeasureIo } from './network/stats-stream.ts'
import type { DigestBody, EventBody } from './records/types.ts'

/** The part of the cluster state that gossip needs. `self` is this peer's ID. */
export interface GossipView {
  clusterId: string
  self: number
  /** Whether this peer is the leader, which publishes the log. */
  isLeader: boolean
  members: readonly Member[]
  /** Whether a member may run release 3.0, which sends no heartbeats. */
  hasOldPeers: boolean
}

/** Configuration of `GossipHost`. `identityPath` is the peer's key file. */
export interface GossipHostInit {
  identityPath: string
  /** The listen address, as HOST:PORT. */
  listen: string
  version: string
  times: GossipTimes
  clock: Clock
  random: Random
  log: Log
  loops: Loops
}

const retryMs = 5_000

/**
 * The daemon's handle on gossip. Each `on…` method sets the single callback for its event. Events
 * and deltas that are published while gossip is not running are dropped.
 */
export class GossipHost {
  readonly #init: GossipHostInit
  #running: { clusterId: string; self: number; gossip: ClusterGossip } | undefined
  #view: GossipView | null = null
  /** The newest digest, if gossip was still starting. The next one may be many minutes away. */
  #unpublished: DigestBody | undefined
  #isStopped = false
  #isRestarting = false
  #notBeforeMs = 0
  #restarting: Promise<void> = Promise.resolve()
  #onDigest: (peer: number, digest: DigestBody) => void = () => undefined
  #onDelta: OnDelta = async () => 'ignore'
  #onEvent: (peer: number, event: EventBody) => void = () => undefined
  #onPresence: () => void = () => undefined
  #onMeasureIo: MeasureIo = async () => null

  constructor(init: GossipHostInit) {
    this.#init = init
  }

  onDigest(call: (peer: number, digest: DigestBody) => void): void {
    this.#onDigest = call
  }

  onDelta(call: OnDelta): void {
    this.#onDelta = call
  }

  onEvent(call: (peer: number, event: EventBody) => void): void {
    this.#onEvent = call
  }

  onPresence(call: () => void): void {
    this.#onPresence = call
  }

  onMeasureIo(call: MeasureIo): void {
    this.#onMeasureIo = call
  }

  /**
   * Applies a new view; null means that this peer is not a member. It returns immediately, and
   * gossip starts or stops in the background. A failed start is retried by the first call after 5
   * s.
   */
  update(view: GossipView | null): void {
    this.#view = view
    if (!view) this.#unpublished = undefined
    if (this.#matchesView()) {
      if (view) this.#running?.gossip.update(view.members, view.hasOldPeers)
      return
    }
    if (this.#isRestarting || this.#init.clock.monotonicMs() < this.#notBeforeMs) return
    this.#isRestarting = true
    this.#restarting = this.#restart().finally(() => {
      this.#isRestarting = false
    })
  }

  publishDigest(digest: DigestBody): void {
    if (this.#running) this.#running.gossip.publishDigest(digest)
    else this.#unpublished = digest
  }

  publishEvent(event: EventBody): void {
    this.#running?.gossip.publishEvent(event)
  }

  publishDelta(bytes: Uint8Array): void {
    this.#running?.gossip.publishDelta(bytes)
  }

  /** Whether gossip is running, and this peer leads according to the last view. */
  isLeader(): boolean {
    return this.#running !== undefined && this.#view?.isLeader === true
  }

  /** Returns the I/O statistics of other peers, of which there are none while gossip is not running. */
  async measureIo(peers: readonly number[], windowMs: number): Promise<Map<number, unknown>> {
    return this.#running?.gossip.measureIo(peers, windowMs) ?? new Map()
  }

  /** Returns the presence of every other member, or nothing while gossip is not running. */
  peers(): PeerPresence[] {
    return this.#running?.gossip.peers() ?? []
  }

  /** Stops gossip permanently. */
  async stop(): Promise<void> {
    this.#isStopped = true
    await this.#restarting
    await this.#stopGossip()
  }

  #matchesView(): boolean {
    if (!this.#view) return this.#running === undefined
    const { clusterId, self } = this.#view
    return this.#running?.clusterId === clusterId && this.#running.self === self
  }

  async #restart(): Promise<void> {
    try {
      await this.#stopGossip()
      if (this.#view && !this.#isStopped) await this.#startGossip(this.#view)
    } catch (thrown) {
      this.#notBeforeMs = this.#init.clock.monotonicMs() + retryMs
      const { message, why, next } = toListenError(thrown) ?? toShoalError(thrown)
      this.#init.log.error({ why, next }, `failed to start gossip: ${message}`)
    }
  }

  async #startGossip(view: GossipView): Promise<void> {
    const { identityPath, version, times, clock, random, log, loops } = this.#init
    const identity = await loadIdentity(identityPath)
    const listen = toMultiaddr(this.#init.listen)
    if (!identity) throw new Error(`there is no identity in ${identityPath}`)
    if (listen === undefined) throw new Error(`"${this.#init.listen}" is not HOST:PORT`)
    // Import lazily, so that a daemon without gossip never loads libp2p.
    const { ClusterGossip } = await import('./cluster-gossip.ts')
    const { clusterId, self } = view
    const gossip = new ClusterGossip({
      identity,
      clusterId,
      self,
      listen,
      version,
      times,
      clock,
      random,
      log,
      loops,
      onDigest: (peer, digest) => this.#onDigest(peer, digest),
      onDelta: bytes => this.#onDelta(bytes),
      onEvent: (peer, event) => this.#onEvent(peer, event),
      onPresence: () => this.#onPresence(),
      onMeasureIo: windowMs => this.#onMeasureIo(windowMs),
    })
    gossip.update(view.members, view.hasOldPeers)
    await gossip.start()
    this.#running = { clusterId, self, gossip }
    // Apply any view that arrived during startup.
    const latest = this.#view
    if (latest && this.#matchesView()) gossip.update(latest.members, latest.hasOldPeers)
    if (this.#unpublished) gossip.publishDigest(this.#unpublished)
    this.#unpublished = undefined
    this.#onPresence()
  }

  async #stopGossip(): Promise<void> {
    const running = this.#running
    this.#running = undefined
    await running?.gossip.stop()
  }
}

/**
 * Extracts the cause of a listen failure from libp2p's multi-line message, which includes a stack.
 */
function toListenError(thrown: unknown): ShoalError | undefined {
  const why = thrown instanceof Error && /listen E[A-Z]+: .*/.exec(thrown.message)?.[0]
  if (!why) return undefined
  return new ShoalError('io', 'cannot listen on the address', {
    why,
    next: 'free the address, or set another gossip.listen in shoal.toml and restart the daemon',
  })
}
