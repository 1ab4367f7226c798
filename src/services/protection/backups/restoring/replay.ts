// Writes the data of a backup into a volume, for `Restorer` and `Filler` (docs/internals/backups.md). It applies the
// parts that are needed, oldest first, while the next ones are fetched and verified.
import { invariant } from '../../../../common/invariant.ts'
import type { RestoreJobRecord } from '../../../../data/state.ts'
import { type TransferExport, unwrap } from '../../../../native.ts'
import type { Attempt } from '../../../tasks/job.ts'
import { inBackground, whileOpen } from '../../jobs/job.ts'
import type { Archive, Link } from '../format/archive.ts'
import type { Changes } from '../format/layout.ts'
import type { Content } from '../format/parts.ts'
import { pipelined } from '../format/pipeline.ts'
import {
  boundsOf,
  clip,
  endOf,
  intersect,
  mergeRanges,
  type Range,
  subtract,
} from '../format/ranges.ts'
import { isAhead, type PlannedStep, planSteps } from '../format/steps.ts'
import type { DamageLog } from '../history/damage.ts'

/**
 * How many times a restore waits for the compression of what it has written, to limit its
 * uncompressed data.
 */
export const compressionRounds = 32
/**
 * The number of parts that a restore fetches at once. Each takes a thread, and up to 64 MiB of
 * memory.
 */
export const parallelParts = 4

/** What a replay reads and writes. */
export interface ReplayInit {
  archive: Archive
  /** The backups to apply, oldest first. */
  links: Link[]
  damage: DamageLog
  /** The replay updates its position and its missing ranges. */
  job: RestoreJobRecord
  target: TransferExport
  attempt: Attempt
  /** Waits until what has been written is compressed, if the volume is a compressed one. */
  compress: () => Promise<void>
  /** Throws unless the restore skips damage. `why` describes that damage. */
  refuseUnlessSkipping: (why: string) => void
  /** Throws unless `target` is still the export of this attempt. */
  refuseIfSuperseded: () => Promise<void>
}

/** One attempt to apply a chain. */
export class Replay {
  readonly #init: ReplayInit
  /** The list of changes that was loaded last. */
  #known: { link: Link; changes: Changes } | undefined

  constructor(init: ReplayInit) {
    this.#init = init
  }

  /** Gives the `wanted` ranges the content of the backup. They read as zeros before the first attempt. */
  async run(wanted: readonly Range[]): Promise<void> {
    const { job, attempt, compress } = this.#init
    const all = await this.plan(wanted)
    const rest = all.filter(step => isAhead(step, job.position))
    const total = storedBytes(all)
    let done = total - storedBytes(rest)
    attempt.progress = () => [done, total]
    let left = rest.length
    await this.#apply(rest, wanted, async step => {
      const { sequence } = step.link
      invariant(Math.max(sequence, 0) >= job.position[0], 'a restore applies its backups in order')
      if (sequence >= 0) job.position = [sequence, endOf(step.range)]
      done += step.part?.bytes ?? 0
      if (--left % Math.ceil(all.length / compressionRounds) === 0) await compress()
    })
    // The next restore under the same limit may run on another peer, which does not know of the last part.
    await attempt.pace(0)
  }

  /** Returns the steps that give the `wanted` ranges the content of the backup, oldest first. */
  plan(wanted: readonly Range[]): Promise<PlannedStep[]> {
    return planSteps(this.#init.links, wanted, link => this.#changesOf(link))
  }

  /** Writes what a step has `within` some ranges, durably, and closes its part. Null stands for damage. */
  applyStep(step: PlannedStep, content: Content | null, within: Range[]): Promise<void> {
    return content ? this.#write(step, content, within) : this.#skip(step, within)
  }

  /** Writes what the steps have within `wanted`, and calls `afterStep` once each is durable. */
  async #apply(
    steps: PlannedStep[],
    wanted: readonly Range[],
    afterStep: (step: PlannedStep) => Promise<void>,
  ): Promise<void> {
    const { archive, attempt } = this.#init
    const fetch = async ({ link, part }: PlannedStep) => {
      if (!part) return null
      await attempt.pace(part.bytes)
      return archive.parts.load(link.identity!, part, attempt.signal)
    }
    const fetched = pipelined(steps, parallelParts, fetch, unused => unused?.part.close())
    for await (const [step, content] of fetched) {
      await this.applyStep(step, content, clip(wanted, step.range))
      await afterStep(step)
    }
  }

  async #write(step: PlannedStep, { part, ranges }: Content, within: Range[]): Promise<void> {
    const { job, target, attempt, refuseIfSuperseded } = this.#init
    const write = () => refuseIfSuperseded().then(() => part.write(target, within.map(boundsOf)))
    unwrap(await whileOpen(part, attempt.signal, write))
    // A part that overwrites a lost range makes it good.
    job.missing = mergeRanges(subtract(job.missing, intersect(ranges, within)))
    if (step.hidesOlder)
      await this.#writeOlder(step, subtract(await this.#listed(step, within), ranges))
  }

  /**
   * Skips a damaged step of a restore, if the operator has allowed that. The ranges that it would
   * have changed keep their older data. In an image they become zeros instead, because the owner of the
   * clone was never given what the image held before.
   */
  async #skip(step: PlannedStep, within: Range[]): Promise<void> {
    const { job, damage, refuseUnlessSkipping, target, attempt } = this.#init
    if (step.part) await damage.add(step.link.at)
    refuseUnlessSkipping(
      step.part ? `the object ${step.part.key} fails its checks` : 'one of its objects is missing',
    )
    const lost = await this.#listed(step, within)
    await this.#init.refuseIfSuperseded()
    if (step.link.sequence < 0)
      await inBackground(attempt.signal, null, async one =>
        unwrap(await one.clear(target, lost.map(boundsOf))),
      )
    else if (step.hidesOlder) await this.#writeOlder(step, lost)
    job.missing = mergeRanges([...job.missing, ...lost])
  }

  /** Takes the ranges that a step lists, but has not delivered, from the backups before it. */
  async #writeOlder(step: PlannedStep, ranges: Range[]): Promise<void> {
    const older = this.#init.links.filter(one => one.sequence < step.link.sequence)
    const steps = await planSteps(older, ranges, link => this.#changesOf(link))
    await this.#apply(steps, ranges, async () => undefined)
  }

  async #listed({ link }: PlannedStep, within: Range[]): Promise<Range[]> {
    return intersect((await this.#changesOf(link)).ranges, within)
  }

  async #changesOf(link: Link): Promise<Changes> {
    const { archive } = this.#init
    if (this.#known?.link !== link) this.#known = { link, changes: await archive.changes(link) }
    return this.#known.changes
  }
}

function storedBytes(steps: readonly PlannedStep[]): number {
  return steps.reduce((sum, { part }) => sum + (part?.bytes ?? 0), 0)
}
