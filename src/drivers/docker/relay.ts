// Stands between the container engines and the plugin, in a process of its own that systemd starts at the
// first call. Docker takes a plugin that does not answer for one without the volume, and creates an
// empty local volume. The relay therefore answers while the daemon cannot (docs/internals/drivers.md).
import { once } from 'node:events'
import { createServer, request, type Server } from 'node:http'
import { text } from 'node:stream/consumers'
import { sleep, systemClock } from '../../common/clock.ts'
import { readVolumeNames } from './plugin-file.ts'
import { constantReplies, contentType } from './protocol.ts'

/** The socket on which the daemon serves the plugin if the relay has the public one. */
export const relayedSocket = '/run/shoal/docker.sock'

/** Settings of the relay. */
export interface RelayInit {
  socket: string
  /** The path of the plugin's file, which lists its volumes. */
  filePath: string
  /** How long a call waits for the daemon, in ms. Docker gives most calls a minute. */
  waitMs: number
}

interface Reply {
  status: number
  body: string
}

const retryMs = 200
/** How long a daemon that has accepted a lookup may take to answer it. */
const lookupTimeoutMs = 10_000
const lookups = ['VolumeDriver.Get', 'VolumeDriver.List', ...Object.keys(constantReplies)]
const unavailable = 'the Shoal daemon does not answer; see systemctl status shoal'

/** Creates the relay's server without listening. */
export function createRelay(init: RelayInit): Server {
  const relay = new Relay(init)
  return createServer(async (incoming, outgoing) => {
    const call = await text(incoming).catch(() => null)
    // The engine has closed the connection.
    if (call === null) return
    const { status, body } = await relay.answer(incoming.url!.slice(1), call)
    outgoing.writeHead(status, { 'content-type': contentType }).end(body)
  })
}

/** Forwards the calls of the engines, and remembers since when the daemon has not answered. */
class Relay {
  readonly #init: RelayInit
  #silentSinceMs: number | null = null

  constructor(init: RelayInit) {
    this.#init = init
  }

  /** Repeats a call until the daemon answers it. Every call of the protocol is idempotent. */
  async answer(method: string, call: string): Promise<Reply> {
    const startMs = systemClock.monotonicMs()
    for (;;) {
      const reply = await this.#forward(method, call).catch(() => null)
      if (reply) {
        this.#silentSinceMs = null
        return reply
      }
      this.#silentSinceMs ??= startMs
      const known = await this.#answerFromFile(method, call)
      if (known) return { status: 200, body: JSON.stringify(known) }
      // Docker looks up every new local volume too, so those calls wait only at the start of an outage.
      const isBrief = method === 'VolumeDriver.Get' || method === 'VolumeDriver.Unmount'
      const sinceMs = isBrief ? (this.#silentSinceMs ?? startMs) : startMs
      if (systemClock.monotonicMs() - sinceMs >= this.#init.waitMs) break
      await sleep(retryMs)
    }
    // The plugin releases a volume that no container uses, also without this call.
    if (method === 'VolumeDriver.Unmount') return { status: 200, body: '{}' }
    return { status: 500, body: JSON.stringify({ Err: unavailable }) }
  }

  async #forward(method: string, call: string): Promise<Reply | null> {
    const signal = lookups.includes(method) ? AbortSignal.timeout(lookupTimeoutMs) : undefined
    const headers = { 'content-type': contentType }
    const target = { socketPath: this.#init.socket, path: `/${method}`, method: 'POST' }
    const sent = request({ ...target, headers, signal, agent: false }).end(call)
    // A connection that breaks during the reply also fails the reading of its body.
    sent.on('error', () => undefined)
    const [response] = await once(sent, 'response')
    const body = await text(response)
    const isStopping = response.statusCode === 503
    return isStopping ? null : { status: response.statusCode, body }
  }

  async #answerFromFile(method: string, call: string): Promise<object | undefined> {
    if (Object.hasOwn(constantReplies, method)) return constantReplies[method]
    if (!lookups.includes(method)) return undefined
    const names = await readVolumeNames(this.#init.filePath)
    const Volumes = names.map(Name => ({ Name, Status: { problem: unavailable } }))
    if (method === 'VolumeDriver.List') return { Volumes }
    const name = nameIn(call)
    const Volume = Volumes.find(one => one.Name === name)
    return Volume && { Volume }
  }
}

function nameIn(call: string): unknown {
  try {
    return JSON.parse(call).Name
  } catch {
    return undefined
  }
}
