// Reads any range of one backup from the parts of its chain (docs/internals/backups.md). It downloads and
// verifies a part when a read first needs it, and keeps the most recently used ones in memory.
import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { BackupPart } from '../../../native.ts'
import { type Archive, type Chain, linksOf } from '../backups/format/archive.ts'
import type { BackupId } from '../backups/format/layout.ts'
import { inParallel } from '../backups/format/objects.ts'
import type { Content } from '../backups/format/parts.ts'
import {
  clip,
  countBefore,
  endOf,
  intersect,
  mergeRanges,
  type Range,
  subtract,
} from '../backups/format/ranges.ts'
import { type Step, stepsOf } from '../backups/format/steps.ts'
import type { DamageLog } from '../backups/history/damage.ts'

const MiB = 2 ** 20
/**
 * The most memory in which an exported backup caches its downloaded parts. A small part counts as
 * `cachedPartBytesMin`, which bounds their number.
 */
const cacheBytesMax = 256 * MiB
const cachedPartBytesMin = 2 * MiB
/**
 * About how many ranges are kept for the changes of a whole chain. Longer lists are joined into
 * fewer ranges.
 */
const listedRangesMax = 1_000_000
/**
 * How long a damaged part of a backup is not downloaded again, because a client repeats a failed
 * read at once.
 */
const damagePauseMs = 30_000

/** Receives the `within` ranges of a read that `part` has. It must not keep `part`. */
export type Fill = (part: BackupPart, within: Range[]) => void

/**
 * One part of a backup, with the ranges of the volume for which it may have data. They are exact
 * once the part has been downloaded.
 */
interface Source extends Step {
  ranges: Range[]
  loading?: Promise<void> | undefined
  /** The monotonic time until which the part counts as damaged. */
  damagedUntilMs?: number
}

/** The backup that a `BackupImage` reads, and its dependencies. */
export interface ImageInit {
  archive: Archive
  id: BackupId
  chain: Chain
  damage: DamageLog
  clock: Clock
  /** Called after each part that has passed its checks. */
  onDownload: () => void
}

/** Reads a backup like a disk image, by downloading and caching the parts that each read needs. */
export class BackupImage {
  readonly #init: ImageInit
  /** The sources of each backup in the chain, the newest backup first. */
  readonly #layers: Source[][]
  /** The parts in memory, the least recently used first. */
  readonly #cache = new Map<Source, Content>()
  readonly #closed = new AbortController()

  private constructor(init: ImageInit, layers: Source[][]) {
    this.#init = init
    this.#layers = layers
  }

  /** Loads the lists of changes of a chain that has all of its manifests. It downloads no part. */
  static async open(init: ImageInit): Promise<BackupImage> {
    const { archive } = init
    const links = linksOf(init.chain)
    const rangesMax = Math.ceil(listedRangesMax / links.length)
    const layers = await inParallel(links.toReversed(), async link => {
      const listed = mergeRanges((await archive.changes(link)).ranges, rangesMax)
      const sources = stepsOf(link).map(step => ({ ...step, ranges: clip(listed, step.range) }))
      return sources.filter(one => one.ranges.length > 0)
    })
    return new BackupImage(init, layers)
  }

  /**
   * Passes the newest data of each byte in `range` to `fill`. The other bytes are zeros.
   * @throws ShoalError `io` if a part that may have some of them is missing or damaged; the errors of the target.
   */
  async read(range: Range, fill: Fill): Promise<void> {
    let wanted = [range]
    for (const source of this.#layers.flatMap(layer => overlapping(layer, range))) {
      if (intersect(source.ranges, wanted).length === 0) continue
      // Other reads may displace the part before this one continues.
      while (!this.#cache.has(source)) await this.#load(source)
      const content = this.#cache.get(source)!
      this.#cache.delete(source)
      this.#cache.set(source, content)
      const found = intersect(source.ranges, wanted)
      fill(content.part, found)
      wanted = subtract(wanted, found)
    }
  }

  /** Frees the parts. Reads fail from now on. */
  close(): void {
    this.#closed.abort()
    for (const { part } of this.#cache.values()) part.close()
    this.#cache.clear()
  }

  /**
   * Downloads one part of the backup into the cache. Reads that need the same part share its
   * download.
   */
  #load(source: Source): Promise<void> {
    source.loading ??= this.#download(source).finally(() => {
      source.loading = undefined
    })
    return source.loading
  }

  async #download(source: Source): Promise<void> {
    const { archive, damage, clock, onDownload } = this.#init
    const { signal } = this.#closed
    const { link, part } = source
    signal.throwIfAborted()
    if (!part || clock.monotonicMs() < (source.damagedUntilMs ?? 0)) throw lostError(source)
    const content = await archive.parts.load(link.identity!, part, signal)
    if (!content) {
      source.damagedUntilMs = clock.monotonicMs() + damagePauseMs
      await damage.add(link.at)
      throw lostError(source)
    }
    if (signal.aborted) return content.part.close()
    source.ranges = clip(content.ranges, source.range)
    this.#makeRoom(content)
    this.#cache.set(source, content)
    onDownload()
  }

  #makeRoom(added: Content): void {
    const bytesOf = ({ dataBytes }: Content) => Math.max(dataBytes, cachedPartBytesMin)
    let used = [added, ...this.#cache.values()].reduce((sum, one) => sum + bytesOf(one), 0)
    for (const [source, content] of this.#cache) {
      if (used <= cacheBytesMax) return
      this.#cache.delete(source)
      content.part.close()
      used -= bytesOf(content)
    }
  }
}

/** Returns those of the ordered sources of one backup that cover a byte of a range. */
function overlapping(layer: readonly Source[], range: Range): Source[] {
  const first = countBefore(layer, source => endOf(source.range) <= range[0])
  const end = countBefore(layer, source => source.range[0] < endOf(range))
  return layer.slice(first, end)
}

function lostError({ link, part, range }: Source): ShoalError {
  const what = part
    ? `the object ${part.key} fails its checks`
    : `an object at byte ${range[0]} is missing`
  return new ShoalError('io', `backup ${link.manifest!.snapshot} is damaged: ${what}`)
}
