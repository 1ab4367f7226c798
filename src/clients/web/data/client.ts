// The console's client of the REST API. It shares the endpoint table and the types with the CLI's
// client, and talks only to the peer that served the page.
import type { CallInput } from '../../../api/client.ts'
import type { Reply } from '../../../api/contract.ts'
import {
  type EndpointName,
  endpoint,
  eventHeartbeatMs,
  eventStreamPath,
  fileType,
  fillPath,
  peerHeader,
  risksHeader,
} from '../../../api/endpoints.ts'
import type { ShownObjects } from '../../../api/shown-objects.ts'
import { fromProblem, type Problem, ShoalError } from '../../../common/errors.ts'
import { withoutRoutes } from './text.ts'

/** An entry of the cluster's event log. */
export type ClusterEvent = Reply<'event.list'>[number]

/** The input of a call. `peer` names the peer that runs it, like `--peer`. */
export type Request<K extends EndpointName> = CallInput<K> & { peer?: string }

/** The time limit of a read. After it, the console reports that what it shows may be out of date. */
const readTimeoutMs = 10_000
/** The time limit of a change. Adding a disk formats it, which can take minutes. */
const changeTimeoutMs = 600_000

/** Sends requests with one token, or with none. */
export class ConsoleClient {
  #headers: Record<string, string>
  #shown: ShownObjects | undefined
  readonly #onRejected: (error: ShoalError) => void
  /** What the replies to this client's changes have said in their field `changed`. */
  readonly #changed = new Set<unknown>()

  /**
   * Creates a client that sends `token` with each request. `onRejected` is called whenever the peer
   * does not accept the token.
   */
  constructor(token: string | null, onRejected: (error: ShoalError) => void) {
    this.#headers = token === null ? {} : { authorization: `Bearer ${token}` }
    this.#onRejected = onRejected
  }

  /** Returns a client whose changes fail if they name another object than the one that was `shown`. */
  boundTo(shown: ShownObjects): ConsoleClient {
    const client = new ConsoleClient(null, this.#onRejected)
    client.#headers = this.#headers
    client.#shown = shown
    return client
  }

  /** Whether the client has sent changes, and the peer has found nothing to do for any of them. */
  get hasChangedNothing(): boolean {
    return this.#changed.size === 1 && this.#changed.has(false)
  }

  /**
   * Calls an endpoint and returns its reply.
   * @throws ShoalError with the peer's error code; `unreachable` if there is no complete reply.
   */
  call<K extends EndpointName>(name: K, input: Request<K> = {}): Promise<Reply<K>> {
    const send = () => this.#call(name, input)
    return this.#shown?.watch(name, input.body, send) ?? send()
  }

  async #call<K extends EndpointName>(name: K, input: Request<K>): Promise<Reply<K>> {
    const { method, path } = endpoint(name)
    const isRead = method === 'GET'
    try {
      const response = await this.#fetch(fillPath(path, input), {
        method,
        headers: {
          ...(input.body && { 'content-type': 'application/json' }),
          // Only a dialog has a bound client, and its preview has shown the risks.
          ...(this.#shown && { [risksHeader]: 'yes' }),
          ...(!isRead && this.#shown?.headersOf(input)),
          ...(input.peer && { [peerHeader]: input.peer }),
        },
        body: input.body ? JSON.stringify(input.body) : null,
        signal: AbortSignal.timeout(isRead ? readTimeoutMs : changeTimeoutMs),
      })
      const reply = await response.json()
      if (!isRead) for (const one of [reply].flat()) this.#changed.add(one?.changed)
      return reply as Reply<K>
    } catch (thrown) {
      if (thrown instanceof ShoalError) throw thrown
      throw silenceError(isRead)
    }
  }

  /**
   * Sends `file` as the body of a request, and reports the number of bytes that have left. Unlike `fetch`,
   * `XMLHttpRequest` can do that.
   * @throws As `call` does; the reason of `signal` if that aborts.
   */
  async upload<K extends EndpointName>(
    name: K,
    { file, ...input }: Omit<Request<K>, 'file'> & { file: Blob },
    { signal, onSent }: { signal: AbortSignal; onSent: (bytes: number) => void },
  ): Promise<Reply<K>> {
    const { method, path } = endpoint(name)
    const request = new XMLHttpRequest()
    request.open(method, `.${fillPath(path, input as Request<K>)}`)
    request.responseType = 'json'
    for (const [key, value] of Object.entries({ ...this.#headers, 'content-type': fileType }))
      request.setRequestHeader(key, value)
    request.upload.onprogress = event => onSent(event.loaded)
    signal.throwIfAborted()
    signal.addEventListener('abort', () => request.abort())
    await new Promise(resolve => {
      request.onloadend = resolve
      request.send(file)
    })
    signal.throwIfAborted()
    if (request.status === 413 && !request.response?.code) {
      throw new ShoalError('too_large', 'a proxy has refused the file because of its size', {
        next: 'have its limit raised, or open the console on a peer',
      })
    }
    if (request.response === null) throw silenceError(false)
    if (request.status >= 300) throw this.#errorOf(request.response)
    return request.response
  }

  /**
   * Passes on each event after the ID `after`, until the stream ends. Rejects if it fails, misses
   * two heartbeats, or `signal` aborts. `EventSource` is unsuitable, because it cannot send a token.
   */
  async followEvents(after: number, onEvent: (event: ClusterEvent) => void, signal: AbortSignal) {
    const silence = new AbortController()
    const watch = () => setTimeout(() => silence.abort(), 2.5 * eventHeartbeatMs)
    let timer = watch()
    try {
      const response = await this.#fetch(eventStreamPath, {
        headers: { 'last-event-id': String(after) },
        signal: AbortSignal.any([signal, silence.signal]),
      })
      const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader()
      let partial = ''
      for (let read = await reader.read(); !read.done; read = await reader.read()) {
        clearTimeout(timer)
        timer = watch()
        const lines = (partial + read.value).split('\n')
        partial = lines.pop()!
        for (const line of lines) if (line.startsWith('data: ')) onEvent(JSON.parse(line.slice(6)))
      }
    } finally {
      clearTimeout(timer)
      silence.abort()
    }
  }

  async #fetch(path: string, init: RequestInit): Promise<Response> {
    const headers = { ...this.#headers, ...init.headers }
    // The path is relative to the page, which a reverse proxy may serve under a sub-path.
    const response = await fetch(`.${path}`, { ...init, headers })
    if (response.ok) return response
    throw this.#errorOf(await response.json())
  }

  #errorOf(problem: Problem): ShoalError {
    const error = fromProblem({ ...problem, message: withoutRoutes(problem.message) })
    if (error.code === 'unauthorized' || error.code === 'rate_limited') this.#onRejected(error)
    return error
  }
}

function silenceError(isRead: boolean): ShoalError {
  return new ShoalError('unreachable', `${location.host} is not responding`, {
    next: isRead
      ? 'check the peer and the network, or open the console on another peer'
      : 'the change may have taken effect: check before you repeat it',
  })
}
