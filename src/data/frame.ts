// Framing of the control socket (docs/internals/formats/control.md): `u32 LE length | JSON object`.
// A message that exceeds one frame is split, and bit 31 of the length marks every frame but the
// last.
import { ShoalError } from '../common/errors.ts'

/** Maximum length of the body of one frame, in bytes. */
export const frameBytesMax = 16 * 1024 * 1024
/** Maximum length of a message over all its frames, in bytes. */
export const messageBytesMax = 256 * 1024 * 1024
const headerBytes = 4
const continuationBit = 2 ** 31

/**
 * Encodes a message as a single frame.
 *
 * @throws ShoalError `bad_request` if its JSON exceeds `frameBytesMax`.
 */
export function encodeFrame(message: object): Buffer {
  const body = Buffer.from(JSON.stringify(message), 'utf8')
  if (body.length > frameBytesMax)
    throw new ShoalError('bad_request', `a message of ${body.length} bytes is too long to send`)
  const frame = Buffer.allocUnsafe(headerBytes + body.length)
  frame.writeUInt32LE(body.length, 0)
  body.copy(frame, headerBytes)
  return frame
}

/** Reassembles messages from a byte stream. It must not be used again after it has thrown. */
export class FrameDecoder {
  #chunks: Buffer[] = []
  #bytes = 0
  /** Bodies of the frames received so far of an incomplete message. */
  #parts: Buffer[] = []
  #partBytes = 0

  /**
   * Consumes a chunk of the stream and returns the messages that it completes.
   *
   * @throws ShoalError `io` if a length exceeds its limit or a message is not a JSON object.
   */
  push(chunk: Buffer): Record<string, unknown>[] {
    this.#chunks.push(chunk)
    this.#bytes += chunk.length
    const messages: Record<string, unknown>[] = []
    for (;;) {
      const header = this.#nextHeader()
      if (!header || this.#bytes < headerBytes + header.length) return messages
      const body = this.#take(header.length)
      if (header.isContinued) this.#parts.push(body)
      else messages.push(parseBody(this.#assemble(body)))
    }
  }

  #nextHeader(): { length: number; isContinued: boolean } | undefined {
    if (this.#bytes < headerBytes) return undefined
    const first = this.#chunks[0]!.length >= headerBytes ? this.#chunks[0]! : this.#join()
    const word = first.readUInt32LE(0)
    const isContinued = word >= continuationBit
    const length = isContinued ? word - continuationBit : word
    // Empty continuation frames would let a message continue forever without reaching the limit.
    if (length > frameBytesMax || (isContinued && length === 0))
      throw new ShoalError('io', `the data process announced a message of ${length} bytes`)
    if (this.#partBytes + length > messageBytesMax)
      throw new ShoalError('io', `the data process sent a message beyond ${messageBytesMax} bytes`)
    return { length, isContinued }
  }

  #take(length: number): Buffer {
    const joined = this.#join()
    const rest = joined.subarray(headerBytes + length)
    this.#chunks = rest.length > 0 ? [rest] : []
    this.#bytes = rest.length
    this.#partBytes += length
    return joined.subarray(headerBytes, headerBytes + length)
  }

  #assemble(last: Buffer): Buffer {
    const body = this.#parts.length > 0 ? Buffer.concat([...this.#parts, last]) : last
    this.#parts = []
    this.#partBytes = 0
    return body
  }

  #join(): Buffer {
    if (this.#chunks.length > 1) this.#chunks = [Buffer.concat(this.#chunks)]
    return this.#chunks[0]!
  }
}

function parseBody(body: Buffer): Record<string, unknown> {
  let message: unknown
  try {
    message = JSON.parse(body.toString('utf8'))
  } catch {
    throw new ShoalError('io', 'the data process sent a message that is not valid JSON')
  }
  if (typeof message !== 'object' || message === null || Array.isArray(message))
    throw new ShoalError('io', 'the data process sent a message that is not a JSON object')
  return message as Record<string, unknown>
}
