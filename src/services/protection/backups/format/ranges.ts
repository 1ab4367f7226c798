// Sets of byte ranges of a volume, with which the readers of backups select parts and report what is lost.
// Unless a function says otherwise, the ranges of a set ascend and do not overlap.
import type { ByteRange } from '../../../../native.ts'

/** A range of a volume, as offset and length in bytes. */
export type Range = [offset: number, length: number]

/** Sorts and joins any ranges. If more than `max` remain, it closes the smallest gaps between them. */
export function mergeRanges(ranges: readonly Range[], max = 256): Range[] {
  const joined = join(ranges.toSorted((one, other) => one[0] - other[0]))
  if (joined.length <= max) return joined
  const gapBefore = (at: number) => joined[at]![0] - endOf(joined[at - 1]!)
  const widestFirst = [...joined.keys()].slice(1).sort((a, b) => gapBefore(b) - gapBefore(a))
  const starts = [0, ...widestFirst.slice(0, max - 1).sort((a, b) => a - b), joined.length]
  return starts.slice(0, -1).map((first, at) => {
    const [offset] = joined[first]!
    return [offset, endOf(joined[starts[at + 1]! - 1]!) - offset]
  })
}

/** Returns the pieces of `ranges` that lie within `bounds`. */
export function clip(ranges: readonly Range[], bounds: Range): Range[] {
  const pieces: Range[] = []
  const first = countBefore(ranges, range => endOf(range) <= bounds[0])
  for (let at = first; at < ranges.length; at++) {
    const start = Math.max(ranges[at]![0], bounds[0])
    if (start >= endOf(bounds)) break
    pieces.push([start, Math.min(endOf(ranges[at]!), endOf(bounds)) - start])
  }
  return pieces
}

/** Returns the pieces that two sets have in common. */
export function intersect(ranges: readonly Range[], others: readonly Range[]): Range[] {
  return others.flatMap(bounds => clip(ranges, bounds))
}

/** Returns the pieces of `ranges` that lie outside `removed`. */
export function subtract(ranges: readonly Range[], removed: readonly Range[]): Range[] {
  return ranges.flatMap(range => {
    const left: Range[] = []
    let start = range[0]
    for (const hole of clip(removed, range)) {
      if (start < hole[0]) left.push([start, hole[0] - start])
      start = endOf(hole)
    }
    if (start < endOf(range)) left.push([start, endOf(range) - start])
    return left
  })
}

/** Returns the number of items for which `isBefore` holds, by a binary search. They must precede all others. */
export function countBefore<T>(items: readonly T[], isBefore: (item: T) => boolean): number {
  let low = 0
  let high = items.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (isBefore(items[middle]!)) low = middle + 1
    else high = middle
  }
  return low
}

function join(sorted: readonly Range[]): Range[] {
  const joined: Range[] = []
  for (const range of sorted) {
    const last = joined.at(-1)
    if (last && range[0] <= endOf(last)) last[1] = Math.max(last[1], endOf(range) - last[0])
    else joined.push([...range])
  }
  return joined
}

/** Returns the byte after the last of a range. */
export function endOf([offset, length]: Range): number {
  return offset + length
}

/** Returns the number of bytes in a set. */
export function lengthOf(ranges: readonly Range[]): number {
  return ranges.reduce((sum, [, length]) => sum + length, 0)
}

/** Returns a range in the form that the addon takes. */
export function boundsOf(range: Range): ByteRange {
  return { start: range[0], end: endOf(range) }
}

/** Reverses `boundsOf`. */
export function rangeOf({ start, end }: ByteRange): Range {
  return [start, end - start]
}
