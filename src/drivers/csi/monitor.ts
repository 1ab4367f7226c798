// Serves the probes and the metrics of a CSI driver over HTTP, and owns the counters of its calls. A request
// needs no token, so it never reaches the cluster, and gets only counts without names. `CsiServer` starts it.
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { createServer } from 'node:http'
import type { ApiClient } from '../../api/client.ts'
import type { Log } from '../../common/log.ts'
import { counter, gauge, type Sample } from '../../common/text/prometheus.ts'
import { toCsiError } from './errors.ts'

interface Calls {
  labels: Sample[0]
  count: number
  seconds: number
}

/** The HTTP server of the CSI driver's health probes and metrics. */
export class Monitor {
  readonly #log: Log
  readonly #calls = new Map<string, Calls>()
  readonly #sources: (() => string[])[] = []
  readonly #server = createServer()
  /** Whether a peer has accepted the last connection check; undefined before the first. */
  #isConnected: boolean | undefined

  constructor(log: Log) {
    this.#log = log
  }

  /** Starts serving. The driver is alive while its `sockets` exist, which only a restart creates again. */
  async listen(address: { host: string; port: number }, sockets: string[]): Promise<void> {
    this.#server.on('request', ({ url }, response) => {
      response.setHeader('content-type', 'text/plain; version=0.0.4')
      if (url === '/metrics') response.write(this.#metrics())
      else if (url === '/healthz') response.statusCode = sockets.every(existsSync) ? 200 : 503
      else if (url === '/readyz') response.statusCode = this.#isConnected ? 200 : 503
      else response.statusCode = 404
      response.end()
    })
    await once(this.#server.listen(address).unref(), 'listening')
  }

  close(): void {
    this.#server.close().closeAllConnections()
  }

  /**
   * Checks whether a peer responds and accepts the driver's token, which is what makes the driver
   * ready.
   */
  async checkConnection(api: ApiClient): Promise<void> {
    const error = await api.call('token.whoami').then(() => null, toCsiError)
    if (error && this.#isConnected !== false) this.#log.error(`not ready: ${error.message}`)
    this.#isConnected = error === null
  }

  /** Adds the lines that `source` returns to the metrics. */
  include(source: () => string[]): void {
    this.#sources.push(source)
  }

  /** Counts a call. `code` is the name of its gRPC status. */
  count(method: string, code: string, durationMs: number): void {
    const key = `${method} ${code}`
    const calls = this.#calls.get(key) ?? { labels: { method, code }, count: 0, seconds: 0 }
    calls.count++
    calls.seconds += durationMs / 1000
    this.#calls.set(key, calls)
  }

  #metrics(): string {
    const series = (field: 'count' | 'seconds') =>
      [...this.#calls.values()].map((one): Sample => [one.labels, one[field]])
    const lines = [
      ...gauge('shoal_csi_connected', 'Whether a peer responds.', [
        [{}, this.#isConnected ? 1 : 0],
      ]),
      ...counter('shoal_csi_calls_total', 'Completed calls.', series('count')),
      ...counter('shoal_csi_call_seconds_total', 'Time spent in those calls.', series('seconds')),
      ...this.#sources.flatMap(source => source()),
    ]
    return `${lines.join('\n')}\n`
  }
}
