// A sequential writer and reader of little-endian fields, for the record and sync codecs. The
// reader checks every length against its input before it reads or allocates.
import { RecordError } from './errors.ts'

/**
 * Builds a byte string. `u64` throws a `RangeError` unless its value is a safe, non-negative
 * integer.
 */
export class ByteWriter {
  #bytes = Buffer.alloc(256)
  #view = viewOf(this.#bytes)
  #length = 0

  u8(value: number): this {
    const at = this.#extend(1)
    this.#view.setUint8(at, value)
    return this
  }

  u16(value: number): this {
    const at = this.#extend(2)
    this.#view.setUint16(at, value, true)
    return this
  }

  u32(value: number): this {
    const at = this.#extend(4)
    this.#view.setUint32(at, value, true)
    return this
  }

  u64(value: number): this {
    if (!Number.isSafeInteger(value) || value < 0)
      throw new RangeError(`${value} is not a valid u64`)
    return this.u32(value % 2 ** 32).u32(Math.floor(value / 2 ** 32))
  }

  bytes(value: Uint8Array): this {
    const at = this.#extend(value.length)
    this.#bytes.set(value, at)
    return this
  }

  /**
   * Writes a length (u16 if `bytesMax` > 255, else u8) and UTF-8, truncated at a character
   * boundary.
   */
  text(value: string, bytesMax: number): this {
    const bytes = truncateUtf8(value, bytesMax)
    if (bytesMax > 255) this.u16(bytes.length)
    else this.u8(bytes.length)
    return this.bytes(bytes)
  }

  get length(): number {
    return this.#length
  }

  finish(): Uint8Array {
    return this.#bytes.subarray(0, this.#length)
  }

  /** Adds `size` bytes, and returns their offset. It may replace the buffer and its view. */
  #extend(size: number): number {
    const at = this.#length
    this.#length += size
    if (this.#length > this.#bytes.length) {
      const larger = Buffer.alloc(2 * this.#length)
      larger.set(this.#bytes)
      this.#bytes = larger
      this.#view = viewOf(larger)
    }
    return at
  }
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}

function truncateUtf8(value: string, bytesMax: number): Uint8Array {
  const bytes = Buffer.from(value, 'utf8')
  if (bytes.length <= bytesMax) return bytes
  let end = bytesMax
  // A byte of the form 10xxxxxx is a UTF-8 continuation byte.
  while (end > 0 && (bytes[end]! & 0xc0) === 0x80) end--
  return bytes.subarray(0, end)
}

/**
 * Reads what `ByteWriter` wrote. Every method throws `RecordError` on truncated or invalid input.
 */
export class ByteReader {
  readonly #bytes: Uint8Array
  readonly #view: DataView
  #at = 0

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes
    this.#view = viewOf(bytes)
  }

  get left(): number {
    return this.#bytes.length - this.#at
  }

  u8(): number {
    return this.#view.getUint8(this.#skip(1))
  }

  u16(): number {
    return this.#view.getUint16(this.#skip(2), true)
  }

  u32(): number {
    return this.#view.getUint32(this.#skip(4), true)
  }

  u64(): number {
    const at = this.#skip(8)
    const value = this.#view.getUint32(at, true) + this.#view.getUint32(at + 4, true) * 2 ** 32
    if (Number.isSafeInteger(value)) return value
    throw new RecordError('bad_value', 'a number is 2^53 or greater')
  }

  bytes(size: number): Uint8Array {
    const from = this.#skip(size)
    return this.#bytes.subarray(from, from + size)
  }

  text(bytesMax: number): string {
    const size = bytesMax > 255 ? this.u16() : this.u8()
    if (size > bytesMax) throw new RecordError('bad_value', `a string of ${size} bytes is too long`)
    try {
      return utf8.decode(this.bytes(size))
    } catch (thrown) {
      if (thrown instanceof RecordError) throw thrown
      throw new RecordError('bad_value', 'a string is not valid UTF-8')
    }
  }

  #skip(size: number): number {
    if (size > this.left)
      throw new RecordError('truncated', `${size - this.left} bytes are missing`)
    const from = this.#at
    this.#at += size
    return from
  }
}

const utf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })
