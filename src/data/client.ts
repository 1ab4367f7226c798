// Client of the control socket (docs/internals/formats/control.md). It owns one connection to the
// data process and the requests that are pending on it. It never reconnects: its owner, the
// daemon's data link, decides what to do when the connection is lost.
import { createConnection, type Socket } from 'node:net'
import type { Clock } from '../common/clock.ts'
import { isErrorCode, ShoalError } from '../common/errors.ts'
import { noteCall } from './change-watch.ts'
import { encodeFrame, FrameDecoder } from './frame.ts'
import { levelAdvice } from './level.ts'
import {
  type ControlError,
  type DataEvent,
  type DataMethods,
  type Hello,
  type MethodName,
  protocolMax,
  protocolMin,
  timeoutMs,
} from './protocol.ts'

interface Pending {
  method: string
  resolve: (result: unknown) => void
  reject: (error: ShoalError) => void
  cancelTimeout: () => void
}

/** Options of `DataClient.connect`. */
export interface DataClientInit {
  socketPath: string
  clock: Clock
  /** Called for each event that the data process sends. */
  onEvent: (event: DataEvent) => void
  /** Called once, when an established connection closes for any reason. */
  onClose: (error: ShoalError) => void
}

/** Sends control requests to the local data process. */
export interface DataPort {
  /**
   * Sends one request and resolves with its result. Both types follow from the method name.
   *
   * @throws ShoalError with the code that the data process replied with, `timeout` after
   *   `timeoutMs(method)`, or `unavailable` if the connection is lost.
   */
  request<M extends MethodName>(
    method: M,
    params: DataMethods[M]['params'],
  ): Promise<DataMethods[M]['result']>
}

/** One connection to the data process. Replies may arrive in any order. */
export class DataClient implements DataPort {
  readonly #socket: Socket
  readonly #init: DataClientInit
  readonly #pending = new Map<number, Pending>()
  readonly #decoder = new FrameDecoder()
  #nextId = 1
  #closedWith: ShoalError | undefined

  /**
   * Connects to the socket and negotiates the protocol version.
   *
   * @throws ShoalError `unavailable` if no data process listens, `unsupported` if it speaks another
   *   protocol version.
   */
  static async connect(init: DataClientInit): Promise<{ client: DataClient; hello: Hello }> {
    const socket = await open(init.socketPath)
    const client = new DataClient(init, socket)
    try {
      return { client, hello: await client.hello() }
    } catch (thrown) {
      client.close()
      throw thrown
    }
  }

  /**
   * Asks a data process of any protocol version to shut down, and waits for its reply.
   *
   * @throws ShoalError `unavailable` if no data process listens, or it exits without a reply.
   */
  static async shutDown(init: DataClientInit, deadlineMs: number): Promise<void> {
    const client = new DataClient(init, await open(init.socketPath))
    await client.request('shutdown', { deadline_ms: deadlineMs }).finally(() => client.close())
  }

  private constructor(init: DataClientInit, socket: Socket) {
    this.#init = init
    this.#socket = socket
    socket.on('data', (chunk: Buffer) => this.#receive(chunk))
    socket.on('error', error => this.#end(connectionError(error.message)))
    socket.on('close', () => this.#end(connectionError('the connection was closed')))
  }

  /** Sends `hello`, which also serves as the heartbeat of the control process. */
  hello(): Promise<Hello> {
    const params = { protocol_min: protocolMin, protocol_max: protocolMax, client: 'control' }
    return this.request('hello', params)
  }

  request<M extends MethodName>(
    method: M,
    params: DataMethods[M]['params'],
  ): Promise<DataMethods[M]['result']> {
    if (this.#closedWith) return Promise.reject(this.#closedWith)
    noteCall(method)
    const id = this.#nextId++
    return new Promise((resolve, reject) => {
      const limitMs = timeoutMs(method)
      const cancelTimeout = this.#init.clock.after(limitMs, () => {
        this.#pending.delete(id)
        reject(
          new ShoalError('timeout', `${method} took longer than ${limitMs / 1000} s`, {
            next: 'the operation continues in the data process; check its progress with: shoal status',
          }),
        )
      })
      this.#pending.set(id, {
        method,
        resolve: resolve as Pending['resolve'],
        reject,
        cancelTimeout,
      })
      this.#socket.write(encodeFrame({ id, method, params }))
    })
  }

  /** Closes the connection and rejects every pending request with `unavailable`. */
  close(): void {
    this.#end(connectionError('the control process closed the connection'))
  }

  #receive(chunk: Buffer): void {
    try {
      for (const message of this.#decoder.push(chunk)) this.#dispatch(message)
    } catch (thrown) {
      this.#end(thrown instanceof ShoalError ? thrown : connectionError(String(thrown)))
    }
  }

  #dispatch(message: Record<string, unknown>): void {
    if (typeof message.event === 'string') {
      this.#init.onEvent({ event: message.event, data: message.data } as DataEvent)
      return
    }
    const pending = this.#pending.get(message.id as number)
    if (!pending) return
    this.#pending.delete(message.id as number)
    pending.cancelTimeout()
    if ('error' in message) pending.reject(remoteError(message.error))
    else pending.resolve(message.result)
  }

  #end(error: ShoalError): void {
    if (this.#closedWith) return
    this.#closedWith = error
    this.#socket.destroy()
    for (const pending of this.#pending.values()) {
      pending.cancelTimeout()
      pending.reject(error)
    }
    this.#pending.clear()
    this.#init.onClose(error)
  }
}

function open(path: string): Promise<Socket> {
  return new Promise((resolve, reject) => {
    const socket = createConnection(path)
    socket.once('connect', () => {
      socket.removeAllListeners('error')
      resolve(socket)
    })
    socket.once('error', error => reject(connectionError(error.message)))
  })
}

function connectionError(why: string): ShoalError {
  return new ShoalError('unavailable', 'the data process does not answer', {
    why,
    next: 'it is restarted automatically; see shoal status and the daemon log',
  })
}

function remoteError(raw: unknown): ShoalError {
  const error = (raw ?? {}) as Partial<ControlError>
  const code = isErrorCode(error.code) ? error.code : 'internal'
  const isObject = typeof error.data === 'object' && error.data !== null
  const data = isObject ? (error.data as Record<string, unknown>) : null
  const message = String(error.message ?? 'the data process gave no reason')
  // The cluster has rejected a command that the data process proposed.
  if (data?.code === 'level')
    return new ShoalError('unsupported', message, { next: levelAdvice, data })
  return new ShoalError(code, message, {
    next: typeof data?.next === 'string' ? data.next : null,
    data,
  })
}
