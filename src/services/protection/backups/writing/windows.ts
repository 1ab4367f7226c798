// Cuts the changes of a snapshot into windows, each of which becomes one part of a backup. `upload` calls it.
import { invariant } from '../../../../common/invariant.ts'
import type { ByteRange, ChangedRange } from '../../../../native.ts'

const MiB = 2 ** 20
/** A range of zeros counts as this much data, which bounds the records of a part. */
const zeroRangeBytes = 4096
/** The data of a part. A reader fetches whole parts, so they are small unless that makes too many. */
const partBytes = { usual: 8 * MiB, max: 32 * MiB }
const partsUsualMax = 32_768
/**
 * About how long the upload of one part takes under a bandwidth limit. That bounds what a cut
 * connection costs.
 */
const partSeconds = 2

/** The bytes of the volume that a part covers. */
export interface Window extends ByteRange {
  /** The changed ranges within those bytes, in ascending order. */
  changes: ChangedRange[]
  /** The bytes of the changes that are not zeros. */
  data: number
}

/**
 * Returns the bytes of data in each part of a backup that has `total` bytes of data. `limit` is in bytes
 * per second.
 */
export function dataBytesOfPart(total: number, limit: number | null): number {
  const bySize = Math.max(partBytes.usual, total / partsUsualMax)
  const byLimit = (limit ?? Infinity) * partSeconds
  return Math.ceil(Math.min(bySize, byLimit, partBytes.max) / MiB) * MiB
}

/**
 * Yields consecutive windows that cover `bounds`, each with at most `dataBytes` of data.
 * `pages` has the changes within `bounds`, in ascending order. `dataBytes` is a multiple of 4 KiB.
 */
export async function* cutIntoWindows(
  pages: Iterable<ChangedRange[]> | AsyncIterable<ChangedRange[]>,
  bounds: ByteRange,
  dataBytes: number,
): AsyncGenerator<Window> {
  if (bounds.start === bounds.end) return
  let window: Window = { ...bounds, changes: [], data: 0 }
  let room = dataBytes
  for await (const page of pages) {
    for (const { offset: first, length: whole, zero } of page) {
      invariant(window.start <= first && first + whole <= bounds.end, 'the changes ascend')
      for (let offset = first; offset < first + whole;) {
        if (room <= 0) {
          yield { ...window, end: offset }
          window = { start: offset, end: bounds.end, changes: [], data: 0 }
          room = dataBytes
        }
        const rest = first + whole - offset
        const length = zero ? rest : Math.min(rest, room)
        window.changes.push({ offset, length, zero })
        if (!zero) window.data += length
        room -= zero ? zeroRangeBytes : length
        offset += length
      }
    }
  }
  yield window
}
