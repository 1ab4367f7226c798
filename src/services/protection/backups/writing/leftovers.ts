// Deletes the objects that a cancelled backup has uploaded (docs/internals/backups.md). The cancellation only
// writes a note into the cluster state, so it also succeeds while the target is down.

import { toShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import type { DocumentWrite } from '../../../../data/command.ts'
import type { ClusterState } from '../../../../data/state.ts'
import type { BackupMember } from '../../../../state/backup-queue.ts'
import { backupLeftovers } from '../../../../state/documents/backup-records.ts'
import { volumeWithId } from '../../../../state/lookups.ts'
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import type { Job } from '../../../tasks/job.ts'
import type { SiteContext } from '../../jobs/job.ts'
import type { Archive } from '../format/archive.ts'
import { clusterTag, noteKey, partPrefix } from '../format/layout.ts'
import { inParallel, tryAll } from '../format/objects.ts'
import type { Targets } from '../targets/targets.ts'

/** The time that the parts which are on their way get to arrive. */
const settleMs = 60_000
/** The delay after a failure. A target may be down, or may refuse deletions. */
const retryMs = 3_600_000
/** The age at which a failing deletion is given up. Retention then deletes the objects with their chain. */
const ageMsMax = 30 * 86_400_000

/** Returns the writes that order the deletion of what a backup has uploaded of its present snapshot. */
export function noteLeftovers(
  state: ClusterState,
  target: string,
  member: BackupMember,
): DocumentWrite[] {
  let mayDelete = member.phase === 'started'
  if (mutant('TaskDeletesUploaded')) mayDelete = member.phase !== undefined
  if (!mayDelete) return []
  // The volume may have been renamed or deleted during the upload.
  const present = volumeWithId(state, member.volume)?.name.split('~')[0]
  const names = [...new Set([member.name ?? [], present ?? []].flat())]
  return [backupLeftovers.write(state, `${target}/${member.identity}`, { names })]
}

/** Plans and runs the deletions. */
export class LeftoverRemover {
  readonly #context: SiteContext
  readonly #targets: Targets

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
  }

  jobs(state: ClusterState): Job[] {
    return [...backupLeftovers.all(state)].map(([key, { names, times: noted }]) => {
      // A correction of the cluster time may have put the times far into the future.
      const times = noted && noted.since_ms <= state.time_ms ? noted : undefined
      return {
        id: `leftovers-${key}`,
        kind: 'cleanup',
        destination: key.split('/')[0]!,
        dueMs: times?.due_ms ?? 0,
        version: '',
        status: { progress: null, error: null },
        // Only a commit can fail here, and the runner repeats the job.
        report: () => [],
        run: () => this.#run(key, names, times?.since_ms),
      }
    })
  }

  /** The first run only sets the times, because the time in the state of an idle cluster is minutes old. */
  async #run(key: string, names: string[], sinceMs: number | undefined): Promise<void> {
    const { cluster } = this.#context
    const afterFailure = async (thrown: unknown) => {
      if (toShoalError(thrown).code === 'internal') throw thrown
      return (await cluster.nowMs()) - sinceMs! < ageMsMax ? retryMs : null
    }
    const delayMs =
      sinceMs === undefined ? settleMs : await this.#delete(key, names).catch(afterFailure)
    const nowMs = await cluster.nowMs()
    await cluster.change(
      backupLeftovers.edit(key, (old, state) => {
        if (!old || delayMs === null) return undefined
        return { ...old, times: { since_ms: sinceMs ?? state.time_ms, due_ms: nowMs + delayMs } }
      }),
    )
  }

  /** Returns for how many ms the objects are still locked, or null once they are deleted. */
  async #delete(key: string, names: string[]): Promise<number | null> {
    const { cluster, clock } = this.#context
    const [target, identity] = key.split('/') as [string, string]
    const archive = await this.#targets.open(target)
    const { bucket } = archive
    const tag = clusterTag((await cluster.state()).cluster_id)
    const found = (await inParallel(names, name => objectsOf(archive, name, tag, identity))).flat()
    const parts = found.filter(one => one.key.startsWith('data/'))
    const lockEnds = bucket.locks ? await inParallel(parts, one => bucket.locks!.endOf(one)) : []
    const lockedUntilMs = lockEnds.reduce((max: number, endMs) => Math.max(max, endMs ?? 0), 0)
    if (lockedUntilMs > 0) return Math.max(lockedUntilMs - clock.nowMs(), 0) + settleMs
    await tryAll([...new Set(found.map(one => one.key))], one => bucket.delete(one))
    return null
  }
}

/**
 * Lists the parts, receipts and lists of changes of the snapshot `identity` in the chains with this cluster's
 * `tag`, except where a manifest may need them. The previous release has not recorded when it wrote one.
 */
async function objectsOf(
  archive: Archive,
  volume: string,
  tag: string,
  identity: string,
): Promise<ObjectEntry[]> {
  const pattern = new RegExp(`${tag}[^/]*/\\d{6}\\.(part\\.)?${identity}[./]`)
  const all = await inParallel(['data', 'notes'], top => archive.bucket.list(`${top}/${volume}/`))
  const own = all.flat().filter(one => pattern.test(one.key))
  if (own.length === 0) return []
  const needed = (await archive.backups(volume))
    .filter(one => (one.manifest?.identity ?? identity) === identity)
    .flatMap(at => [partPrefix(at), noteKey(at, '')])
  return own.filter(({ key }) => !needed.some(prefix => key.startsWith(prefix)))
}
