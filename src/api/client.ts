// The typed API client used by the CLI, the demo and the tests. It sends HTTP requests over the
// unix socket of a peer and converts error replies to `ShoalError`.
import { request } from 'node:http'
import { fromProblem, type Problem, ShoalError } from '../common/errors.ts'
import type { Contract } from './contract.ts'
import { type EndpointName, endpoint, isQuickRead } from './endpoints.ts'
import { explainNoRoute } from './version-mismatch.ts'

const replyBytesMax = 256 * 1024 * 1024
/**
 * Longer than the daemon's timeout for its data process, so that the daemon's more specific error
 * arrives first.
 */
const defaultReadTimeoutMs = 35_000

/** The path parameters, query parameters and JSON body of a call to endpoint `K`. */
export interface CallInput<K extends EndpointName> {
  params?: Contract[K]['params']
  query?: Partial<Contract[K]['query']>
  body?: Contract[K]['body']
}

/** A client for the daemon that listens on one unix socket. */
export class ApiClient {
  readonly socketPath: string
  readonly #timeoutMs: number | undefined
  readonly #readTimeoutMs: number

  /**
   * `timeoutMs` limits every call. Without it, calls that may start long operations wait
   * indefinitely, and only quick reads time out, after `readTimeoutMs`.
   */
  constructor(
    socketPath: string,
    timeoutMs?: number,
    readTimeoutMs = timeoutMs ?? defaultReadTimeoutMs,
  ) {
    this.socketPath = socketPath
    this.#timeoutMs = timeoutMs
    this.#readTimeoutMs = readTimeoutMs
  }

  /**
   * Calls an endpoint and returns its parsed reply.
   * @throws ShoalError with the daemon's error code; `unreachable` if the connection fails or times
   *   out; `denied` if the socket is not accessible; `unsupported` if the daemon is too old.
   */
  async call<K extends EndpointName>(
    name: K,
    input: CallInput<K> = {},
  ): Promise<Contract[K]['reply']> {
    const { method, path } = endpoint(name)
    const timeoutMs = isQuickRead(name) ? this.#readTimeoutMs : this.#timeoutMs
    const reply = await this.#send(method, fillPath(path, input), input.body, timeoutMs)
    if (reply.status >= 400)
      throw await explainNoRoute(name, readProblem(reply), () => this.text('/v1/openapi.json'))
    return (reply.body === '' ? null : JSON.parse(reply.body)) as Contract[K]['reply']
  }

  /** Sends a GET request to `path` and returns the raw body. Throws like `call`. */
  async text(path: string): Promise<string> {
    const reply = await this.#send('GET', path, undefined, this.#readTimeoutMs)
    if (reply.status >= 400) throw readProblem(reply)
    return reply.body
  }

  #send(
    method: string,
    path: string,
    body: unknown,
    timeoutMs: number | undefined,
  ): Promise<{ status: number; body: string }> {
    const payload = body === undefined ? undefined : JSON.stringify(body)
    const signal = timeoutMs === undefined ? undefined : AbortSignal.timeout(timeoutMs)
    return new Promise((resolve, reject) => {
      const fail = (error: Error) =>
        reject(
          signal?.aborted
            ? timeoutError(this.socketPath, timeoutMs!)
            : connectionError(this.socketPath, error),
        )
      const outgoing = request(
        {
          socketPath: this.socketPath,
          method,
          path,
          ...(signal && { signal }),
          headers: payload
            ? { 'content-type': 'application/json', 'content-length': Buffer.byteLength(payload) }
            : {},
        },
        incoming => {
          const chunks: Buffer[] = []
          let bytes = 0
          incoming.on('data', (chunk: Buffer) => {
            chunks.push(chunk)
            bytes += chunk.length
            if (bytes > replyBytesMax) incoming.destroy(new Error('the reply is too large'))
          })
          incoming.on('error', fail)
          incoming.on('end', () =>
            resolve({
              status: incoming.statusCode ?? 500,
              body: Buffer.concat(chunks).toString('utf8'),
            }),
          )
        },
      )
      outgoing.on('error', fail)
      outgoing.end(payload)
    })
  }
}

function fillPath(
  path: string,
  input: { params?: unknown; query?: Record<string, unknown> },
): string {
  const params = (input.params ?? {}) as Record<string, unknown>
  const filled = path.replace(/:(\w+)/g, (_, key: string) =>
    encodeURIComponent(String(params[key])),
  )
  const query = Object.entries(input.query ?? {}).filter(([, value]) => value !== undefined)
  if (query.length === 0) return filled
  return `${filled}?${new URLSearchParams(query.map(([key, value]): [string, string] => [key, String(value)]))}`
}

function readProblem(reply: { status: number; body: string }): ShoalError {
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

function connectionError(path: string, error: NodeJS.ErrnoException): ShoalError {
  if (error.code === 'EACCES' || error.code === 'EPERM') {
    return new ShoalError('denied', `permission denied for socket ${path}`, {
      next: 'run the command as root, or as a member of the group shoal',
    })
  }
  const why =
    error.code === 'ENOENT' || error.code === 'ECONNREFUSED'
      ? `nothing is listening on ${path}`
      : `${path}: ${error.message}`
  return new ShoalError('unreachable', 'cannot connect to the daemon', {
    why,
    next: 'start it (shoal daemon run), or select another daemon with --server unix:PATH',
  })
}
