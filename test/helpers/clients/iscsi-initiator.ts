// A minimal iSCSI initiator (RFC 7143) that can do what real ones do only by accident: it can stop
// answering pings while it keeps its connection open. It has one command at a time.
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { hangGuardMs } from '../hang-guard.ts'

/** The opcodes of the PDUs that a target sends. */
export const opcodes = { ping: 0x20, response: 0x21, dataIn: 0x25, r2t: 0x31 }
/** The SCSI status codes that tests expect. */
export const statuses = { good: 0, checkCondition: 2, reservationConflict: 0x18 }

const headerBytes = 48
const blockBytes = 512

interface Pdu {
  opcode: number
  header: Buffer
  data: Buffer
}

/** One session. */
export class Initiator {
  readonly socket: Socket
  readonly #chunks: AsyncIterator<Buffer>
  #received = Buffer.alloc(0)
  #commandSn = 0
  /** Whether it ignores NOP-Ins, as firmware does. */
  isFirmware = false
  /** The additional sense code and qualifier of each unit attention so far. */
  readonly attentions: number[] = []

  private constructor(socket: Socket) {
    this.socket = socket.setNoDelay().setTimeout(hangGuardMs, () => socket.destroy())
    this.#chunks = socket[Symbol.asyncIterator]()
  }

  /** Connects to the portal of an `iscsi://` URI, without logging in. */
  static async connect(uri: string): Promise<Initiator> {
    const { hostname, port } = new URL(uri)
    const socket = connect(Number(port), hostname)
    await once(socket, 'connect')
    return new Initiator(socket)
  }

  /**
   * Logs in without authentication, over `socket` if the caller has connected already. Throws with the
   * status if that is refused.
   */
  static async login(uri: string, name: string, socket?: Socket): Promise<Initiator> {
    const session = socket ? new Initiator(socket) : await Initiator.connect(uri)
    const target = new URL(uri).pathname.split('/')[1]
    const text = Buffer.from(`InitiatorName=${name}\0TargetName=${target}\0`)
    session.#send(Buffer.from([0x43, 0x87]), text)
    const status = (await session.receive())?.header.readUInt16BE(36)
    if (status === 0) return session
    session.socket.destroy()
    throw new Error(`login status ${status?.toString(16)}`)
  }

  #send(start: Buffer, data: Buffer = Buffer.alloc(0)): void {
    const header = Buffer.concat([start], headerBytes)
    header.writeUInt32BE(data.length, 4)
    header.writeUInt32BE(this.#commandSn, 24)
    this.socket.write(Buffer.concat([header, data], headerBytes + padded(data.length)))
  }

  /** Returns the next PDU, or null once the connection has ended. */
  async receive(): Promise<Pdu | null> {
    for (;;) {
      const bytes = this.#received
      const length = bytes.length < headerBytes ? 0 : bytes.readUInt32BE(4)
      if (bytes.length >= headerBytes + padded(length)) {
        this.#received = bytes.subarray(headerBytes + padded(length))
        const data = bytes.subarray(headerBytes, headerBytes + length)
        return { opcode: bytes[0]! & 0x3f, header: bytes.subarray(0, headerBytes), data }
      }
      const next = await this.#chunks.next().catch(() => undefined)
      if (!next || next.done) return null
      this.#received = Buffer.concat([bytes, next.value])
    }
  }

  /** Sends a command that writes `transfer`, or reads up to that many bytes, without waiting for it. */
  start(cdb: number[], transfer: Buffer | number = blockBytes): void {
    const isRead = typeof transfer === 'number'
    const header = Buffer.concat([Buffer.from([0x01, isRead ? 0xc1 : 0xa1])], headerBytes)
    header.writeUInt32BE(this.#commandSn, 16)
    header.writeUInt32BE(isRead ? transfer : transfer.length, 20)
    header.set(cdb, 32)
    this.#send(header, isRead ? undefined : transfer)
    this.#commandSn++
  }

  /** Returns the next PDU that ends a command, and answers the pings before it. */
  async nextResponse(): Promise<Pdu> {
    for (;;) {
      const pdu = await this.receive()
      if (!pdu) throw new Error('the connection has ended')
      const reply = (opcode: number) =>
        Buffer.concat([Buffer.from([opcode, 0x80]), pdu.header.subarray(2, 24)])
      // All data is immediate, so an R2T is a ping, whose data the target ignores.
      if (pdu.opcode === opcodes.r2t)
        this.#send(reply(0x05), Buffer.alloc(pdu.header.readUInt32BE(44)))
      else if (pdu.opcode !== opcodes.ping) return pdu
      else if (!this.isFirmware) this.#send(reply(0x40))
    }
  }

  /** Runs a command, and repeats it after a unit attention. */
  async run(cdb: number[], transfer?: Buffer | number): Promise<{ status: number; data: Buffer }> {
    for (;;) {
      this.start(cdb, transfer)
      const { header, data } = await this.nextResponse()
      const status = header[3]!
      if (status !== statuses.checkCondition || data[4] !== 6) return { status, data }
      this.attentions.push(data.readUInt16BE(14))
    }
  }

  /** Fills a block with `byte`, and returns the status. */
  async write(block: number, byte: number): Promise<number> {
    return (await this.run(...writeCommand(block, byte))).status
  }

  /** Returns the first byte of a block. */
  async read(block: number): Promise<number> {
    const { status, data } = await this.run([0x28, 0, 0, 0, 0, block, 0, 0, 1])
    if (status !== statuses.good) throw new Error(`read status ${status}`)
    return data[0]!
  }

  /** Runs PERSISTENT RESERVE OUT for "write exclusive, registrants only", and returns the status. */
  async reserveOut(action: 'register' | 'reserve' | 'preempt', key: number, actionKey = 0) {
    const list = Buffer.alloc(24)
    list.writeUInt32BE(key, 4)
    list.writeUInt32BE(actionKey, 12)
    const code = { register: 0, reserve: 1, preempt: 5 }[action]
    return (await this.run([0x5f, code, 5, 0, 0, 0, 0, 0, 24], list)).status
  }
}

/** Returns the CDB and the data that fill one of the first 256 blocks with `byte`. */
export function writeCommand(block: number, byte: number): [number[], Buffer] {
  return [[0x2a, 0, 0, 0, 0, block, 0, 0, 1], Buffer.alloc(blockBytes, byte)]
}

function padded(length: number): number {
  return Math.ceil(length / 4) * 4
}
