// The TLS listener of the remote API. It owns the listening socket, and bounds what clients can
// hold before they authenticate, so that they cannot exhaust the daemon's memory or descriptors.

import { once } from 'node:events'
import type { IncomingMessage, RequestListener } from 'node:http'
import { createServer, type Server } from 'node:https'
import type { Socket } from 'node:net'
import { createSecureContext, type SecureContext, type TLSSocket } from 'node:tls'
import { BodyDeadline } from '../../common/body-deadline.ts'
import { systemClock } from '../../common/clock.ts'
import type { HostPort } from '../../common/host-port.ts'
import { answerUnparsable } from '../../common/unparsable-requests.ts'

/** A certificate chain and its private key, in PEM format. */
export interface Credentials {
  cert: string
  key: string
}

/** The TLS server name with which a peer selects the certificate that the cluster issued. */
export const peerServerName = 'peer.shoal.invalid'

/** Takes over the socket of a data channel, which is served with the credentials for peers. */
export type ChannelHandler = (socket: Socket, credentials: Credentials) => void

/** Takes over the socket of a CONNECT request, which it must authenticate. */
export type TunnelHandler = (request: IncomingMessage, socket: TLSSocket) => void

/** The first byte of a data channel (docs/internals/formats/backup.md). */
const channelGreeting = 0xd5

/** The limits of the listener. Times are in milliseconds. */
export const defaultLimits = {
  connections: 512,
  connectionsPerAddress: 64,
  /** Time for the TLS handshake, and again for the headers of a request. */
  headersMs: 10_000,
  /** Time for the body of a request to arrive, unless its route allows more. */
  requestMs: 30_000,
  /** Time without traffic on a connection. It does not apply while an authorized request runs. */
  idleMs: 60_000,
  /**
   * Time between two requests. It exceeds the 60 s of common proxies, which would otherwise send a request
   * on a connection that is just being closed.
   */
  keepAliveMs: 75_000,
}

/** Serves HTTPS on one address. */
export class TlsListener {
  readonly #server: Server
  readonly #socketsByAddress = new Map<string, Set<Socket>>()
  #peerContext: SecureContext | undefined
  #forPeers: Credentials | undefined

  constructor(handler: RequestListener, limits = defaultLimits, onChannel?: ChannelHandler) {
    this.#server = createServer(
      {
        handshakeTimeout: limits.headersMs,
        headersTimeout: limits.headersMs,
        requestTimeout: 0,
        keepAliveTimeout: limits.keepAliveMs,
        connectionsCheckingInterval: limits.headersMs,
        keepAlive: true,
        keepAliveInitialDelay: limits.idleMs,
        SNICallback: (name, done) =>
          done(null, name === peerServerName ? this.#peerContext : undefined),
      },
      (request, response) => {
        BodyDeadline.start(request, systemClock, limits.requestMs)
        handler(request, response)
      },
    )
    this.#server.maxConnections = limits.connections
    this.#server.timeout = limits.idleMs
    if (onChannel) this.#divertChannels(onChannel, limits.headersMs)
    this.#server.on('connection', socket =>
      this.#admit(socket as Socket, limits.connectionsPerAddress),
    )
    this.#server.on('clientError', answerUnparsable)
    // An error of accept(2), such as a lack of descriptors, must not end the process.
    this.#server.on('error', () => undefined)
  }

  /** Passes the CONNECT requests to `handler`. Without one, their connections are closed. */
  acceptTunnels(handler: TunnelHandler): void {
    this.#server.on('connect', (request, socket) => handler(request, socket as TLSSocket))
  }

  /** The port that is being served, or null if the listener is closed. */
  get port(): number | null {
    const address = this.#server.address()
    return typeof address === 'object' && address !== null ? address.port : null
  }

  /**
   * Sets what new connections are presented: `forPeers` to other peers, and otherwise `forClients`.
   * @throws The error of OpenSSL if the credentials are unusable. The previous ones then remain.
   */
  setCredentials(forClients: Credentials, forPeers: Credentials): void {
    this.#peerContext = createSecureContext(forPeers)
    this.#forPeers = forPeers
    this.#server.setSecureContext(forClients)
  }

  /**
   * Starts to listen at an address.
   * @throws The error of bind(2).
   */
  async listen({ host, port }: HostPort): Promise<void> {
    await once(this.#server.listen(port, host), 'listening')
  }

  /** Stops listening and closes all connections. `listen` may be called again. */
  close(): void {
    this.#server.close()
    for (const sockets of this.#socketsByAddress.values())
      for (const socket of sockets) socket.destroy()
  }

  /** Lets the server start TLS only after the first byte has shown that it is no data channel. */
  #divertChannels(onChannel: ChannelHandler, timeoutMs: number): void {
    const startTls = this.#server.listeners('connection')[0] as (socket: Socket) => void
    this.#server.removeListener('connection', startTls)
    this.#server.on('connection', connection => {
      const socket = connection as Socket
      const drop = () => socket.destroy()
      socket.setTimeout(timeoutMs)
      socket.on('timeout', drop).on('error', drop)
      socket.once('readable', () => {
        const first: Buffer | null = socket.read()
        socket.setTimeout(0)
        if (first === null) drop()
        else if (first[0] === channelGreeting) onChannel(socket, this.#forPeers!)
        else {
          socket.unshift(first)
          startTls.call(this.#server, socket)
        }
      })
    })
  }

  #admit(socket: Socket, perAddressMax: number): void {
    const address = socket.remoteAddress ?? ''
    const sockets = this.#socketsByAddress.get(address) ?? new Set()
    if (sockets.size >= perAddressMax) {
      socket.destroy()
      return
    }
    this.#socketsByAddress.set(address, sockets.add(socket))
    socket.once('close', () => {
      sockets.delete(socket)
      if (sockets.size === 0) this.#socketsByAddress.delete(address)
    })
  }
}
