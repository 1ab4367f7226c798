// The typed API client used by the CLI, the demo and the tests. It sends HTTP requests to a peer,
// over its unix socket or over TLS, and converts error replies to `ShoalError`.
import type { IncomingMessage } from 'node:http'
import { fromProblem, type Problem, ShoalError } from '../common/errors.ts'
import { refuseOlderDaemon } from '../common/older-daemon.ts'
import { programVersion } from '../common/version.ts'
import type { Contract, Reply } from './contract.ts'
import {
  type EndpointName,
  endpoint,
  eventHeartbeatMs,
  eventStreamPath,
  fileType,
  fillPath,
  isQuickRead,
  peerHeader,
  risksHeader,
} from './endpoints.ts'
import type { ShownObjects } from './shown-objects.ts'
import { addressOf, connectionError, openRequest, type Payload, type Server } from './transport.ts'

export type { Server } from './transport.ts'

const replyBytesMax = 256 * 1024 * 1024
/**
 * The default time limit of a read. It is longer than the daemon's timeout for its data process, so
 * that the daemon's more specific error arrives first.
 */
const defaultReadTimeoutMs = 35_000

/** The path parameters, query parameters and JSON body of a call to endpoint `K`. */
export interface CallInput<K extends EndpointName> {
  params?: Contract[K]['params']
  query?: Partial<Contract[K]['query']>
  body?: Contract[K]['body']
  /** The body of a call to an endpoint that takes a file. */
  file?: AsyncIterable<Buffer>
  /** Makes a change fail unless the volume or snapshot that it names has this ID. */
  ifId?: number | undefined
}

/** The typed calls of the API, for code that the daemon runs too. */
export interface Api extends Pick<ApiClient, 'call'> {
  onPeer: (name: string) => Api
}

interface RawReply {
  status: number
  body: string
}

/** A client for the API of one daemon. */
export class ApiClient {
  /** Is called when a request has changed something. */
  onChange: (() => void) | undefined
  /** Returns whether requests may worsen existing volumes. A client that acts for a person asks first. */
  acceptsRisks: () => boolean = () => true
  readonly #server: Server
  #peer: string | undefined
  readonly #timeoutMs: number | undefined
  readonly #readTimeoutMs: number
  #checksVersion = false
  #shown: ShownObjects | undefined
  #versionCheck: Promise<void> | undefined

  /**
   * Creates a client for the daemon at `server`. `timeoutMs` limits every call. Without it, calls
   * that may start long operations wait indefinitely, and only quick reads time out, after
   * `readTimeoutMs`.
   */
  constructor(
    server: Server,
    timeoutMs?: number,
    readTimeoutMs = timeoutMs ?? defaultReadTimeoutMs,
  ) {
    this.#server = server
    this.#timeoutMs = timeoutMs
    this.#readTimeoutMs = readTimeoutMs
  }

  /** Whether calls are run by the daemon behind a unix socket, and therefore on this machine. */
  get isLocal(): boolean {
    return typeof this.#server === 'string' && this.#peer === undefined
  }

  /** The path of the daemon's socket. Only a client that `isLocal` has one. */
  get socketPath(): string {
    if (!this.isLocal) throw new Error('a remote daemon has no socket on this machine')
    return addressOf(this.#server)
  }

  /** The address of the remote API that runs the calls itself, or null. */
  get url(): string | null {
    return typeof this.#server === 'string' || this.#peer !== undefined ? null : this.#server.url
  }

  /** Returns a client whose calls this daemon forwards to the peer called `name`. */
  onPeer(name: string): ApiClient {
    const client = new ApiClient(this.#server, this.#timeoutMs, this.#readTimeoutMs)
    client.#peer = name
    client.#shown = this.#shown
    client.onChange = this.onChange
    client.acceptsRisks = this.acceptsRisks
    return client
  }

  /** Makes a change fail if it names another object than the one that was `shown`. */
  boundTo(shown: ShownObjects | undefined): this {
    this.#shown = shown
    return this
  }

  /** Makes the first call fail, before it is sent, if the daemon is older than this program. */
  refusingOlderDaemon(): this {
    this.#checksVersion = true
    return this
  }

  /**
   * Calls an endpoint and returns its parsed reply.
   * @throws ShoalError with the daemon's error code; `unreachable` if the connection fails or times
   *   out; `denied` if the socket is not accessible or the certificate is not trusted;
   *   `unsupported` if the daemon is too old.
   */
  call<K extends EndpointName>(name: K, input: CallInput<K> = {}): Promise<Contract[K]['reply']> {
    const send = () => this.#call(name, input)
    return this.#shown?.watch(name, input.body, send) ?? send()
  }

  async #call<K extends EndpointName>(name: K, input: CallInput<K>): Promise<Reply<K>> {
    if (this.#checksVersion) await this.checkVersion()
    const { method, path } = endpoint(name)
    const timeoutMs = isQuickRead(name) ? this.#readTimeoutMs : this.#timeoutMs
    const reply = await this.#send(
      method,
      fillPath(path, input),
      input.file ?? (input.body === undefined ? undefined : JSON.stringify(input.body)),
      timeoutMs,
      method === 'GET' ? undefined : this.#shown?.headersOf(input),
    )
    if (reply.status >= 400) {
      const error = readProblem(reply)
      // A caller would otherwise take the missing route for a missing object.
      if (error.data?.unknown_route) await this.checkVersion()
      throw error
    }
    const result = reply.body === '' ? null : JSON.parse(reply.body)
    const marked = [result].flat().filter(one => typeof one?.changed === 'boolean')
    if (marked.some(one => one.changed)) this.onChange?.()
    // The field describes this request, so a copy or a printout of the object must not have it.
    for (const one of marked) Object.defineProperty(one, 'changed', { enumerable: false })
    return result
  }

  /** @throws ShoalError `unsupported` if the daemon is older than this program, or like `call`. */
  checkVersion(): Promise<void> {
    const check = async () => {
      const { method, path } = endpoint('version.show')
      const reply = await this.#send(method, path, undefined, this.#readTimeoutMs)
      // The call itself reports why the daemon refuses this client.
      if (reply.status === 200) refuseOlderDaemon(JSON.parse(reply.body).control, programVersion())
    }
    // A failed check is repeated, because the daemon may be restarted meanwhile.
    this.#versionCheck ??= check().catch(thrown => {
      this.#versionCheck = undefined
      throw thrown
    })
    return this.#versionCheck
  }

  /** Sends a GET request to `path` and returns the raw body. Throws like `call`. */
  async text(path: string): Promise<string> {
    const reply = await this.#send('GET', path, undefined, this.#readTimeoutMs)
    if (reply.status >= 400) throw readProblem(reply)
    return reply.body
  }

  /**
   * Opens the event stream, which starts after the event with ID `after`. Throws like `call`, and
   * so does the iteration when the connection is lost.
   */
  async events(after: number): Promise<AsyncIterable<Reply<'event.list'>[number]>> {
    const options = {
      path: eventStreamPath,
      headers: { 'last-event-id': after },
      timeout: 3 * eventHeartbeatMs,
    }
    const incoming = await openRequest(this.#server, options)
    incoming.once('timeout', () => incoming.destroy(new Error('the stream has stalled')))
    if (incoming.statusCode !== 200) throw readProblem(await this.#readReply(incoming))
    return this.#readEvents(incoming)
  }

  async *#readEvents(incoming: IncomingMessage) {
    let partial = ''
    try {
      for await (const chunk of incoming.setEncoding('utf8')) {
        const lines = `${partial}${chunk}`.split('\n')
        partial = lines.pop()!
        for (const line of lines) if (line.startsWith('data: ')) yield JSON.parse(line.slice(6))
      }
    } catch (thrown) {
      throw connectionError(this.#server, thrown as Error)
    }
  }

  async #send(
    method: string,
    path: string,
    payload: Payload,
    timeoutMs: number | undefined,
    otherHeaders?: Record<string, string>,
  ): Promise<RawReply> {
    const signal = timeoutMs === undefined ? undefined : AbortSignal.timeout(timeoutMs)
    const headers = {
      ...otherHeaders,
      ...(method !== 'GET' && this.acceptsRisks() && { [risksHeader]: 'yes' }),
      ...(this.#peer !== undefined && { [peerHeader]: this.#peer }),
      // A server that closes the connection during an upload would lose its own reply.
      ...(typeof payload === 'object' && { 'content-type': fileType, connection: 'keep-alive' }),
      ...(typeof payload === 'string' && {
        'content-type': 'application/json',
        'content-length': Buffer.byteLength(payload),
      }),
    }
    try {
      const options = { method, path, headers, signal }
      return await this.#readReply(await openRequest(this.#server, options, payload))
    } catch (thrown) {
      throw signal?.aborted ? timeoutError(addressOf(this.#server), timeoutMs!) : thrown
    }
  }

  async #readReply(incoming: IncomingMessage): Promise<RawReply> {
    const chunks: Buffer[] = []
    let bytes = 0
    try {
      for await (const chunk of incoming) {
        chunks.push(chunk)
        bytes += chunk.length
        if (bytes > replyBytesMax) throw new Error('the reply is too large')
      }
    } catch (thrown) {
      throw connectionError(this.#server, thrown as Error)
    }
    return { status: incoming.statusCode ?? 500, body: Buffer.concat(chunks).toString('utf8') }
  }
}

function readProblem(reply: RawReply): ShoalError {
  try {
    return fromProblem(JSON.parse(reply.body) as Problem)
  } catch {
    return new ShoalError(
      'internal',
      `the daemon returned HTTP ${reply.status} without an error description`,
    )
  }
}

function timeoutError(path: string, timeoutMs: number): ShoalError {
  return new ShoalError('unreachable', 'the daemon is not responding', {
    why: `${path} accepted the request but did not reply within ${timeoutMs / 1000} s`,
    next:
      'check whether the control process is stopped or hung, and if so restart the daemon; I/O ' +
      'continues without the control process',
  })
}
