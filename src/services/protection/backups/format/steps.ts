// Finds the parts of a chain that hold some ranges of its last backup (docs/internals/backups.md). It does
// no I/O of its own. A restore and an exported backup fetch only those parts.
import type { Link } from './archive.ts'
import type { Changes, Part } from './layout.ts'
import { clip, endOf, intersect, mergeRanges, type Range, subtract } from './ranges.ts'

/**
 * The most ranges that the plan of a restore tracks, which bounds its memory. Beyond that, a
 * restore also fetches parts that later ones overwrite.
 */
const wantedRangesMax = 500_000

/** A range of the volume in one backup, with the part that covers it, or null if that is missing. */
export interface Step {
  link: Link
  part: Part | null
  range: Range
}

/** A step of a restore. */
export interface PlannedStep extends Step {
  /** Whether older parts were left out because its backup lists their ranges as its own. */
  hidesOlder: boolean
  /** Ranges that include all wanted ones for which the step is needed. */
  writes: Range[]
}

/** Returns the steps of one backup, in ascending order and without overlap. */
export function stepsOf(link: Link): Step[] {
  let covered = 0
  const present = link.parts.map((part): Step => {
    const start = Math.max(part.start, covered)
    covered = part.end
    return { link, part, range: [start, part.end - start] }
  })
  const missing = link.gaps.map((range): Step => ({ link, part: null, range }))
  return [...present, ...missing].sort((one, other) => one.range[0] - other.range[0])
}

/**
 * Returns the steps that give the `wanted` ranges the content of the last of `links`, oldest first. It leaves
 * out each part that writes none of those ranges, or only ranges that a later backup writes again.
 */
export async function planSteps(
  links: readonly Link[],
  wanted: readonly Range[],
  changesOf: (link: Link) => Promise<Changes>,
): Promise<PlannedStep[]> {
  const newestFirst: PlannedStep[][] = []
  let left = wanted
  for (const link of links.toReversed()) {
    if (left.length === 0) break
    const changes = await changesOf(link)
    const written = intersect(changes.ranges, left)
    const hidesOlder = changes.exact && link !== links[0] && left.length <= wantedRangesMax
    const needed = stepsOf(link).filter(step => clip(written, step.range).length > 0)
    const outline = mergeRanges(written, Math.ceil(wantedRangesMax / links.length))
    newestFirst.push(
      needed.map(step => ({ ...step, hidesOlder, writes: clip(outline, step.range) })),
    )
    if (hidesOlder) left = subtract(left, written)
  }
  return newestFirst.toReversed().flat()
}

/**
 * Returns whether a restore that has reached `position` has yet to take a step. It has no position
 * within the image of a clone, and repeats all of that.
 */
export function isAhead({ link, range }: Step, [sequence, offset]: [number, number]): boolean {
  if (link.sequence < 0) return sequence === 0 && offset === 0
  return link.sequence > sequence || (link.sequence === sequence && endOf(range) > offset)
}
