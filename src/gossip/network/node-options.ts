// The libp2p configuration of `GossipNode`. Several libp2p defaults assume untrusted peers on the
// internet, and break a cluster whose peers share a host or a network. Each override states its
// reason.
import { hash } from 'node:crypto'
import { type GossipSub, type GossipSubComponents, gossipsub } from '@libp2p/gossipsub'
import { createTopicScoreParams } from '@libp2p/gossipsub/score'
import type { PublishOpts } from '@libp2p/gossipsub/types'
import { type Identify, identify } from '@libp2p/identify'
import type { ConnectionGater, Logger, MultiaddrConnection, PrivateKey } from '@libp2p/interface'
import { noise } from '@libp2p/noise'
import { type Ping, ping } from '@libp2p/ping'
import { tcp } from '@libp2p/tcp'
import { yamux } from '@libp2p/yamux'
import type { Multiaddr } from '@multiformats/multiaddr'
import type { Libp2pOptions } from 'libp2p'
import { mutant } from '../../common/mutants.ts'
import { inboundBytesMax } from '../limits.ts'
import { coalesceWrites, withLargeWindowUpdates } from './fewer-writes.ts'
import { topicsOf } from './topics.ts'

/** The public members of gossipsub's class that the library's own type omits. */
interface Router {
  publish(topic: string, data: Uint8Array, opts: PublishOpts): Promise<unknown>
  /** The peers to which every message is forwarded, besides those of the mesh. */
  direct: Set<string>
  streamsInbound: ReadonlyMap<string, unknown>
  streamsOutbound: ReadonlyMap<string, unknown>
  getScore(peerId: string): number
}

/** Lists the bound addresses, which libp2p itself shows only if it announces them. */
interface Listeners {
  getAddrs(): Multiaddr[]
}

/** The libp2p services that a node runs. */
export type NodeServices = {
  identify: Identify
  ping: Ping
  gossip: GossipSub & Router
  listeners: Listeners
}

const connectionsMax = 2_048
const pendingInboundMax = 200
const dialTimeoutMs = 5_000
/**
 * The parameters of the gossipsub mesh, which carries the log. gossipsub never joins two parts of a
 * mesh in which every peer has enough neighbours, so each peer also forwards to its successor in the
 * ring of members (`GossipNode.forwardTo`).
 */
const mesh = { D: 4, Dlo: 3, Dhi: 8, Dout: 0, Dscore: 1, heartbeatInterval: 5_000 }
/** Advertising messages would cost idle bytes, and deliver the log later than a poll does. */
const noLazyGossip = { Dlazy: 0, gossipFactor: 0 }
/**
 * The score of a topic. One invalid message removes its sender from the mesh for about a minute. The
 * penalty grows with the square of their number, and after five, gossipsub discards all that it sends.
 */
const invalidMessagesOnly = createTopicScoreParams({
  topicWeight: 1,
  timeInMeshWeight: 0,
  firstMessageDeliveriesWeight: 0,
  meshMessageDeliveriesWeight: 0,
  meshFailurePenaltyWeight: 0,
  invalidMessageDeliveriesWeight: -5,
  invalidMessageDeliveriesDecay: 0.96,
})
/**
 * Computes the ID of a gossip message as a hash of all its bytes, so that a forgery cannot suppress
 * a genuine record.
 */
const contentHash = ({ data }: { data: Uint8Array }) => hash('sha256', data, 'buffer')
const rpcLimits = {
  maxSubscriptions: 16,
  maxMessages: 256,
  maxIhaveMessageIDs: 1_024,
  maxIwantMessageIDs: 1_024,
  maxIdontwantMessageIDs: 1_024,
  maxControlMessages: 64,
  maxPeerInfos: 0,
}

const ignore = () => undefined
/** libp2p's own logger allocates a dozen functions for each stream, even while it is disabled. */
const noLog: Logger = Object.assign(() => undefined, {
  error: ignore,
  trace: ignore,
  enabled: false,
  newScope: () => noLog,
})

/** The parameters of `nodeOptions`. `listen` is a multiaddr. */
export interface NodeSetup {
  privateKey: PrivateKey
  listen: string
  clusterId: string
  version: string
  isMember: (peerId: string) => boolean
  /** Called when an inbound connection from a non-member is refused. */
  onNonMember: (peerId: string) => void
  /** Called when an inbound connection has proved to be a member's, before it opens. */
  onDialledBy: (peerId: string) => void
}

/**
 * Returns the multiaddrs to bind for `listen`. The data process accepts IPv4 connections on `[::]` too,
 * but libp2p's socket there is IPv6-only (test/upstream-faults/libp2p-ipv6-only.sh).
 */
function withBothFamilies(listen: string): string[] {
  const anyIpv6 = '/ip6/::/'
  return listen.startsWith(anyIpv6) ? [listen, listen.replace(anyIpv6, '/ip4/0.0.0.0/')] : [listen]
}

/** Returns the options for a node that connects only to members of the cluster. */
export function nodeOptions(setup: NodeSetup): Libp2pOptions<NodeServices> {
  return {
    privateKey: setup.privateKey,
    nodeInfo: { name: 'shoal', version: setup.version, userAgent: `shoal/${setup.version}` },
    addresses: { listen: withBothFamilies(setup.listen), announceFilter: announceNone },
    // `DEBUG=libp2p*` turns the libraries' log on.
    ...(!process.env.DEBUG && { logger: { forComponent: () => noLog } }),
    transports: [tcp()],
    connectionEncrypters: [noise()],
    streamMuxers: [withLargeWindowUpdates(yamux({ enableKeepAlive: false }))],
    connectionGater: {
      ...membersOnly(setup),
      // Only the gater sees a connection before its handshake.
      denyInboundConnection: adopt,
      denyOutboundConnection: (_peerId, connection) => adopt(connection),
    },
    connectionManager: {
      // The default of 5 per second and host would lock out peers that share an address.
      inboundConnectionThreshold: Number.POSITIVE_INFINITY,
      maxIncomingPendingConnections: pendingInboundMax,
      maxConnections: connectionsMax,
      dialTimeout: dialTimeoutMs,
      // `DialScheduler` alone decides when to reconnect.
      reconnectRetries: 0,
    },
    // The monitor's pings show only that the connection works. `LinkTable` judges what it delivers.
    connectionMonitor: { enabled: false },
    services: {
      identify: identify(),
      // Peers of release 3.0 probe a silent link with it.
      ping: ping(),
      listeners: ({ transportManager }: { transportManager: Listeners }) => ({
        getAddrs: () => transportManager.getAddrs(),
      }),
      gossip: router({
        ...mesh,
        ...noLazyGossip,
        // Announcing a large message costs as much as receiving it twice.
        idontwantMinDataSize: Number.POSITIVE_INFINITY,
        emitSelf: false,
        msgIdFn: contentHash,
        allowPublishToZeroTopicPeers: true,
        // Records are signed by their origin. A second signature on each message would cost an idle
        // peer more CPU than all its other gossip work.
        globalSignaturePolicy: 'StrictNoSign',
        fallbackToFloodsub: false,
        doPX: false,
        // Tags only protect connections from pruning, which `connectionsMax` never causes.
        tagMeshPeers: false,
        allowedTopics: topicsOf(setup.clusterId),
        maxInboundDataLength: inboundBytesMax,
        decodeRpcLimits: rpcLimits,
        scoreParams: scoreParams(setup.clusterId),
      }),
    },
  }
}

function router(options: Parameters<typeof gossipsub>[0]) {
  return gossipsub(options) as (components: GossipSubComponents) => GossipSub & Router
}

function adopt(connection: MultiaddrConnection): false {
  coalesceWrites(connection)
  return false
}

/**
 * Returns none of the machine's addresses. Peers take them from the cluster state, and some hundred
 * would exceed the size that identify accepts.
 */
function announceNone(addresses: Multiaddr[]): Multiaddr[] {
  if (mutant('GossipAnnouncesAddresses')) return addresses
  return []
}

function scoreParams(clusterId: string) {
  const topics = Object.fromEntries(topicsOf(clusterId).map(topic => [topic, invalidMessagesOnly]))
  if (mutant('GossipToleratesForgeries')) return { IPColocationFactorWeight: 0 }
  return {
    topics,
    // By default, more than 10 peers on one address are excluded from the mesh.
    IPColocationFactorWeight: 0,
    // A peer that has restarted does not know its backoffs, and would be ignored for breaking them.
    behaviourPenaltyWeight: 0,
    // A new connection resets the score anyway.
    retainScore: 0,
  }
}

/**
 * Refuses non-members as soon as the handshake reveals their key, before any other protocol runs.
 */
function membersOnly({ isMember, onNonMember, onDialledBy }: NodeSetup): ConnectionGater {
  const isNonMember = (peerId: { toString(): string }) => !isMember(peerId.toString())
  return {
    denyDialPeer: isNonMember,
    denyDialMultiaddr: () => false,
    denyInboundEncryptedConnection: peerId => {
      const isRefused = isNonMember(peerId)
      if (isRefused) onNonMember(peerId.toString())
      else onDialledBy(peerId.toString())
      return isRefused
    },
    denyOutboundEncryptedConnection: isNonMember,
  }
}
