// Turns the bytes that a user or another program passes in into text. No other code decodes them, because a
// lenient decoder silently replaces what it cannot read with U+FFFD.
import { ShoalError } from '../errors.ts'

/** The encodings by the first byte of a byte order mark, which never occurs in UTF-8. */
const markedEncodings: Record<string, string> = { ff: 'utf-16le', fe: 'utf-16be' }
/** An XML document, such as the descriptor of an OVA, may name any encoding. */
const xmlEncoding = /^<\?xml\s[^>]*\bencoding=["'](?!utf-?16)([\w-]+)/i

/** Decodes one input, part by part. It drops a byte order mark, with which Windows saves UTF-16. */
export class StrictDecoder {
  readonly #title: string
  #decoder: InstanceType<typeof TextDecoder> | undefined

  /** Creates a decoder for the input that errors call `title`. */
  constructor(title: string) {
    this.#title = title
  }

  /** Returns the text of the next part. @throws ShoalError `bad_request` if it is not valid text. */
  decode(part: Buffer, { isLast }: { isLast: boolean }): string {
    try {
      this.#decoder ??= new TextDecoder(encodingOf(part), { fatal: true })
      return this.#decoder.decode(part, { stream: !isLast })
    } catch {
      throw notTextError(
        this.#title,
        'save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8',
      )
    }
  }
}

/** Returns the text of a whole input. @throws as `StrictDecoder.decode`. */
export function decodeText(bytes: Buffer, title: string): string {
  return new StrictDecoder(title).decode(bytes, { isLast: true })
}

/** Returns the error for an input that is in another encoding. */
export function notTextError(title: string, next: string): ShoalError {
  return new ShoalError('bad_request', `${title} is not valid UTF-8`, {
    why: 'it is no text, or has another encoding, such as Windows-1252',
    next,
  })
}

function encodingOf(start: Buffer): string {
  const declared = xmlEncoding.exec(start.toString('latin1', 0, 200))?.[1]
  return markedEncodings[start.toString('hex', 0, 1)] ?? declared ?? 'utf-8'
}
