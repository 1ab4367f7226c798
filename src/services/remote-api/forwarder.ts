// Forwards API requests from one peer to another, for `--peer`, and authenticates the requests that
// other peers forward. Each side proves a key that the cluster state lists for it: the receiver in
// the TLS handshake, and the sender by signing the caller's identity together with a secret of that
// TLS session. The signature is useless on any other connection, and no clock is involved.

import { once } from 'node:events'
import { type IncomingMessage, request } from 'node:http'
import type { Duplex } from 'node:stream'
import { json } from 'node:stream/consumers'
import { connect, type TLSSocket } from 'node:tls'
import { fromProblem, type Problem, repeatAdvised, ShoalError } from '../../common/errors.ts'
import { parseHostPort } from '../../common/host-port.ts'
import type { Caller } from '../../common/roles.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { CertificateRequest, ClusterState } from '../../data/state.ts'
import { loadIdentity } from '../../gossip/membership/identity.ts'
import { signerOf, verifierOf } from '../../gossip/membership/keys.ts'
import { isRestricted, isTrusted } from '../../state/grants.ts'
import { peerServerName } from './listener.ts'
import { encodePublicKey } from './tls-keys.ts'

/** A request to forward. `body` is JSON text, and `signal` cancels the request. */
export interface ForwardedRequest {
  method: string
  url: string
  body: string | undefined
  /** The request's headers that the other peer must see. */
  headers?: Record<string, string>
  caller: Caller
  signal: AbortSignal
}

/** The local peer. `identityPath` is its key file. */
export interface LocalPeer {
  id: () => number | null
  identityPath: string
}

const connectMs = 5_000
const keepAliveMs = 10_000

/**
 * Forwards API requests to other peers, and authenticates those that other peers forward to this
 * one.
 */
export class Forwarder {
  readonly #cluster: ClusterPort
  readonly #self: LocalPeer

  constructor(cluster: ClusterPort, self: LocalPeer) {
    this.#cluster = cluster
    this.#self = self
  }

  /**
   * Sends a request to the peer called `name` and returns its response, or null if that is the
   * local peer.
   * @throws ShoalError `not_found` for an unknown peer; `unavailable` if the request was not sent;
   *   `timeout` if it was sent but no response arrived; `refused` if either peer is a restricted client.
   */
  async send(name: string, forwarded: ForwardedRequest): Promise<IncomingMessage | null> {
    const { method, url: path, body, caller, signal } = forwarded
    const { token, role, user, prefix, tokenHash, ancestor, project } = caller
    const opened = await this.#open(name, [token, role, user, prefix, tokenHash, ancestor, project])
    if (!opened) return null
    const { socket, authorization } = opened
    const content = body && {
      'content-type': 'application/json',
      'content-length': Buffer.byteLength(body),
    }
    const headers = { ...forwarded.headers, authorization, host: peerServerName, ...content }
    return new Promise((resolve, reject) => {
      request({ createConnection: () => socket, method, path, headers, signal }, resolve)
        .on('error', error => reject(connectionLost(name, error)))
        .end(body)
    })
  }

  /**
   * Sends a CONNECT request for `target` to the other peer called `name`, and returns the tunnel.
   * @throws As `send`; ShoalError `refused` if that peer opens none.
   */
  async connect(name: string, target: string): Promise<Duplex> {
    const opened = await this.#open(name, [null, 'admin', 'daemon', null, null, null])
    const { socket, authorization } = opened!
    const headers = { authorization, host: peerServerName }
    const sent = request({
      createConnection: () => socket,
      method: 'CONNECT',
      path: target,
      headers,
    })
    const answer = once(sent.end(), 'connect', { signal: AbortSignal.timeout(connectMs) })
    const [response, , first] = await answer.catch(error => {
      socket.destroy()
      throw connectionLost(name, error)
    })
    if (response.statusCode === 200) {
      socket.unshift(first)
      return socket.setNoDelay()
    }
    socket.destroy()
    throw new ShoalError('refused', `peer ${name} does not accept this peer as a member`, {
      next: 'shoal peer list',
    })
  }

  /** Connects to the peer called `name`, and signs the `fields` of a caller. Returns null for this peer. */
  async #open(name: string, fields: unknown[]) {
    const state = await this.#cluster.state()
    const target = findTarget(state, name)
    if (target === this.#self.id()) return null
    if (isRestricted(state, target) || isRestricted(state, this.#self.id())) {
      throw new ShoalError('refused', `the request cannot be passed on to ${name}`, {
        why: 'a restricted client neither takes requests from other peers nor sends any',
        next: `run the command on ${name}; shoal volume fence ends its use of a volume by force`,
      })
    }
    const identity = await loadIdentity(this.#self.identityPath)
    const endpoint = state.api_endpoints.find(one => one.peer === target)
    if (!identity || !endpoint) throw notServing(name)
    const socket = await connectToAny(name, endpoint.request)
    const claim = Buffer.from(JSON.stringify(fields)).toString('base64url')
    const signature = Buffer.from(signerOf(identity.seed)(signedBytes(socket, claim)))
    const authorization = `Peer ${this.#self.id()}.${claim}.${signature.toString('base64url')}`
    return { socket, authorization }
  }

  /**
   * Sends a GET request to another peer, and returns its JSON reply.
   * @throws ShoalError as `send` does, and the error of that peer.
   */
  async get<T>(
    name: string,
    request: Pick<ForwardedRequest, 'url' | 'caller' | 'signal'>,
  ): Promise<T> {
    const response = (await this.send(name, { ...request, method: 'GET', body: undefined }))!
    const reply = await json(response)
    if (response.statusCode !== 200) throw fromProblem(reply as Problem)
    return reply as T
  }

  /**
   * Returns the caller for which another peer forwards a request on `socket`.
   * @throws ShoalError `unauthorized` unless a member signed `credentials` for this connection.
   */
  async authenticate(credentials: string, socket: TLSSocket): Promise<Caller> {
    const [id, claim = '', signature = ''] = credentials.split('.')
    const signed = signedBytes(socket, claim)
    const state = await this.#cluster.state()
    const sender = state.peers
      .filter(isTrusted)
      .find(peer => String(peer.id) === id && peer.state !== 'out')
    const verify = sender && verifierOf(Buffer.from(sender.public_key, 'hex'))
    if (!sender || state.removed || !verify?.(signed, Buffer.from(signature, 'base64url'))) {
      throw new ShoalError('unauthorized', 'the request was not forwarded by a cluster member', {
        next: 'send it through a peer that has not been removed: shoal peer list',
      })
    }
    const [token, role, user, prefix, tokenHash, ancestor, project] = JSON.parse(
      Buffer.from(claim, 'base64url').toString(),
    )
    const caller = { token, tokenHash, ancestor, user, role, prefix, via: sender.name }
    return { ...caller, ...(project && { project }) }
  }
}

/**
 * Returns the bytes that a peer signs to forward a request over this TLS connection. The label
 * separates these signatures from all others of the peer's key.
 */
function signedBytes(socket: TLSSocket, claim: string): Buffer {
  const secret = socket.exportKeyingMaterial(32, 'EXPERIMENTAL-shoal-forward', Buffer.alloc(0))
  return Buffer.concat([Buffer.from('shoal-forward-1\0'), secret, Buffer.from(claim)])
}

function findTarget(state: ClusterState, name: string): number {
  const found = state.peers.find(peer => peer.name === name)
  if (found) return found.id
  throw new ShoalError('not_found', `peer ${name} does not exist`, {
    next: 'list the peers: shoal peer list',
  })
}

/** Tries all addresses at once, and keeps the first connection that proves the peer's key. */
async function connectToAny(name: string, endpoint: CertificateRequest): Promise<TLSSocket> {
  const signal = AbortSignal.timeout(connectMs)
  const sockets = endpoint.addresses.flatMap(address => {
    const target = parseHostPort(address)
    // The key is pinned below, which is stricter than the validation of the certificate.
    const options = { servername: peerServerName, rejectUnauthorized: false }
    if (!target) return []
    const socket = connect({ ...options, ...target, minVersion: 'TLSv1.3' })
    return [socket.on('error', () => undefined)]
  })
  let chosen: TLSSocket | undefined
  try {
    chosen = await Promise.any(sockets.map(socket => awaitPinned(socket, endpoint, signal)))
    return chosen.setKeepAlive(true, keepAliveMs)
  } catch (thrown) {
    const causes = (thrown as AggregateError).errors.map(error =>
      error.name === 'AbortError' ? `no response within ${connectMs / 1000} s` : error.message,
    )
    throw new ShoalError('unavailable', `cannot reach the API of peer ${name}`, {
      why: `${endpoint.addresses.join(', ')}: ${[...new Set(causes)].join('; ')}`,
      next: 'check that the peer is up (shoal status), and that its api.listen port is open to the other peers',
    })
  } finally {
    for (const socket of sockets) if (socket !== chosen) socket.destroy()
  }
}

async function awaitPinned(socket: TLSSocket, endpoint: CertificateRequest, signal: AbortSignal) {
  await once(socket, 'secureConnect', { signal })
  const key = socket.getPeerX509Certificate()?.publicKey
  if (key && encodePublicKey(key) === endpoint.public_key) return socket
  throw new Error('another server answers at this address')
}

function notServing(name: string): ShoalError {
  return new ShoalError('conflict', `peer ${name} does not serve the remote API`, {
    next: `run the command on ${name}, or check api.remote in its shoal.toml`,
  })
}

function connectionLost(name: string, error: Error): ShoalError {
  return new ShoalError('timeout', `the connection to peer ${name} was lost`, {
    why: error.message,
    next: 'the outcome is unknown; check it before you retry: shoal status, shoal history',
    data: repeatAdvised,
  })
}
