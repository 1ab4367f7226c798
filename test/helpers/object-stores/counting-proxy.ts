// A plain HTTP proxy in front of a real S3 server, which counts the requests and the downloaded bytes. It
// can also deny or delay requests, as a server with a policy or a slow link would.
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { Agent, request } from 'node:https'
import type { AddressInfo } from 'node:net'
import { pipeline } from 'node:stream'
import { sleep } from '../sleep.ts'
import type { ObjectStore } from './object-store.ts'

/** What has passed the proxy. Each request is its method, its path and its query. */
export interface Traffic {
  requests: string[]
  downloadedBytes: number
}

/** The proxy. It passes the host header on, so the signatures stay valid. */
export class CountingProxy {
  /** Decides about each request. One for which it returns false is denied. */
  admits: (request: string) => boolean | Promise<boolean> = () => true
  /** The rate that all downloads share. */
  bytesPerSecond = Infinity
  readonly #store: ObjectStore
  readonly #server = createServer((incoming, response) => void this.#forward(incoming, response))
  #agent: Agent | undefined
  /** The time at which the link has carried all that it has been given. */
  #busyUntilMs = 0
  #traffic: Traffic = { requests: [], downloadedBytes: 0 }

  /** `store` must serve HTTPS. */
  constructor(store: ObjectStore) {
    this.#store = store
  }

  get endpoint(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`
  }

  async start(): Promise<void> {
    this.#agent = new Agent({ keepAlive: true, ca: readFileSync(this.#store.caFile!) })
    await once(this.#server.listen(0, '127.0.0.1'), 'listening')
  }

  stop(): void {
    this.#server.close()
    this.#server.closeAllConnections()
    this.#agent?.destroy()
  }

  /** Returns the traffic while `work` runs. */
  async count(work: () => Promise<unknown>): Promise<Traffic> {
    this.#traffic = { requests: [], downloadedBytes: 0 }
    await work()
    return structuredClone(this.#traffic)
  }

  async #forward(incoming: IncomingMessage, response: ServerResponse): Promise<void> {
    const { method, url: path, headers } = incoming
    this.#traffic.requests.push(`${method} ${path}`)
    if (!(await this.admits(`${method} ${path}`))) {
      incoming.resume()
      response.writeHead(403).end('<Error><Code>AccessDenied</Code></Error>')
      return
    }
    const { host, port } = this.#store
    const outgoing = request({ host, port, method, path, headers, agent: this.#agent }, reply => {
      // The client has given up on a request that was delayed.
      if (response.destroyed) return void reply.destroy()
      response.writeHead(reply.statusCode!, reply.headers)
      pipeline(
        reply,
        chunks => this.#carry(chunks),
        response,
        () => undefined,
      )
    })
    pipeline(incoming, outgoing, error => error && response.destroy())
  }

  async *#carry(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
    for await (const chunk of chunks) {
      const nowMs = performance.now()
      const takesMs = (1_000 * chunk.length) / this.bytesPerSecond
      this.#busyUntilMs = Math.max(this.#busyUntilMs, nowMs) + takesMs
      if (this.#busyUntilMs > nowMs + 5) await sleep(this.#busyUntilMs - nowMs)
      this.#traffic.downloadedBytes += chunk.length
      yield chunk
    }
  }
}
