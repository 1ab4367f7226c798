// The job that restores a backup into a new volume. It applies the parts of the chain in order, and
// records its position in the cluster state, from which any peer can resume.
import { ShoalError } from '../../common/errors.ts'
import { formatSize } from '../../common/units.ts'
import type { Command, RestoreStep } from '../../data/command.ts'
import { restoreJobId, volumeById } from '../../data/sites.ts'
import type { ClusterState, RestoreJobRecord } from '../../data/state.ts'
import { type Attempt, type Job, jobExport, type SiteContext, whileTicking } from '../job.ts'
import { type Archive, type Chain, unpackPart } from './archive.ts'
import { mergeRanges, type Range } from './layout.ts'
import type { Targets } from './targets.ts'

const checkpointMs = 3_000

/** Returns the command that applies a step to the restore of a volume. */
export function restoreStep(volume: number, change: RestoreStep): Command {
  return { type: 'change_restore', volume, change }
}

/** Returns the error for a backup that cannot be restored completely. */
export function damagedError(name: string, why: string, first = ''): ShoalError {
  return new ShoalError('would_lose_data', `backup ${name} is damaged`, {
    why,
    next: `${first}restore another backup, or what is left of this one: shoal backup restore ${name} NEW --skip-damaged`,
  })
}

/** Says what an incomplete chain lacks. */
export function describeDamage({ links }: Chain): string {
  const { sequence, manifest, gaps } = links.find(link => !link.manifest || link.gaps.length > 0)!
  if (!manifest) return `the manifest at position ${sequence} of its chain is missing or unreadable`
  return `${manifest.snapshot} lacks the objects for ${formatSize(gaps[0]![1])} at byte ${gaps[0]![0]}`
}

/** Plans and runs the restores. */
export class Restorer {
  readonly #context: SiteContext
  readonly #targets: Targets

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
  }

  jobs({ sites }: ClusterState): Job[] {
    return sites.restores
      .filter(job => !job.is_done)
      .map(job => ({
        id: restoreJobId(job),
        kind: 'restore',
        dueMs: 0,
        version: sites.targets.find(one => one.name === job.source.target)?.sealed ?? '',
        status: job.status,
        report: status => restoreStep(job.volume, { step: 'report', status }),
        run: attempt => this.#restore(job, attempt),
      }))
  }

  async #restore({ volume, source }: RestoreJobRecord, attempt: Attempt): Promise<void> {
    const { cluster, sessions, socketPath } = this.#context
    const archive = await this.#targets.open(source.target)
    const chain = await archive.chain(source, await archive.backups(source.volume))
    await sessions.run(attempt.signal, async transfer => {
      await cluster.propose(
        restoreStep(volume, { step: 'open', export: jobExport(this.#context, transfer) }),
      )
      // No earlier attempt can advance any more, so this position is the final one.
      const state = await cluster.state()
      const job = structuredClone(state.sites.restores.find(one => one.volume === volume)!)
      const { name } = volumeById(state, volume)
      const advance = (is_done: boolean) =>
        cluster.propose(
          restoreStep(volume, {
            step: 'advance',
            transfer,
            position: job.position,
            missing: mergeRanges(job.missing),
            is_done,
          }),
        )
      await whileTicking(
        checkpointMs,
        () => advance(false),
        () => applyChain(archive, chain, job, { socket: socketPath, name }, attempt),
      )
      await advance(true)
    })
  }
}

/** Updates the position and the missing ranges in `job`. It loads each part during the previous one. */
async function applyChain(
  archive: Archive,
  chain: Chain,
  job: RestoreJobRecord,
  target: { socket: string; name: string },
  attempt: Attempt,
): Promise<void> {
  const { source } = job
  const skip = (ranges: Range[], why: string) => {
    const name = `${source.target}/${source.volume}@${source.snapshot}`
    if (!source.skips_damage)
      throw damagedError(name, why, `run "shoal backup cancel ${target.name}"; then `)
    job.missing.push(...ranges)
  }
  if (!chain.isComplete)
    skip(
      chain.links.flatMap(link => link.gaps),
      describeDamage(chain),
    )
  const all = chain.links.flatMap(link => link.parts.map(part => ({ link, part })))
  const [sequence, offset] = job.position
  const rest = all.filter(
    ({ link, part }) =>
      link.sequence > sequence || (link.sequence === sequence && part.end > offset),
  )
  const bytesOf = (items: typeof all) => items.reduce((sum, { part }) => sum + part.bytes, 0)
  const total = bytesOf(all)
  let done = total - bytesOf(rest)
  attempt.progress = () => [done, total]
  let loaded = rest[0] ? await archive.load(rest[0].part) : null
  for (const [index, { link, part }] of rest.entries()) {
    const following = rest[index + 1]
    const unpacking = unpackPart(loaded, link, part, target, attempt.signal)
    // A failed download must not end the attempt while a write of it is still in flight.
    const loading = following ? archive.load(following.part) : null
    await Promise.allSettled([unpacking, loading])
    if (!(await unpacking))
      skip([[part.start, part.end - part.start]], `the object ${part.key} fails its checks`)
    job.position = [link.sequence, part.end]
    done += part.bytes
    loaded = await loading
  }
}
