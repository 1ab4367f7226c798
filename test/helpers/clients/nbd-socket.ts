// A minimal NBD client that can have many requests in flight. Tests use it when they need to know
// when each request was sent and when it completed. It never reconnects.
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { connect as connectTls, type SecureContextOptions } from 'node:tls'
import { connectAsNewClient, retireClient } from './new-client.ts'

/** The size of a block, in bytes. */
export const blockBytes = 4096
const magicOption = 0x49484156454f5054n
const optionStartTls = 5
const optionGo = 7
const replyAck = 1
const requestMagic = 0x25609513
const replyMagic = 0x67446698
const helloBytes = 18
const optionReplyBytes = 20
const replyBytes = 16
const commandRead = 0
const commandWrite = 1
const commandDisconnect = 2
const commandFlush = 3
const commandTrim = 4

/**
 * The result of a request: an NBD errno (0 on success), or 'gone' if the connection closed first.
 */
export type Outcome = { errno: number; data: Buffer | null } | 'gone'

interface Waiting {
  length: number
  resolve: (outcome: Outcome) => void
}

/** One NBD connection over a Unix socket or TLS, which addresses data by block. */
export class NbdSocket {
  readonly #socket: Socket
  readonly #waiting = new Map<number, Waiting>()
  #received: Buffer[] = []
  #size = 0
  #wanted: { bytes: number; resolve: (bytes: Buffer | null) => void } | null = null
  #next = 1
  #isGone = false

  private constructor(socket: Socket) {
    this.#socket = socket
    socket.on('data', (chunk: Buffer) => {
      this.#received.push(chunk)
      this.#size += chunk.length
      this.#feed()
    })
    socket.on('error', () => this.#end())
    socket.on('close', () => this.#end())
  }

  /**
   * Connects to `nbd+unix:///NAME?socket=PATH` as a new client, which no earlier takeover has fenced.
   * Returns null if the connection or handshake fails.
   */
  static async open(uri: string): Promise<NbdSocket | null> {
    const socket = await connectAsNewClient(uri)
    const client = socket && (await new NbdSocket(socket).#negotiate(uri))
    if (!client) retireClient(uri)
    return client
  }

  /** Like `open`, as the same client each time, which a takeover fences permanently. */
  static reopen(uri: string): Promise<NbdSocket | null> {
    return new NbdSocket(connect(new URL(uri).searchParams.get('socket')!)).#negotiate(uri)
  }

  async #negotiate(uri: string): Promise<NbdSocket | null> {
    return (await this.#greet()) ? this.#select(new URL(uri).pathname) : null
  }

  /** Like `open`, for `nbds://HOST:PORT/NAME` with the certificates and the key of a host. */
  static async openTls(uri: string, credentials: SecureContextOptions): Promise<NbdSocket | null> {
    const { hostname: host, port, pathname } = new URL(uri)
    const socket = connect({ host, port: Number(port), noDelay: true })
    const plain = new NbdSocket(socket)
    if (!(await plain.#greet()) || !(await plain.#ask(optionStartTls, Buffer.alloc(0)))) return null
    const secure = connectTls({ socket, host, ...credentials })
    const client = new NbdSocket(secure)
    return once(secure, 'secureConnect').then(
      () => client.#select(pathname),
      () => null,
    )
  }

  get isGone(): boolean {
    return this.#isGone
  }

  read(block: number, bytes = blockBytes): Promise<Outcome> {
    return this.#send(commandRead, block, null, bytes)
  }

  discard(block: number, bytes: number): Promise<Outcome> {
    return this.#send(commandTrim, block, null, bytes)
  }

  write(block: number, data: Buffer): Promise<Outcome> {
    return this.#send(commandWrite, block, data)
  }

  /** Writes one sector of 512 bytes. The volume must have that block size. */
  writeSector(sector: number, data: Buffer): Promise<Outcome> {
    return this.#send(commandWrite, (sector * data.length) / blockBytes, data)
  }

  flush(): Promise<Outcome> {
    return this.#send(commandFlush, 0, null, 0)
  }

  /** Closes the export in an orderly way, so that another process may write to it. */
  async disconnect(): Promise<void> {
    await this.#send(commandDisconnect, 0, null, 0)
  }

  close(): void {
    this.#socket.destroy()
    this.#end()
  }

  /** Receives the greeting, and sends the client's flags. */
  async #greet(): Promise<boolean> {
    if (!(await this.#receive(helloBytes))) return false
    this.#socket.write(Buffer.from([0, 0, 0, 3]))
    return true
  }

  /** Selects the export that the path of a URI names. */
  async #select(path: string): Promise<NbdSocket | null> {
    const name = decodeURIComponent(path.slice(1))
    const request = Buffer.alloc(4 + name.length + 2)
    request.writeUInt32BE(name.length, 0)
    request.write(name, 4)
    if (!(await this.#ask(optionGo, request))) return null
    void this.#receiveReplies()
    return this
  }

  /** Sends an option, and returns whether it was accepted. Otherwise the connection is closed. */
  async #ask(option: number, data: Buffer): Promise<boolean> {
    const header = Buffer.alloc(16)
    header.writeBigUInt64BE(magicOption, 0)
    header.writeUInt32BE(option, 8)
    header.writeUInt32BE(data.length, 12)
    this.#socket.write(Buffer.concat([header, data]))
    const isAccepted = await this.#isAcknowledged()
    if (!isAccepted) this.close()
    return isAccepted
  }

  async #isAcknowledged(): Promise<boolean> {
    for (;;) {
      const header = await this.#receive(optionReplyBytes)
      if (!header) return false
      const type = header.readUInt32BE(12)
      const length = header.readUInt32BE(16)
      if (length > 0 && !(await this.#receive(length))) return false
      if (type === replyAck) return true
      if (type >= 2 ** 31) return false
    }
  }

  #send(
    command: number,
    block: number,
    data: Buffer | null,
    bytes = data!.length,
  ): Promise<Outcome> {
    if (this.#isGone) return Promise.resolve('gone')
    const cookie = this.#next++
    const header = Buffer.alloc(28)
    header.writeUInt32BE(requestMagic, 0)
    header.writeUInt16BE(command, 6)
    header.writeBigUInt64BE(BigInt(cookie), 8)
    header.writeBigUInt64BE(BigInt(block * blockBytes), 16)
    header.writeUInt32BE(bytes, 24)
    return new Promise(resolve => {
      this.#waiting.set(cookie, { length: command === commandRead ? bytes : 0, resolve })
      this.#socket.write(data ? Buffer.concat([header, data]) : header)
    })
  }

  async #receiveReplies(): Promise<void> {
    for (;;) {
      const header = await this.#receive(replyBytes)
      if (!header) return
      const cookie = Number(header.readBigUInt64BE(8))
      const waiting = this.#waiting.get(cookie)
      if (header.readUInt32BE(0) !== replyMagic || !waiting) {
        this.close()
        return
      }
      const errno = header.readUInt32BE(4)
      const data = errno === 0 && waiting.length > 0 ? await this.#receive(waiting.length) : null
      if (errno === 0 && waiting.length > 0 && !data) return
      this.#waiting.delete(cookie)
      waiting.resolve({ errno, data })
    }
  }

  /** Receives the next `bytes` bytes. Returns null once the connection has closed. */
  #receive(bytes: number): Promise<Buffer | null> {
    return new Promise(resolve => {
      this.#wanted = { bytes, resolve }
      this.#feed()
    })
  }

  #feed(): void {
    const wanted = this.#wanted
    if (!wanted) return
    if (this.#size < wanted.bytes) {
      if (!this.#isGone) return
      this.#wanted = null
      wanted.resolve(null)
      return
    }
    const all = Buffer.concat(this.#received)
    this.#received = [all.subarray(wanted.bytes)]
    this.#size -= wanted.bytes
    this.#wanted = null
    wanted.resolve(all.subarray(0, wanted.bytes))
  }

  #end(): void {
    if (this.#isGone) return
    this.#isGone = true
    this.#feed()
    for (const { resolve } of this.#waiting.values()) resolve('gone')
    this.#waiting.clear()
  }
}
