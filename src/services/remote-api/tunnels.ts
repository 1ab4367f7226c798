// Connects this peer to the NBD socket of another one, through the remote API. A restore needs that for a
// volume whose head is on a peer without the credentials of backup targets (docs/internals/backups.md).

import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Duplex } from 'node:stream'
import type { TLSSocket } from 'node:tls'
import type { Forwarder } from './forwarder.ts'

/** The target of the CONNECT request for a tunnel. */
const nbdTarget = 'nbd.shoal.invalid:10809'

/** Both ends of the tunnels. */
export class Tunnels {
  readonly #forwarder: Forwarder
  readonly #socketPath: string

  /** `socketPath` is that of this peer's NBD socket. */
  constructor(forwarder: Forwarder, socketPath: string) {
    this.#forwarder = forwarder
    this.#socketPath = socketPath
  }

  /**
   * Runs `work` with the path of a private socket, whose connections lead to the peer called `name`.
   * @throws The error of `work`, or that of the tunnel which has caused it.
   */
  async withSocketOf<T>(name: string, work: (path: string) => Promise<T>): Promise<T> {
    const directory = await mkdtemp(join(tmpdir(), 'shoal-'))
    const path = join(directory, 'nbd')
    const open = new Set<Duplex>()
    let failure: unknown
    const server = createServer(near => {
      open.add(near.on('error', () => undefined).on('close', () => open.delete(near)))
      this.#forwarder.connect(name, nbdTarget).then(
        far => splice(near, far),
        thrown => {
          failure = thrown
          near.destroy()
        },
      )
    })
    try {
      await once(server.listen(path), 'listening')
      return await work(path)
    } catch (thrown) {
      throw failure ?? thrown
    } finally {
      server.close()
      for (const socket of open) socket.destroy()
      await rm(directory, { recursive: true, force: true })
    }
  }

  /** Answers a CONNECT request. Only a trusted peer gets a tunnel, and no token does. */
  async accept({ url, headers }: IncomingMessage, socket: TLSSocket): Promise<void> {
    socket.on('error', () => undefined)
    const credentials = /^Peer (\S+)$/.exec(headers.authorization ?? '')?.[1]
    const caller =
      url === nbdTarget && credentials !== undefined
        ? await this.#forwarder.authenticate(credentials, socket).catch(() => undefined)
        : undefined
    if (!caller) return void socket.end('HTTP/1.1 403 Forbidden\r\n\r\n', () => socket.destroy())
    socket.setTimeout(0).write('HTTP/1.1 200 OK\r\n\r\n')
    splice(connect(this.#socketPath), socket)
  }
}

/** Passes the data of two sockets to each other, until one closes. */
function splice(one: Duplex, other: Duplex): void {
  for (const [from, to] of [
    [one, other],
    [other, one],
  ] as const) {
    const close = () => to.end(() => to.destroy())
    from.on('error', () => to.destroy()).on('close', close)
    if (from.destroyed) to.destroy()
    else from.pipe(to)
  }
}
