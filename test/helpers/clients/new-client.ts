// Connects to the unix socket of an export as a client that the peer has not seen. A peer binds a process
// to its export (docs/internals/clients.md), but the process of a test stands for many clients in turn.
// So a child makes the connections, and those that are open at the same time belong to one client.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import type { Socket } from 'node:net'

/** A program that connects on request and reads nothing, so that the server's greeting stays in the socket. */
const connector = `
  process.on('message', id => {
    const socket = require('node:net').connect(process.argv[1]).pause()
    socket.on('error', () => process.send(id))
    socket.on('connect', () => process.send(id, socket))
  })`

class Client {
  readonly #child
  readonly #waiting = new Map<number, (socket: Socket | null) => void>()
  readonly exited: Promise<unknown>
  #nextId = 0
  #connections = 0
  isRetired = false

  constructor(path: string) {
    this.#child = spawn(process.execPath, ['-e', connector, path], {
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    })
    this.#child.on('message', (id: number, socket) => this.#answer(id, socket as Socket))
    this.exited = once(this.#child, 'exit')
  }

  connect(): Promise<Socket | null> {
    const { promise, resolve } = Promise.withResolvers<Socket | null>()
    this.#connections++
    this.#waiting.set(this.#nextId, resolve)
    this.#child.ref()
    this.#child.channel?.ref()
    this.#child.send(this.#nextId++)
    return promise
  }

  /** Ends the process once it has answered. Its connections stay open. */
  retire(): void {
    this.isRetired = true
    if (this.#waiting.size > 0) return
    this.#child.ref()
    this.#child.kill('SIGKILL')
  }

  #answer(id: number, socket: Socket | undefined): void {
    this.#waiting.get(id)!(socket?.on('error', () => undefined) ?? null)
    this.#waiting.delete(id)
    if (this.#waiting.size === 0) {
      this.#child.unref()
      this.#child.channel?.unref()
    }
    if (this.isRetired) this.retire()
    if (socket) socket.on('close', () => this.#onClosed())
    else this.#onClosed()
  }

  #onClosed(): void {
    if (--this.#connections === 0) this.retire()
  }
}

const clients = new Map<string, Client>()

/** Returns a connection to the socket of an `nbd+unix` URI, or null. */
export async function connectAsNewClient(uri: string): Promise<Socket | null> {
  // A writer keeps its right until its process has exited.
  while (clients.get(uri)?.isRetired) {
    const retired = clients.get(uri)!
    await retired.exited
    if (clients.get(uri) === retired) clients.delete(uri)
  }
  const path = new URL(uri).searchParams.get('socket')!
  return clients.getOrInsertComputed(uri, () => new Client(path)).connect()
}

/** Makes the next connection that of another client, because the present one may be fenced. */
export function retireClient(uri: string): void {
  clients.get(uri)?.retire()
}
