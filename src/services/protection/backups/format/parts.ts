// Finds the parts of a backup, and reads the version of each that passes its checks
// (docs/internals/backups.md).
import type { ShoalError } from '../../../../common/errors.ts'
import { type BackupObject, type BackupPart, native, unwrap } from '../../../../native.ts'
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import { whileOpen } from '../../jobs/job.ts'
import { cover, type Part, type PartDigests, partKey, partName, partsIn } from './layout.ts'
import type { Objects } from './objects.ts'
import { mergeRanges, type Range, rangeOf } from './ranges.ts'

/** The stored parts of one backup. */
export interface Coverage {
  parts: Part[]
  /** The ranges whose objects are missing or have the wrong size. */
  gaps: Range[]
}

/** A part that has passed its checks. Its user closes `part`. */
export interface Content {
  part: BackupPart
  digest: string
  /** The ranges of the volume that it writes. */
  ranges: Range[]
  /** The memory that its data takes. */
  dataBytes: number
}

/** A version that the server does not deliver. */
interface Refusal {
  version: ObjectEntry
  error: ShoalError
}

/** The parts of one target. `identity` is always that of the backup's snapshot. */
export class Parts {
  readonly #objects: Objects

  constructor(objects: Objects) {
    this.#objects = objects
  }

  /** Selects the parts below `prefix` that `digests` lists. No other key can take their place. */
  listed(
    entries: readonly ObjectEntry[],
    prefix: string,
    digests: PartDigests,
    size: number,
  ): Coverage {
    const parts = partsIn(entries).flatMap(part => {
      const digest = digests[partName(part)]
      const isListed = digest && part.key === this.#objects.suffixed(partKey(prefix, part))
      return isListed ? [{ ...part, digest }] : []
    })
    return cover(parts, size)
  }

  /**
   * Selects the parts of a backup whose manifest does not list them. Where names overlap, their objects
   * are read, the smallest first, and those that fail their checks are left out.
   */
  async unlisted(
    entries: readonly ObjectEntry[],
    identity: string,
    size: number,
  ): Promise<Coverage> {
    let parts = partsIn(entries).filter(one => one.start < one.end && one.end <= size)
    const passed = new Set<Part>()
    for (;;) {
      const suspects = overlapping(parts).filter(one => !passed.has(one))
      const [part] = suspects.sort((one, other) => one.bytes - other.bytes)
      if (!part) return cover(parts, size)
      if (await this.checkExtra(identity, part)) passed.add(part)
      else parts = parts.filter(one => one !== part)
    }
  }

  /** Returns whether a part that a backup may not need has a valid version, and reports it otherwise. */
  async checkExtra(identity: string, part: Part, signal?: AbortSignal): Promise<boolean> {
    const { passed, failed } = await this.#checkAll(identity, part, signal)
    await this.#objects.reject(failed)
    return passed.length > 0
  }

  /**
   * Downloads a version that passes its checks. Returns null if the part is damaged.
   * @throws ShoalError `refused` if the server withholds a version, and no other passes.
   */
  async load(identity: string, part: Part, signal: AbortSignal): Promise<Content | null> {
    if (needsComparison(part)) {
      const chosen = await this.verify(identity, part, signal)
      return chosen && this.load(identity, chosen, signal)
    }
    const failed: ObjectEntry[] = []
    let refusal: Refusal | undefined
    for (const version of part.versions) {
      try {
        const content = await unpack(await this.#objects.load(version), identity, part, signal)
        if (content) {
          await this.#objects.reject(failed)
          return content
        }
      } catch (thrown) {
        refusal = { version, error: refusalIn(thrown) }
      }
      failed.push({ ...version, isRefused: refusal?.version === version })
    }
    if (refusal) await this.#failWith(refusal)
    return null
  }

  /**
   * Reads every version, and returns the part with only the right ones. It is null if none passes its
   * checks, or if several pass and differ. It throws like `load`.
   */
  async verify(identity: string, part: Part, signal: AbortSignal): Promise<Part | null> {
    const { passed, failed, refusal } = await this.#checkAll(identity, part, signal)
    if (passed.length === 0) {
      if (refusal) await this.#failWith(refusal)
      return null
    }
    const early = passed.filter(one => !one.version.isLate)
    const candidates = early.length > 0 ? early : passed
    const { digest } = candidates[0]!
    const isDisputed = candidates.some(one => one.digest !== digest)
    const others = passed.filter(one => isDisputed || one.digest !== digest)
    await this.#objects.reject([...failed, ...others.map(one => one.version)])
    return isDisputed ? null : { ...part, digest, versions: candidates.map(one => one.version) }
  }

  async #failWith({ version, error }: Refusal): Promise<never> {
    await this.#objects.reporter.withheld(version, error)
    throw error
  }

  async #checkAll(identity: string, part: Part, signal = new AbortController().signal) {
    const passed: { version: ObjectEntry; digest: string }[] = []
    const failed: ObjectEntry[] = []
    let refusal: Refusal | undefined
    for (const version of part.versions) {
      try {
        const object = await this.#objects.load(version)
        const content = await unpack(object, identity, part, signal)
        content?.part.close()
        if (content) passed.push({ version, digest: content.digest })
        else if (object) failed.push(version)
      } catch (thrown) {
        refusal = { version, error: refusalIn(thrown) }
        failed.push({ ...version, isRefused: true })
      }
    }
    return { passed, failed, refusal }
  }
}

/**
 * Returns whether the versions of a part must be compared with each other. Without a digest, only
 * that shows whether they agree.
 */
function needsComparison({ digest, versions }: Part): boolean {
  return digest === undefined && versions.length > 1
}

/** Returns those of the ordered parts that share a byte with another. */
function overlapping(parts: readonly Part[]): Part[] {
  let covered = 0
  return parts.filter((part, at) => {
    const overlaps = part.start < covered || part.end > (parts[at + 1]?.start ?? Infinity)
    covered = Math.max(covered, part.end)
    return overlaps
  })
}

/** Returns the content of a loaded part, or null if it fails its checks. */
async function unpack(
  object: BackupObject | null,
  identity: string,
  { start, end, digest }: Part,
  signal: AbortSignal,
): Promise<Content | null> {
  if (!object) return null
  const expected = { identity, start, end, ...(digest && { digest }) }
  const part = new (native().BackupPart)()
  const result = await whileOpen(object, signal, () => object.unpack(expected, part))
  if ('code' in result && result.code === 'bad_request') return null
  const found = unwrap(result)
  const ranges = mergeRanges(found.ranges.map(rangeOf), Infinity)
  return { part, digest: found.digest, ranges, dataBytes: found.data }
}
