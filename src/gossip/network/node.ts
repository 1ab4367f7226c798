// Wraps the libp2p node: connections to members, topics and streams. It handles keys
// and opaque bytes, and leaves their interpretation to `ClusterGossip`, which owns it.
import { privateKeyFromRaw } from '@libp2p/crypto/keys'
import { type Message, TopicValidatorResult } from '@libp2p/gossipsub'
import type { Connection, Libp2p, PeerId, Stream } from '@libp2p/interface'
import { peerIdFromString } from '@libp2p/peer-id'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'
import type { Clock } from '../../common/clock.ts'
import {
  initiateSync,
  respondToSync,
  type SyncSource,
  syncProtocols,
} from '../anti-entropy/sync-stream.ts'
import { recordBytesMax, requestTimeoutMs, statsGraceMs, statsStreamMsMax } from '../limits.ts'
import type { Identity } from '../membership/identity.ts'
import { type NodeServices, nodeOptions } from './node-options.ts'
import {
  requestStats,
  respondWithStats,
  type StatsRequest,
  statsProtocols,
} from './stats-stream.ts'
import { type Topic, topicOf, topics, topicsOf } from './topics.ts'

/** The outcome of validating a record: forward it, drop it, or drop it and penalize the sender. */
export type Verdict = 'accept' | 'ignore' | 'reject'

/** Validates and consumes a delta of the log. It must not reject. */
export type OnDelta = (bytes: Uint8Array) => Promise<Verdict>

/** Configuration of `GossipNode`. Peers are identified by their libp2p peer ID. */
export interface NodeInit {
  identity: Identity
  /** The listen address, as a multiaddr. */
  listen: string
  clusterId: string
  version: string
  clock: Clock
  isMember: (peerId: string) => boolean
  /** Called when an inbound connection from a non-member is refused. */
  onNonMember: (peerId: string) => void
  /** Validates and consumes a received record. `sender` may be a forwarder and not the origin. */
  onRecord: (bytes: Uint8Array, sender: string) => Verdict
  onDelta: OnDelta
  /** Validates and consumes a neighbour's heartbeat, which is never forwarded. */
  onHeartbeat: (bytes: Uint8Array, sender: string) => Exclude<Verdict, 'accept'>
  /** Called when an inbound connection has proved to be a member's, before `onOpen`. */
  onDialledBy: (peerId: string) => void
  /** Called for each new connection. The remote peer may still refuse it. */
  onOpen: (peerId: string, isDialler: boolean) => void
  /** Called when gossipsub has received a neighbour's subscriptions, or a new message from it. */
  onDelivery: (peerId: string) => void
  /** Called when the last connection to a peer has closed. */
  onClose: (peerId: string) => void
  source: SyncSource
  /** Called after a sync in which either side has sent a record. */
  onSyncNews: () => void
  /** Returns the replies to a request for I/O statistics, as `respondWithStats` needs them. */
  onStatsRequest: (request: StatsRequest) => Promise<unknown>[]
  /** Called for each statistics stream, whichever side has opened it. */
  onStatsStream: (peerId: string) => void
  /**
   * Whether to forward records of this kind. It is unnecessary if the origin reaches every peer.
   */
  shouldForward: (kind: Topic) => boolean
}

const results = {
  accept: TopicValidatorResult.Accept,
  ignore: TopicValidatorResult.Ignore,
  reject: TopicValidatorResult.Reject,
} as const

const stopMsMax = 1_000
const inboundSyncsMax = 2
/**
 * The most requests for I/O figures that another peer may have open. Each open console and each
 * `shoal top` on the other peer keeps one request open.
 */
const inboundStatsMax = 32

/** A running libp2p node that is subscribed to the topics of one cluster. */
export class GossipNode {
  readonly #init: NodeInit
  readonly #libp2p: Libp2p<NodeServices>

  private constructor(init: NodeInit, libp2p: Libp2p<NodeServices>) {
    this.#init = init
    this.#libp2p = libp2p
  }

  /** Creates and starts a node. Rejects if the listen address cannot be bound. */
  static async start(init: NodeInit): Promise<GossipNode> {
    const { identity, listen, clusterId, version, isMember, onNonMember, onDialledBy } = init
    const raw = Buffer.concat([identity.seed, identity.publicKey])
    const privateKey = privateKeyFromRaw(raw)
    const setup = { privateKey, listen, clusterId, version, isMember, onNonMember, onDialledBy }
    const libp2p = await createLibp2p({ ...nodeOptions(setup), start: false })
    const node = new GossipNode(init, libp2p)
    await node.#listen()
    return node
  }

  get peerId(): string {
    return this.#libp2p.peerId.toString()
  }

  /** The TCP ports actually bound, which the kernel chooses if the configured port is 0. */
  get ports(): number[] {
    return this.#libp2p.services.listeners.getAddrs().flatMap(address => {
      const port = /\/tcp\/(\d+)/.exec(address.toString())
      return port ? [Number(port[1])] : []
    })
  }

  /**
   * Sends a message to every connected peer, so that it arrives in one hop. A delta of the log goes
   * only to the mesh, so that its cost for the leader does not grow with the cluster.
   */
  async publish(topic: Topic, bytes: Uint8Array): Promise<void> {
    const options = { floodPublish: topic !== 'log' }
    await this.#libp2p.services.gossip.publish(topicOf(this.#init.clusterId, topic), bytes, options)
  }

  /**
   * Dials the addresses in order, and rejects if none works. Given the whole list, libp2p would sort it,
   * and spend the timeout of the dial on a first address that does not respond.
   */
  async dial(peerId: string, multiaddrs: readonly string[]): Promise<void> {
    for (const [index, address] of multiaddrs.entries()) {
      try {
        await this.#libp2p.dial(multiaddr(`${address}/p2p/${peerId}`))
        return
      } catch (thrown) {
        if (index === multiaddrs.length - 1 || this.#libp2p.status !== 'started') throw thrown
      }
    }
  }

  /**
   * Forwards every message to the first of these neighbours that has sent no invalid one lately,
   * whether or not it is in the mesh.
   */
  forwardTo(peerIds: readonly string[]): void {
    const { gossip } = this.#libp2p.services
    const chosen = peerIds.find(peerId => gossip.getScore(peerId) >= 0)
    gossip.direct.clear()
    if (chosen !== undefined) gossip.direct.add(chosen)
  }

  /** Aborts all connections to a peer. */
  disconnect(peerId: string, reason: string): void {
    for (const connection of this.#libp2p.getConnections(peerIdFromString(peerId)))
      connection.abort(new Error(reason))
  }

  /**
   * Returns whether gossipsub has a stream to and from a peer. It opens none again after a failure, nor
   * when one of two connections closes.
   */
  hasStreams(peerId: string): boolean {
    const { streamsInbound, streamsOutbound } = this.#libp2p.services.gossip
    return streamsInbound.has(peerId) && streamsOutbound.has(peerId)
  }

  connectedPeerIds(): Set<string> {
    return new Set(this.#libp2p.getConnections().map(one => one.remotePeer.toString()))
  }

  /** Runs an anti-entropy sync with a neighbour. Rejects if it fails or times out. */
  async sync(peerId: string): Promise<void> {
    const [connection] = this.#libp2p.getConnections(peerIdFromString(peerId))
    if (!connection) throw new Error('the peer is not connected')
    const hadNews = await this.#withTimeout(async signal => {
      const stream = await connection.newStream(syncProtocols, { signal })
      return abortOnError(stream, initiateSync(stream, this.#init.source, signal))
    })
    if (hadNews) this.#init.onSyncNews()
  }

  /**
   * Requests I/O statistics, like `requestStats`. `multiaddrs` are dialled if there is no connection,
   * as in a cluster that is not fully connected. Rejects if the request fails or times out.
   */
  measureIo(
    peerId: string,
    multiaddrs: readonly string[],
    request: StatsRequest,
    onReply: (position: number, reply: unknown) => void,
  ): Promise<void> {
    const id = peerIdFromString(peerId)
    const isConnected = this.#libp2p.getConnections(id).length > 0
    const target = isConnected ? id : multiaddrs.map(one => multiaddr(`${one}/p2p/${peerId}`))
    const hops = request.others.length > 0 ? 2 : 1
    const ask = async (signal: AbortSignal) => {
      const stream = await this.#libp2p.dialProtocol(target, statsProtocols, { signal })
      this.#init.onStatsStream(peerId)
      await abortOnError(stream, requestStats(stream, request, onReply, signal))
    }
    return this.#withTimeout(ask, request.windowMs + hops * statsGraceMs)
  }

  /** Aborts all connections to peers that are no longer members. */
  disconnectNonMembers(): void {
    for (const connection of this.#libp2p.getConnections()) {
      if (!this.#init.isMember(connection.remotePeer.toString()))
        connection.abort(new Error('the peer is no longer a member'))
    }
  }

  async stop(): Promise<void> {
    const stopped = Promise.resolve(this.#libp2p.stop())
    // Limit the wait, because closing a connection to a dead peer can hang.
    const timeout = new Promise<void>(resolve => this.#init.clock.after(stopMsMax, resolve))
    await Promise.race([stopped, timeout])
  }

  async #listen(): Promise<void> {
    const { gossip } = this.#libp2p.services
    for (const kind of topics) {
      const validate = (sender: PeerId, message: Message) => this.#validate(kind, sender, message)
      gossip.topicValidators.set(topicOf(this.#init.clusterId, kind), validate)
    }
    this.#libp2p.addEventListener('connection:open', ({ detail }) =>
      this.#init.onOpen(detail.remotePeer.toString(), detail.direction === 'outbound'),
    )
    gossip.addEventListener('subscription-change', ({ detail }) =>
      this.#init.onDelivery(detail.peerId.toString()),
    )
    this.#libp2p.addEventListener('peer:disconnect', event =>
      this.#init.onClose(event.detail.toString()),
    )
    await this.#libp2p.handle(syncProtocols, stream => this.#handleSync(stream), {
      maxInboundStreams: inboundSyncsMax,
    })
    const handleStats = (stream: Stream, { remotePeer }: Connection) =>
      this.#handleStats(stream, remotePeer.toString())
    await this.#libp2p.handle(statsProtocols, handleStats, {
      maxInboundStreams: inboundStatsMax,
    })
    await this.#libp2p.start()
    for (const topic of topicsOf(this.#init.clusterId)) gossip.subscribe(topic)
  }

  /** Validates and delivers a message. `ignore` stops forwarding without penalizing the sender. */
  async #validate(kind: Topic, sender: PeerId, message: Message): Promise<TopicValidatorResult> {
    const from = sender.toString()
    this.#init.onDelivery(from)
    if (kind === 'heartbeat') return results[this.#init.onHeartbeat(message.data, from)]
    if (kind === 'log') return results[await this.#init.onDelta(message.data)]
    if (message.data.length > recordBytesMax) return results.reject
    const verdict = this.#init.onRecord(message.data, from)
    return results[verdict === 'accept' && !this.#init.shouldForward(kind) ? 'ignore' : verdict]
  }

  async #handleSync(stream: Stream): Promise<void> {
    const respond = (signal: AbortSignal) =>
      abortOnError(stream, respondToSync(stream, this.#init.source, signal))
    // The initiator sees the stream abort, and retries in a later sync.
    if (await this.#withTimeout(respond).catch(() => false)) this.#init.onSyncNews()
  }

  async #handleStats(stream: Stream, requester: string): Promise<void> {
    this.#init.onStatsStream(requester)
    const respond = (signal: AbortSignal) =>
      abortOnError(stream, respondWithStats(stream, this.#init.onStatsRequest, signal))
    // The requester sees the stream abort, and lists this peer as unreported.
    await this.#withTimeout(respond, statsStreamMsMax).catch(() => undefined)
  }

  async #withTimeout<T>(
    work: (signal: AbortSignal) => Promise<T>,
    timeoutMs = requestTimeoutMs,
  ): Promise<T> {
    const controller = new AbortController()
    const cancel = this.#init.clock.after(timeoutMs, () => controller.abort())
    try {
      return await work(controller.signal)
    } finally {
      cancel()
    }
  }
}

async function abortOnError<T>(stream: Stream, work: Promise<T>): Promise<T> {
  try {
    return await work
  } catch (thrown) {
    stream.abort(thrown instanceof Error ? thrown : new Error(String(thrown)))
    throw thrown
  }
}
