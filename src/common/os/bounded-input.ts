// Reads the texts that a user or another program passes in: files that a flag or a setting names, and
// standard input. Each has a bound, so that a disk image or /dev/zero in the wrong place is refused instead
// of filling the memory. The bytes are counted as they arrive, because a pipe or a device has no size.

import { closeSync, createReadStream, openSync, readSync } from 'node:fs'
import { ShoalError } from '../errors.ts'
import { decodeText, StrictDecoder } from '../text/decode.ts'
import { formatSize } from '../units.ts'

/** The bounds of each kind of input, in bytes. docs/reference/bounds.md lists them. */
export const inputBytesMax = {
  /** A key, a token, a password or certificates. The white space around their text is dropped. */
  key: 2 ** 20,
  /** A file of settings, or a line of text. */
  small: 2 ** 20,
  /** A cluster file, or the XML that describes a machine. */
  document: 16 * 2 ** 20,
  /** A topology or a plan: four times the size of 70,000 disks and 262,144 PGs with seven members. */
  topology: 256 * 2 ** 20,
} as const

/** Selects the bound of an input. */
export type InputKind = keyof typeof inputBytesMax

const readSizeBytes = 64 * 1024

/**
 * Returns the bytes of a file.
 * @throws ShoalError `bad_request` if it is too large, or the error of the failed system call.
 */
export function readFileBytes(path: string, kind: InputKind): Buffer {
  const input = new BoundedInput(path, kind)
  const part = Buffer.allocUnsafe(readSizeBytes)
  const file = openSync(path, 'r')
  try {
    while (true) {
      const count = readSync(file, part)
      if (count === 0) return input.bytes()
      input.add(Buffer.from(part.subarray(0, count)))
    }
  } finally {
    closeSync(file)
  }
}

/** Returns the text of a file. @throws as `readFileBytes` and `decodeText`. */
export function readTextFile(path: string, kind: InputKind): string {
  return textOf(readFileBytes(path, kind), path, kind)
}

/** Like `readTextFile`, for a daemon, which a file system that hangs must not block. */
export function loadTextFile(path: string, kind: InputKind): Promise<string> {
  return readTextStream(createReadStream(path), path, kind)
}

/** Returns the text on standard input. @throws ShoalError `bad_request` if it is too large. */
export function readStandardInput(kind: InputKind): Promise<string> {
  return readTextStream(process.stdin, 'standard input', kind)
}

/**
 * Returns the text of a stream, which messages call `title`.
 * @throws ShoalError `bad_request` if it is too large.
 */
export async function readTextStream(
  stream: AsyncIterable<Buffer>,
  title: string,
  kind: InputKind,
): Promise<string> {
  return textOf(await readStreamBytes(stream, title, kind), title, kind)
}

/** Returns the bytes of a stream. @throws as `readTextStream`. */
export async function readStreamBytes(
  stream: AsyncIterable<Buffer>,
  title: string,
  kind: InputKind,
): Promise<Buffer> {
  const input = new BoundedInput(title, kind)
  for await (const part of stream) input.add(part)
  return input.bytes()
}

/**
 * Yields the lines of a stream of text, which may be of any length.
 * @throws ShoalError `bad_request` for a line that exceeds the bound of a small input.
 */
export async function* readLines(
  stream: AsyncIterable<Buffer>,
  title: string,
): AsyncGenerator<string> {
  const decoder = new StrictDecoder(title)
  let rest = ''
  for await (const part of stream) {
    const lines = (rest + decoder.decode(part, { isLast: false })).split(/\r?\n/)
    rest = lines.pop()!
    yield* lines
    if (rest.length > inputBytesMax.small) throw tooLargeError(`a line of ${title}`, 'small')
  }
  rest += decoder.decode(Buffer.alloc(0), { isLast: true })
  if (rest !== '') yield rest
}

/** Collects the bytes of one input up to its bound. */
class BoundedInput {
  readonly #title: string
  readonly #kind: InputKind
  readonly #parts: Buffer[] = []
  #bytes = 0

  constructor(title: string, kind: InputKind) {
    this.#title = title
    this.#kind = kind
  }

  add(part: Buffer): void {
    this.#bytes += part.length
    if (this.#bytes > inputBytesMax[this.#kind]) throw tooLargeError(this.#title, this.#kind)
    this.#parts.push(part)
  }

  bytes(): Buffer {
    return Buffer.concat(this.#parts)
  }
}

function tooLargeError(title: string, kind: InputKind): ShoalError {
  const message = `${title} is larger than ${formatSize(inputBytesMax[kind])}`
  return new ShoalError('bad_request', message, { next: 'check that it is the right file' })
}

function textOf(bytes: Buffer, title: string, kind: InputKind): string {
  const text = decodeText(bytes, title)
  return kind === 'key' ? text.trim() : text
}
