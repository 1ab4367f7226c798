// Opens the HTTP requests of `ApiClient`, over a unix socket or over TLS, and explains why a
// connection failed.

import type { ClientRequest, IncomingMessage, RequestOptions } from 'node:http'
import type { TLSSocket } from 'node:tls'
import { systemClock } from '../common/clock.ts'
import { repeatAdvised, ShoalError } from '../common/errors.ts'
import { deletedSocketAdvice, startDaemonCommand } from '../common/os/start-daemon.ts'

/** The remote API of a peer. */
export interface RemoteServer {
  /** The address of the peer's API, as `https://HOST:PORT`. */
  url: string
  /** Other peers, which are tried in turn if no connection to `url` can be made. */
  fallbackUrls?: readonly string[]
  /** The API token. It is read for each request, so a getter can supply a new one. */
  token?: string | undefined
  /** The trusted certificates in PEM format. Default: those that Node.js trusts. */
  ca?: string | undefined
}

/** The path of a unix socket, or a remote API. */
export type Server = string | RemoteServer

/** The body of a request: a text, or the parts of a file. */
export type Payload = string | AsyncIterable<Buffer> | undefined

// An import statement would also load the module's WebSocket client, which takes 40 ms.
const { request: httpRequest } = process.getBuiltinModule('node:http')

const connectMs = 10_000

/** Returns the address of `server` for messages. */
export function addressOf(server: Server): string {
  return typeof server === 'string' ? server : server.url
}

/**
 * Sends a request and resolves when the headers of the response have arrived.
 * @throws ShoalError `unreachable` if the connection fails; `denied` if the socket is not
 *   accessible or the certificate is not trusted.
 */
export async function openRequest(
  server: Server,
  options: RequestOptions,
  payload?: Payload,
): Promise<IncomingMessage> {
  if (typeof server !== 'string') return openAny(server, options, payload)
  return new Promise((resolve, reject) => {
    // Deriving the server name, which only TLS needs, would compile a large pattern for 10 ms.
    const local = { ...options, socketPath: server, servername: '' }
    const outgoing = httpRequest(local, resolve)
    outgoing.on('error', error => reject(connectionError(server, error)))
    sendBody(outgoing, payload).catch(reject)
  })
}

/**
 * Sends the body of a request. A reply ends the upload of a file, and a failure to read the file aborts the
 * request.
 */
async function sendBody(outgoing: ClientRequest, payload: Payload): Promise<void> {
  if (typeof payload !== 'object') return void outgoing.end(payload)
  let isAnswered = false
  outgoing.once('response', incoming => {
    isAnswered = true
    incoming.once('end', () => outgoing.destroy())
  })
  const send = (part: Buffer | string) =>
    new Promise<unknown>(resolve => outgoing.write(part, resolve))
  // Nothing is read before there is a connection, so that another address can get the whole file.
  if (await send('')) return
  try {
    for await (const part of payload) if (isAnswered || (await send(part))) return
    outgoing.end()
  } catch (thrown) {
    setImmediate(() => outgoing.destroy())
    throw thrown
  }
}

/** The position of the address that last accepted a connection, so that a dead peer delays one call. */
const lastReached = new WeakMap<RemoteServer, number>()

/**
 * Sends a request to the first address of `server` that accepts a connection. Only a request that
 * was never sent is repeated, because any other may have taken effect.
 */
async function openAny(server: RemoteServer, options: RequestOptions, payload: Payload) {
  const urls = [server.url, ...(server.fallbackUrls ?? [])]
  const first = lastReached.get(server) ?? 0
  for (let attempt = 0; ; attempt++) {
    const at = (first + attempt) % urls.length
    try {
      const response = await openRemote({ ...server, url: urls[at]! }, options, payload)
      // A peer without a quorum answers, but the next call is better sent elsewhere.
      lastReached.set(server, response.statusCode === 503 ? at + 1 : at)
      return response
    } catch (thrown) {
      lastReached.set(server, at + 1)
      const isUnsent = thrown instanceof ShoalError && thrown.data?.sent === false
      if (!isUnsent || attempt === urls.length - 1 || options.signal?.aborted) throw thrown
    }
  }
}

async function openRemote(
  { url, token, ca }: RemoteServer,
  options: RequestOptions,
  payload: Payload,
): Promise<IncomingMessage> {
  // Imported lazily, so that local commands do not load TLS.
  const { request } = await import('node:https')
  const headers = { ...options.headers, ...(token && { authorization: `Bearer ${token}` }) }
  const outgoing = request(url, { ...options, headers, agent: false, ca })
  let isConnected = false
  const cancel = systemClock.after(connectMs, () =>
    outgoing.destroy(new Error(`no response within ${connectMs / 1000} s`)),
  )
  outgoing.once('socket', socket =>
    socket.once('secureConnect', () => {
      isConnected = true
      cancel()
      socket.setKeepAlive(true, connectMs)
    }),
  )
  return new Promise((resolve, reject) => {
    outgoing.once('response', resolve).on('error', error => {
      cancel()
      const isUntrusted = Boolean((outgoing.socket as TLSSocket | null)?.authorizationError)
      if (isConnected) reject(connectionError({ url }, error))
      else reject(isUntrusted ? untrustedError(url, error) : dialError(url, error))
    })
    sendBody(outgoing, payload).catch(reject)
  })
}

/** Explains the failure of a unix socket, or of an established connection to a remote API. */
export function connectionError(server: Server, error: NodeJS.ErrnoException): ShoalError {
  if (typeof server !== 'string') {
    return new ShoalError('unreachable', `the connection to ${server.url} was lost`, {
      why: error.message,
      next: 'the outcome is unknown; check it before you retry: shoal status, shoal event list',
      data: repeatAdvised,
    })
  }
  if (error.code === 'EACCES' || error.code === 'EPERM') {
    return new ShoalError('denied', `permission denied for socket ${server}`, {
      next: 'run the command as root, or as a member of the group shoal',
    })
  }
  const next = error.code === 'ENOENT' ? deletedSocketAdvice(server) : null
  if (next !== null)
    return new ShoalError('unreachable', 'cannot connect to the daemon', {
      why: `${server} was deleted`,
      next,
    })
  const why =
    error.code === 'ENOENT' || error.code === 'ECONNREFUSED'
      ? `nothing is listening on ${server}`
      : `${server}: ${error.message}`
  return new ShoalError('unreachable', 'cannot connect to the daemon', {
    why,
    next: `start it (${startDaemonCommand()}), or select another daemon with --server unix:PATH`,
  })
}

function dialError(url: string, error: NodeJS.ErrnoException): ShoalError {
  return new ShoalError('unreachable', `cannot connect to ${url}`, {
    why: error.message.trim() || (error.code ?? null),
    next: 'check the address, api.listen on that peer and the firewall, or use another peer',
    data: { sent: false },
  })
}

function untrustedError(url: string, error: NodeJS.ErrnoException): ShoalError {
  const dates = 'check the clock of this machine; if it is right, run on a peer: shoal status'
  const advice: Record<string, string> = {
    ERR_TLS_CERT_ALTNAME_INVALID:
      'use one of the names in the certificate, or add this one to api.advertise on that peer',
    CERT_HAS_EXPIRED: dates,
    CERT_NOT_YET_VALID: dates,
  }
  const next =
    advice[error.code ?? ''] ??
    'save the output of `shoal cluster ca` from a peer, and pass the file with --ca-file'
  return new ShoalError('denied', `the certificate of ${url} is not trusted`, {
    why: `${error.message.split(';')[0]}; the token was not sent`,
    next,
  })
}
