// How libp2p is set up. Several of its defaults are made for strangers on the internet and break a
// cluster whose peers share a host or a network: each such setting says what it prevents.
import { hash } from 'node:crypto'
import { type GossipSub, type GossipSubComponents, gossipsub } from '@libp2p/gossipsub'
import { type Identify, identify } from '@libp2p/identify'
import type { ConnectionGater, PrivateKey } from '@libp2p/interface'
import { noise } from '@libp2p/noise'
import { type Ping, ping } from '@libp2p/ping'
import { tcp } from '@libp2p/tcp'
import { yamux } from '@libp2p/yamux'
import type { Libp2pOptions } from 'libp2p'
import { inboundBytesMax } from '../limits.ts'
import { topicsOf } from './topics.ts'

export type NodeServices = { identify: Identify; ping: Ping; gossip: GossipSub }

const connectionsMax = 2_048
const pendingInboundMax = 200
const dialTimeoutMs = 5_000
/**
 * The mesh is a second way only: who publishes sends to everyone, and a sync fills the gaps. So nobody
 * is told, with each heartbeat, what he has long had (Dlazy, gossipFactor).
 */
const mesh = { D: 2, Dlo: 1, Dhi: 3, Dout: 0, Dscore: 1, heartbeatInterval: 5_000 }
const tellsNothingTwice = { Dlazy: 0, gossipFactor: 0 }
/** A copy is known by all of its bytes: nothing else can be taken for what it is a copy of. */
const content = ({ data }: { data: Uint8Array }) => hash('sha256', data, 'buffer')
const rpcLimits = {
  maxSubscriptions: 16,
  maxMessages: 256,
  maxIhaveMessageIDs: 1_024,
  maxIwantMessageIDs: 1_024,
  maxIdontwantMessageIDs: 1_024,
  maxControlMessages: 64,
  maxPeerInfos: 0,
}

export interface NodeSetup {
  privateKey: PrivateKey
  listen: string
  clusterId: string
  version: string
  isMember: (peerId: string) => boolean
  /** Somebody dialled here who is no member, and was refused. */
  onStranger: (peerId: string) => void
}

export function nodeOptions(setup: NodeSetup): Libp2pOptions<NodeServices> {
  return {
    privateKey: setup.privateKey,
    nodeInfo: { name: 'shoal', version: setup.version, userAgent: `shoal/${setup.version}` },
    addresses: { listen: [setup.listen] },
    transports: [tcp()],
    connectionEncrypters: [noise()],
    streamMuxers: [yamux({ enableKeepAlive: false })],
    connectionGater: membersOnly(setup),
    connectionManager: {
      // By default 5 a second from one host: peers behind one address could not all connect.
      inboundConnectionThreshold: Number.POSITIVE_INFINITY,
      maxIncomingPendingConnections: pendingInboundMax,
      maxConnections: connectionsMax,
      dialTimeout: dialTimeoutMs,
      // Who is dialled again, and when, is decided by the dial plan alone.
      reconnectRetries: 0,
    },
    // It opens a stream for every ping. Here digests show who is alive, and only who is silent is
    // asked.
    connectionMonitor: { enabled: false },
    services: {
      identify: identify(),
      ping: ping(),
      gossip: endsWhole({
        ...mesh,
        ...tellsNothingTwice,
        emitSelf: false,
        msgIdFn: content,
        allowPublishToZeroTopicPeers: true,
        // Records are signed by whoever says them; a second signature around each would cost a peer at
        // rest more than all else that it hears.
        globalSignaturePolicy: 'StrictNoSign',
        // Everyone is connected with everyone: one hop, whatever the mesh looks like.
        floodPublish: true,
        fallbackToFloodsub: false,
        doPX: false,
        allowedTopics: topicsOf(setup.clusterId),
        maxInboundDataLength: inboundBytesMax,
        decodeRpcLimits: rpcLimits,
        // By default more than 10 peers of one address are shut out of the mesh.
        scoreParams: { IPColocationFactorWeight: 0 },
      }),
    },
  }
}

/**
 * gossipsub 17 leaves the timer of its next heartbeat behind when it stops, which would hold the
 * process for up to 6 s more.
 */
function endsWhole(options: Parameters<typeof gossipsub>[0]) {
  return (components: GossipSubComponents): GossipSub => {
    const gossip = gossipsub(options)(components) as GossipSub & Heart
    const stop = gossip.stop.bind(gossip)
    gossip.stop = async () => {
      clearTimeout(gossip.status.heartbeatTimeout)
      await stop()
    }
    return gossip
  }
}

interface Heart {
  status: { heartbeatTimeout?: NodeJS.Timeout }
  stop(): Promise<void>
}

/** A stranger's key is known when the handshake ends, and nothing but the handshake is spoken. */
function membersOnly({ isMember, onStranger }: NodeSetup): ConnectionGater {
  const isStranger = (peerId: { toString(): string }) => !isMember(peerId.toString())
  return {
    denyDialPeer: isStranger,
    denyDialMultiaddr: () => false,
    denyInboundEncryptedConnection: peerId => {
      if (!isStranger(peerId)) return false
      onStranger(peerId.toString())
      return true
    },
    denyOutboundEncryptedConnection: isStranger,
  }
}
