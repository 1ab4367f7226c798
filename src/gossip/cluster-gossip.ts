// Runs gossip for one peer in one cluster: it connects to the members, disseminates records and
// detects failures. Its results are advisory, and no safety decision depends on them. `GossipHost`
// starts and stops it.
import type { Clock } from '../common/clock.ts'
import type { Log } from '../common/log.ts'
import type { Loop, Loops } from '../common/loop.ts'
import { mutant } from '../common/mutants.ts'
import type { Random } from '../common/random.ts'
import { SyncScheduler } from './anti-entropy/sync-scheduler.ts'
import { Heartbeats } from './heartbeats.ts'
import { IoSurvey } from './io-survey.ts'
import { DialScheduler, inRingOrder, type Overlay } from './membership/dial-scheduler.ts'
import { FailureDetector, type Presence } from './membership/failure-detector.ts'
import type { Identity } from './membership/identity.ts'
import { signerOf } from './membership/keys.ts'
import { LinkTable } from './membership/link-table.ts'
import { type Member, MemberTable } from './membership/member-table.ts'
import { type GossipTimes, type Timeouts, timeoutsOf } from './membership/timing.ts'
import { GossipNode, type OnDelta } from './network/node.ts'
import type { MeasureIo } from './network/stats-stream.ts'
import { RecordExchange } from './record-exchange.ts'
import { isBenign, RecordError } from './records/errors.ts'
import type { DigestBody, EventBody, GossipRecord } from './records/types.ts'

/** Configuration of `ClusterGossip`. The callbacks report only new information from other peers. */
export interface ClusterGossipInit {
  identity: Identity
  clusterId: string
  self: number
  /** The listen address, as a multiaddr. */
  listen: string
  version: string
  times: GossipTimes
  clock: Clock
  random: Random
  log: Log
  loops: Loops
  onDigest: (peer: number, digest: DigestBody) => void
  onDelta: OnDelta
  onEvent: (peer: number, event: EventBody) => void
  /** Called when the presence of any member changes. */
  onPresence: () => void
  /** Answers the `measureIo` calls of other peers. */
  onMeasureIo: MeasureIo
}

/** The failure detector's view of another member. */
export interface PeerPresence {
  peer: number
  isConnected: boolean
  presence: Presence
}

const tickMs = 1_000
/** Tick interval while all members are up, when there is nothing to probe or dial. */
const idleTickMs = 5_000
/** The shortest time between two ticks, which limits the rate of replies to probes. */
const tickGapMsMin = 250
/** Maximum number of refused non-members that are remembered and logged. */
const refusedPeersMax = 1_024

/**
 * Runs this peer's gossip with the other members. It owns the libp2p node, the tables of members and
 * links, the records, the failure detector and their loop.
 */
export class ClusterGossip {
  readonly #init: ClusterGossipInit
  readonly #members = new MemberTable()
  readonly #links = new LinkTable()
  readonly #detector = new FailureDetector()
  readonly #records: RecordExchange
  readonly #heartbeats: Heartbeats
  readonly #dials: DialScheduler
  readonly #syncs: SyncScheduler
  readonly #survey: IoSurvey
  readonly #loop: Loop
  #timeouts: Timeouts
  #node: GossipNode | undefined
  /** The last digest that this peer has published. */
  #digest: DigestBody | undefined
  /** The presences that `onPresence` has last announced. */
  #announced: PeerPresence[] = []
  readonly #refusedPeers = new Set<string>()

  constructor(init: ClusterGossipInit) {
    const { clusterId, self, identity, times, clock, random, log } = init
    this.#init = init
    const pass = () => this.#tick()
    const task = 'watch the gossip peers'
    const pauses = { retryMs: tickMs, gapMs: tickGapMsMin }
    // The heartbeats continue while the daemon stops, until gossip announces that it leaves.
    this.#loop = init.loops.create({ task, pass, ...pauses, outlivesOthers: true })
    this.#timeouts = timeoutsOf(0, times, false)
    const known = { members: this.#members, detector: this.#detector }
    this.#heartbeats = new Heartbeats({ self, random, ...known }, clock.monotonicMs())
    this.#dials = new DialScheduler(self, random)
    this.#syncs = new SyncScheduler(times.syncMs, random, peer => this.#sync(peer))
    this.#survey = new IoSurvey({
      members: this.#members,
      isUp: peer => this.#presenceOf(peer, clock.monotonicMs()) === 'up',
      ask: async (peer, request, onReply) => {
        const peerId = this.#members.peerIdOf(peer)!
        await this.#node?.measureIo(peerId, this.#members.multiaddrsOf(peer), request, onReply)
      },
      measureLocal: init.onMeasureIo,
    })
    this.#records = new RecordExchange({
      clusterId,
      self,
      sign: signerOf(identity.seed),
      members: this.#members,
      clock,
      onRecord: record => this.#dispatch(record),
      onSuperseded: () => this.#digest && this.publishDigest(this.#digest),
      onError: (error, sender) => log.debug({ code: error.code, sender }, error.message),
    })
  }

  get node(): GossipNode | undefined {
    return this.#node
  }

  /** Starts listening and dialling. Rejects if the listen address cannot be bound. */
  async start(): Promise<void> {
    const { identity, clusterId, listen, version, clock, log } = this.#init
    this.#node = await GossipNode.start({
      identity,
      clusterId,
      listen,
      version,
      clock,
      isMember: peerId => this.#members.peerOf(peerId) !== undefined,
      onNonMember: peerId => this.#logRefusal(peerId),
      onRecord: (bytes, sender) => this.#records.receive(bytes, sender),
      onDelta: this.#init.onDelta,
      onHeartbeat: (bytes, sender) => this.#onHeartbeat(bytes, sender),
      onDialledBy: peerId => this.#onDialledBy(peerId),
      onOpen: (peerId, isDialler) => this.#onOpen(peerId, isDialler),
      onDelivery: peerId => this.#onDelivery(peerId),
      onClose: peerId => this.#onClose(this.#members.peerOf(peerId)),
      source: this.#records,
      onSyncNews: () => this.#syncs.hurry(clock.monotonicMs()),
      onStatsRequest: request => this.#survey.answer(request),
      onStatsStream: peerId => this.#onStatsStream(peerId),
      // In a full mesh a forwarded digest would be a duplicate. A peer that missed the original
      // receives it in a sync.
      shouldForward: kind => kind !== 'digest' || !this.#members.isFullMesh,
    })
    log.info({ peer_id: this.#node.peerId, listen }, 'gossip is listening')
    this.#loop.wake()
  }

  /** Logs each non-member only once, so that its retries cannot flood the log. */
  #logRefusal(peerId: string): void {
    if (this.#refusedPeers.size >= refusedPeersMax || this.#refusedPeers.has(peerId)) return
    this.#refusedPeers.add(peerId)
    this.#init.log.warn({ peer_id: peerId }, 'refused a gossip connection from a non-member')
  }

  /** Publishes a `leaving` digest, so that other peers need not wait for a timeout, and stops. */
  async stop(): Promise<void> {
    this.#loop.stop()
    const node = this.#node
    this.#node = undefined
    if (node && this.#digest) {
      const bytes = this.#records.create({ ...this.#digest, state: 'leaving' })
      await node.publish('digest', bytes).catch(() => undefined)
    }
    await node?.stop()
  }

  /** Applies the members from the cluster state. `hasOldPeers` is that of `GossipView`. */
  update(members: readonly Member[], hasOldPeers = false): void {
    const nowMs = this.#init.clock.monotonicMs()
    const changed = this.#members.replace(members)
    this.#timeouts = timeoutsOf(this.#members.size, this.#init.times, hasOldPeers)
    this.#records.pruneNonMembers()
    this.#detector.track(this.#members.peers(), nowMs)
    this.#node?.disconnectNonMembers()
    this.#detectClosedLinks()
    this.#dials.keepOnly(peer => this.#members.has(peer))
    for (const peer of changed) this.#dials.resetBackoff(peer, nowMs)
    this.#dial()
    if (changed.length > 0) this.#loop.wake(tickMs)
  }

  publishDigest(digest: DigestBody): void {
    this.#digest = digest
    this.#publish(digest)
  }

  publishEvent(event: EventBody): void {
    this.#publish(event)
  }

  /** Publishes a signed delta of the log. A peer that misses it polls a voter. */
  publishDelta(bytes: Uint8Array): void {
    this.#node?.publish('log', bytes).catch(() => undefined)
  }

  /** Returns the I/O statistics of other peers, like `IoSurvey.collect`. */
  measureIo(peers: readonly number[], windowMs: number): Promise<Map<number, unknown>> {
    return this.#survey.collect(peers, windowMs)
  }

  /** Returns the presence of every member except this peer. */
  peers(): PeerPresence[] {
    const nowMs = this.#init.clock.monotonicMs()
    return this.#members
      .peers()
      .filter(peer => peer !== this.#init.self)
      .map(peer => ({
        peer,
        isConnected: this.#links.isConnected(peer),
        presence: this.#presenceOf(peer, nowMs),
      }))
  }

  #presenceOf(peer: number, nowMs: number): Presence {
    const isWatched = this.#members.isFullMesh || this.#timeouts.usesHeartbeats
    const isExpected = isWatched && this.#members.multiaddrsOf(peer).length > 0
    return this.#detector.presence(peer, nowMs, this.#timeouts, isExpected)
  }

  #publish(body: DigestBody | EventBody): void {
    const bytes = this.#records.create(body)
    // A peer that misses the record receives it in a later sync.
    this.#node?.publish(body.kind, bytes).catch(() => undefined)
  }

  #dispatch({ origin, body }: GossipRecord): void {
    const { onDigest, onEvent, clock } = this.#init
    if (body.kind === 'event') {
      onEvent(origin.peer, body)
      return
    }
    if (body.kind === 'digest') {
      this.#detector.digestReceived(origin.peer, body.state === 'leaving', clock.monotonicMs())
      onDigest(origin.peer, body)
    }
  }

  #onHeartbeat(bytes: Uint8Array, sender: string): 'ignore' | 'reject' {
    try {
      this.#heartbeats.receive(bytes, this.#init.clock.monotonicMs())
    } catch (thrown) {
      if (!(thrown instanceof RecordError)) throw thrown
      this.#init.log.debug({ code: thrown.code, sender }, thrown.message)
      if (!isBenign(thrown.code)) return 'reject'
    }
    if (this.#heartbeats.isReplyOwed) this.#loop.wake()
    return 'ignore'
  }

  /**
   * Closes a link whose reset has not arrived. gossipsub would keep sending over its connection, while
   * the deliveries of the new one made the link look healthy.
   */
  #onDialledBy(peerId: string): void {
    const peer = this.#members.peerOf(peerId)
    if (peer !== undefined && this.#links.isAbandonedByDial(peer, this.#init.clock.monotonicMs()))
      this.#disconnect(peer, 'the neighbour has dialled again')
  }

  #onOpen(peerId: string, isDialler: boolean): void {
    const peer = this.#members.peerOf(peerId)
    if (peer !== undefined) this.#links.opened(peer, isDialler, this.#init.clock.monotonicMs())
  }

  #onDelivery(peerId: string): void {
    const peer = this.#members.peerOf(peerId)
    if (peer === undefined) return
    const nowMs = this.#init.clock.monotonicMs()
    this.#detector.wasAlive(peer, nowMs)
    if (!this.#links.delivered(peer, nowMs)) return
    this.#dials.connected(peer, nowMs)
    this.#detector.connected(peer, nowMs)
    this.#onLinksChanged()
    if (this.#links.open.get(peer)?.isOutbound) this.#syncs.enqueue(peer)
  }

  #onClose(peer: number | undefined): void {
    if (peer === undefined) return
    const wasConnected = this.#links.isConnected(peer)
    this.#links.closed(peer)
    this.#loop.wake(tickMs)
    if (!wasConnected) return
    const nowMs = this.#init.clock.monotonicMs()
    this.#dials.disconnected(peer, nowMs)
    this.#detector.disconnected(peer, nowMs, this.#timeouts)
    this.#onLinksChanged()
  }

  #onLinksChanged(): void {
    this.#closeRing()
    // In a larger cluster, links come and go without any effect on the presences.
    if (this.#members.isFullMesh) this.#reportPresenceChange()
  }

  #onStatsStream(peerId: string): void {
    const peer = this.#members.peerOf(peerId)
    if (peer !== undefined) this.#links.measured(peer, this.#init.clock.monotonicMs())
  }

  /** Runs one round of the gossip loop, and returns the time in ms until the next one. */
  #tick(): number {
    const node = this.#node
    if (!node) return Infinity
    const nowMs = this.#init.clock.monotonicMs()
    this.#detector.tick(nowMs)
    this.#detectClosedLinks()
    const hasStreams = (peer: number) => node.hasStreams(this.#members.peerIdOf(peer)!)
    const { probe, close } = this.#links.review(this.#timeouts.linkMs, hasStreams, nowMs)
    for (const peer of close) this.#disconnect(peer, 'the link delivers nothing')
    for (const peer of this.#dials.surplus(this.#overlay(nowMs), nowMs))
      this.#disconnect(peer, 'the link is no longer needed')
    const heartbeat = this.#heartbeats.due(probe, nowMs)
    // The neighbours close a link on which no heartbeat can be sent.
    if (heartbeat) node.publish('heartbeat', heartbeat).catch(() => undefined)
    this.#dial()
    this.#closeRing()
    this.#reportPresenceChange()
    if (this.#hasSuspect()) this.#syncs.hurry(nowMs)
    this.#syncs.tick(this.#links.connected(), nowMs)
    const isIdle = this.#members.isFullMesh && this.#announced.every(one => one.presence === 'up')
    if (!isIdle) return tickMs
    const dueMs = Math.min(this.#syncs.nextMs, this.#links.nextReviewMs(this.#timeouts.linkMs))
    return Math.min(idleTickMs, Math.max(tickMs, dueMs - nowMs))
  }

  /** Returns whether a member may run although its link fails. Only syncs then bring its digests. */
  #hasSuspect(): boolean {
    if (mutant('GossipTrustsOneLink')) return false
    return this.#members.isFullMesh && this.#announced.some(one => one.presence === 'suspect')
  }

  /**
   * Detects the links of former members, and connections that closed during setup, for which libp2p
   * emits no event.
   */
  #detectClosedLinks(): void {
    const open = this.#node?.connectedPeerIds()
    for (const peer of this.#links.open.keys()) {
      const peerId = this.#members.peerIdOf(peer)
      if (peerId === undefined || !open?.has(peerId)) this.#onClose(peer)
    }
  }

  #disconnect(peer: number, reason: string): void {
    this.#init.log.debug({ peer, reason }, 'closing a gossip link')
    this.#node?.disconnect(this.#members.peerIdOf(peer)!, reason)
  }

  /** Forwards every message to the next neighbour in the ring, so that a split mesh still reaches all. */
  #closeRing(): void {
    if (mutant('GossipWithoutRing')) return
    const neighbours = inRingOrder(this.#links.connected(), this.#init.self)
    this.#node?.forwardTo(neighbours.flatMap(peer => this.#members.peerIdOf(peer) ?? []))
  }

  async #sync(peer: number): Promise<void> {
    const peerId = this.#members.peerIdOf(peer)
    // The peer may have been removed while its sync was queued.
    if (peerId === undefined) return
    await this.#node
      ?.sync(peerId)
      .catch(thrown => this.#init.log.debug({ err: thrown }, 'gossip sync failed'))
  }

  #overlay(nowMs: number): Overlay {
    const { dialable: members, isFullMesh } = this.#members
    const isDown = (peer: number) => this.#presenceOf(peer, nowMs) === 'down'
    return { members, isFullMesh, links: this.#links, isDown }
  }

  #dial(): void {
    const node = this.#node
    if (!node) return
    const { clock } = this.#init
    const nowMs = clock.monotonicMs()
    for (const peer of this.#dials.due(this.#overlay(nowMs), nowMs))
      node
        .dial(this.#members.peerIdOf(peer)!, this.#members.multiaddrsOf(peer))
        .catch(() => undefined)
        .finally(() => {
          this.#dials.dialled(peer, clock.monotonicMs())
          this.#dial()
        })
  }

  #reportPresenceChange(): void {
    const [before, now] = [this.#announced, this.peers()]
    const isAsBefore = ({ peer, presence }: PeerPresence, at: number) =>
      before[at]!.peer === peer && before[at]!.presence === presence
    if (now.length === before.length && now.every(isAsBefore)) return
    this.#announced = now
    this.#init.onPresence()
  }
}
