// A minimal client of the wire protocol (docs/internals/formats/wire.md). It connects to the head of a
// shared volume with the key of a stopped peer, so that a test can send frames that no forwarder would.

import { createPrivateKey, sign, X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { connect, type TLSSocket } from 'node:tls'
import { crc32c } from '../crc32c.ts'

/** The fields of a hello, and the key file of the peer that sends it. */
export interface ForwardingHello {
  keyFile: string
  /** In hexadecimal. */
  clusterId: string
  incarnation: number
  peerId: number
  volumeId: number
  /** Another purpose than forwarding. `volumeId` is then the ID that this purpose names, or 0. */
  purpose?: number
}

const kinds = { hello: 1, helloReply: 2, ping: 5, pong: 6, forwarded: 18, reply: 19 }
const headerBytes = 40
const ed25519 = '300506032b6570'
const commonName = '3010310e300c06035504030c0573686f616c'
const validity = '3020170d3730303130313030303030305a180f39393939313233313233353935395a'

/** One forwarding connection. */
export class ForwardingSocket {
  readonly #socket: TLSSocket
  readonly #chunks: AsyncIterator<Buffer>
  #received = Buffer.alloc(0)

  private constructor(socket: TLSSocket) {
    this.#socket = socket.on('error', () => {})
    this.#chunks = socket[Symbol.asyncIterator]()
  }

  /** Connects to a local data port. Returns null if the hello is refused. */
  static async open(port: number, hello: ForwardingHello): Promise<ForwardingSocket | null> {
    const tls = { ...credentials(hello.keyFile), ALPNProtocols: ['shoal/1'] }
    const client = new ForwardingSocket(
      connect({ host: '127.0.0.1', port, rejectUnauthorized: false, ...tls }),
    )
    client.#socket.write(frame(kinds.hello, encodeHello(hello)))
    if ((await client.#receive(kinds.helloReply))?.[6] === 0) return client
    client.close()
    return null
  }

  /** Sends a forwarder's message. Its header announces `payloadBytes`, but no payload follows. */
  send(meta: Buffer, payloadBytes = 0, number = 0): void {
    this.#socket.write(frame(kinds.forwarded, meta, payloadBytes, number))
  }

  /** Returns the head's next message, which must have no payload, or null if the connection closes. */
  reply(): Promise<Buffer | null> {
    return this.#receive(kinds.reply)
  }

  /** Returns true if a ping is answered, and false if the connection closes first. */
  async isAlive(): Promise<boolean> {
    this.#socket.write(frame(kinds.ping, Buffer.alloc(0)))
    return (await this.#receive(kinds.pong)) !== null
  }

  close(): void {
    this.#socket.destroy()
  }

  /** Returns the meta section of the next frame of this kind, or null if the connection closes. */
  async #receive(kind: number): Promise<Buffer | null> {
    for (;;) {
      const all = this.#received
      const end = headerBytes + (all.length < headerBytes ? 0 : all.readUInt32LE(24))
      if (all.length >= end) {
        this.#received = all.subarray(end)
        if (all[3] === kind) return all.subarray(headerBytes, end)
        continue
      }
      const next = await this.#chunks.next().catch(() => null)
      if (!next || next.done) return null
      this.#received = Buffer.concat([all, next.value])
    }
  }
}

function credentials(keyFile: string): { key: string; cert: string } {
  const bytes = Buffer.from(readFileSync(keyFile, 'utf8').trim().split(' ')[2]!, 'base64url')
  const [seed, publicKey] = [bytes.subarray(0, 32), bytes.subarray(32, 64)]
  const jwk = { d: seed.toString('base64url'), x: publicKey.toString('base64url') }
  const key = createPrivateKey({ format: 'jwk', key: { kty: 'OKP', crv: 'Ed25519', ...jwk } })
  const names = `${commonName}${validity}${commonName}`
  const signed = `308181a003020102020101${ed25519}${names}302a${ed25519}032100${publicKey.toString('hex')}`
  const signature = sign(null, Buffer.from(signed, 'hex'), key).toString('hex')
  const der = Buffer.from(`3081ce${signed}${ed25519}034100${signature}`, 'hex')
  return {
    key: key.export({ format: 'pem', type: 'pkcs8' }).toString(),
    cert: new X509Certificate(der).toString(),
  }
}

function encodeHello({
  clusterId,
  incarnation,
  peerId,
  volumeId,
  purpose,
}: ForwardingHello): Buffer {
  // A cluster refuses the versions below its level, so the hello offers every later one.
  const [lowestProtocol, highestProtocol] = [4, 0xffff]
  const [forwarding, nonce] = [8, 1]
  const meta = Buffer.alloc(77)
  meta.write('SHOAL\x01')
  meta.writeUInt16LE(lowestProtocol, 6)
  meta.writeUInt16LE(highestProtocol, 8)
  meta.write(clusterId.replaceAll('-', ''), 26, 'hex')
  meta.writeUInt32LE(incarnation, 42)
  meta.writeUInt32LE(peerId, 50)
  meta.writeUInt8(purpose ?? forwarding, 58)
  meta.writeUInt32LE(volumeId, 59)
  meta.writeUInt32LE(nonce, 67)
  return meta
}

function frame(kind: number, meta: Buffer, payloadBytes = 0, number = 0): Buffer {
  const header = Buffer.alloc(headerBytes)
  header.write('SH\x01')
  header.writeUInt8(kind, 3)
  header.writeUInt32LE(number, 8)
  header.writeUInt32LE(meta.length, 24)
  header.writeUInt32LE(payloadBytes, 28)
  header.writeUInt32LE(crc32c(meta), 32)
  header.writeUInt32LE(crc32c(header.subarray(0, 36)), 36)
  return Buffer.concat([header, meta])
}
