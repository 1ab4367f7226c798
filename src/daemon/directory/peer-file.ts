// The small files that the data process keeps in a peer's directory (docs/internals/formats/peer.md), as far as the
// control process has to know them.
import { isUtf8 } from 'node:buffer'

/** The newest version of all of them that is read. */
export const fileVersion = 1

/** Undefined: it is damaged. */
export function parseFile(bytes: Buffer): { version: number } | undefined {
  try {
    const found = isUtf8(bytes) ? JSON.parse(bytes.toString()) : undefined
    return Number.isSafeInteger(found?.version) ? found : undefined
  } catch {
    return undefined
  }
}
