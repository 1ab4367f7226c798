// Limits how long the body of a remote request may take to arrive, so that a slow client cannot hold a
// connection. Node's `requestTimeout` is one limit for all routes, and would cut every long upload.
import type { IncomingMessage } from 'node:http'
import type { Clock } from './clock.ts'

const deadlines = new WeakMap<IncomingMessage, BodyDeadline>()

/** Closes the connection of one request whose body is late. */
export class BodyDeadline {
  readonly #request: IncomingMessage
  readonly #clock: Clock
  readonly #usualMs: number
  #cancel: () => void = () => undefined

  private constructor(request: IncomingMessage, clock: Clock, usualMs: number) {
    this.#request = request
    this.#clock = clock
    this.#usualMs = usualMs
  }

  /** Gives the body of `request` the time `usualMs`, from now. */
  static start(request: IncomingMessage, clock: Clock, usualMs: number): void {
    const deadline = new BodyDeadline(request, clock, usualMs)
    deadlines.set(request, deadline)
    deadline.extend(1)
    request.once('close', () => request.complete && deadline.#cancel())
  }

  /** Returns the deadline of a request. One on the unix socket has none. */
  static of(request: IncomingMessage): BodyDeadline | undefined {
    return deadlines.get(request)
  }

  /** Gives the body `factor` times the usual time, from now. */
  extend(factor: number): void {
    this.#after(factor, () => this.#request.socket.destroy())
  }

  /** Lets the body take any time, unless the client sends nothing for `factor` times the usual time. */
  limitSilence(factor: number): void {
    const { socket } = this.#request
    const received = socket.bytesRead
    this.#after(factor, () => {
      // While data waits for the handler, the client cannot send more.
      const isAlive = socket.bytesRead > received || this.#request.readableLength > 0
      if (isAlive && !socket.destroyed) this.limitSilence(factor)
      else socket.destroy()
    })
  }

  #after(factor: number, whenIncomplete: () => void): void {
    this.#cancel()
    this.#cancel = this.#clock.after(factor * this.#usualMs, () => {
      if (!this.#request.complete) whenIncomplete()
    })
  }
}
