// The job that restores a backup into a volume which no client may use meanwhile: a test restore, a restore
// into a snapshot, and any restore below cluster level 6. It records its position in the cluster state, from
// which any peer can resume. An existing volume is saved in a snapshot first, and cleared where it differs
// from the backup (docs/internals/backups.md).

import { toShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import { timeStamp } from '../../../../common/names.ts'
import { whileTicking } from '../../../../common/ticking.ts'
import type { ClusterState, RestoreJobRecord } from '../../../../data/state.ts'
import { unwrap } from '../../../../native.ts'
import { interruptsCopy, startCopy } from '../../../../state/documents/accepted-loss.ts'
import { canonicalName } from '../../../../state/exports/held-names.ts'
import { transferOf } from '../../../../state/exports/transfer-exports.ts'
import { fillOf } from '../../../../state/fills.ts'
import { exportsOfVolume } from '../../../../state/lookups.ts'
import { restoreJobId, verifyDueMs, verifyJobId, volumeById } from '../../../../state/sites.ts'
import type { Limit } from '../../../tasks/bandwidth.ts'
import type { Attempt, Job } from '../../../tasks/job.ts'
import type { Placement } from '../../../tasks/queues.ts'
import { Compression } from '../../../volume/compression.ts'
import { inBackground, jobExport, type SiteContext } from '../../jobs/job.ts'
import { linksOf } from '../format/archive.ts'
import { fullName } from '../format/layout.ts'
import { boundsOf, clip, type Range } from '../format/ranges.ts'
import { DamageLog } from '../history/damage.ts'
import { inheritLineage } from '../history/lineages.ts'
import type { Targets } from '../targets/targets.ts'
import { type Comparison, differingRanges } from './differences.ts'
import { Filler, fillPlacement } from './filler.ts'
import { Replay } from './replay.ts'
import {
  applyStep,
  damagedError,
  describeDamage,
  failRestore,
  lossError,
  presentOf,
  restoreStep,
  supersededError,
  takeSnapshot,
} from './restore-steps.ts'
import { groupSizeOf, jointRestores, noteRestored, taskOfRestore } from './restore-task.ts'
import { digestOf } from './test-restores.ts'

const checkpointMs = 3_000

/**
 * Returns whether a restore has written its whole chain. A member of a group marks that with a
 * position beyond its chain, and then waits for the others.
 */
function isApplied({ position, source }: RestoreJobRecord): boolean {
  return position[0] > source.sequence
}

/** Returns where a restore runs. */
export function restorePlacement(state: ClusterState, job: RestoreJobRecord): Placement {
  if (fillOf(state, job)) return fillPlacement(state, job)
  return { id: restoreJobId(job), kind: 'restore', destination: job.source.target }
}

/** Returns the limits of a restore. Only a test restore during a periodic verification has one. */
function limitsOf(state: ClusterState, { source }: RestoreJobRecord): Limit[] {
  const verification = state.sites.verifications.find(one => one.target === source.target)
  if (!source.digest || !verification?.schedule.restores) return []
  const isRunning = verifyDueMs(state, verification) <= state.time_ms
  return isRunning ? [{ key: verifyJobId(source.target), rate: verification.schedule.limit }] : []
}

/** Plans and runs the restores. */
export class Restorer {
  readonly #context: SiteContext
  readonly #targets: Targets
  readonly #filler: Filler

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
    this.#filler = new Filler(context, targets)
  }

  /** Returns the jobs of those `restores` that have work. */
  jobs(state: ClusterState, restores: readonly RestoreJobRecord[]): Job[] {
    const { serving = [], exclusive = [] } = Object.groupBy(restores, job =>
      fillOf(state, job) ? 'serving' : 'exclusive',
    )
    const filling = serving.flatMap(job => this.#filler.job(state, job) ?? [])
    return [...filling, ...this.#exclusiveJobs(state, exclusive)]
  }

  #exclusiveJobs(state: ClusterState, restores: readonly RestoreJobRecord[]): Job[] {
    const { sites } = state
    const endsGroup = (job: RestoreJobRecord) => {
      const members = jointRestores(state, job)
      const haveBegun = members.length === groupSizeOf(state, job)
      return members[0] === job && haveBegun && members.every(isApplied)
    }
    return restores
      .filter(job => !job.is_done && (!isApplied(job) || endsGroup(job)))
      .map(job => ({
        ...restorePlacement(state, job),
        task: taskOfRestore(state, job)?.id,
        urgency: { bytes: volumeById(state, job.volume).size_bytes },
        volume: job.volume,
        dueMs: 0,
        limits: limitsOf(state, job),
        version: JSON.stringify([
          limitsOf(state, job),
          sites.targets.find(one => one.name === job.source.target)?.sealed,
        ]),
        status: job.status,
        report: status => restoreStep(job.volume, { step: 'report', status }),
        run: attempt =>
          isApplied(job)
            ? this.#endGroup(jointRestores(state, job), attempt)
            : this.#run(job, attempt),
      }))
  }

  /** Releases all volumes of a group in one batch. Only the newest attempt may end a restore. */
  async #endGroup(members: readonly RestoreJobRecord[], { signal }: Attempt): Promise<void> {
    const { cluster, sessions } = this.#context
    const archive = await this.#targets.open(members[0]!.source.target)
    await sessions.run(signal, async transfer => {
      const opened = jobExport(this.#context, transfer)
      for (const member of members) {
        await applyStep(cluster, member, { step: 'open', export: opened })
        await inheritLineage(cluster, archive, member.source, member.volume)
      }
      await cluster.change(state => {
        const advance = (job: RestoreJobRecord, is_done: boolean) => {
          const { volume, position, missing } = job
          return restoreStep(volume, { step: 'advance', transfer, position, missing, is_done })
        }
        // An accepted loss may have taken some of the writes of a member while it has waited.
        const lost = members.filter(one => interruptsCopy(state, [one.volume]))
        if (lost.length > 0) return lost.map(one => advance({ ...one, position: [0, 0] }, false))
        return [...members.map(one => advance(one, true)), ...noteRestored(state, members)]
      })
    })
  }

  /** Runs one attempt of a restore. One that cannot succeed gives its space back at once. */
  async #run(job: RestoreJobRecord, attempt: Attempt): Promise<void> {
    try {
      await this.#restore(job, attempt)
    } catch (thrown) {
      const error = toShoalError(thrown)
      const { code, message, why } = error
      if (job.source.digest && (code === 'would_lose_data' || code === 'no_space'))
        return this.#endTest(job, why ? `${message}: ${why}` : message)
      if (code !== 'would_lose_data') throw thrown
      await failRestore(this.#context.cluster, this.#targets, job, error)
    }
  }

  async #endTest(job: RestoreJobRecord, failure: string | null): Promise<void> {
    const { source } = job
    const { cluster } = this.#context
    const what = `the test restore of ${fullName(source.target, source)}`
    await cluster.recordEvent({
      severity: failure ? 'warn' : 'info',
      code: failure ? 'test_restore_failed' : 'test_restore_passed',
      subject: `backup target ${source.target}`,
      message: failure ? `${what} has failed: ${failure.slice(0, 250)}` : `${what} has passed`,
    })
    await applyStep(cluster, job, { step: 'cancel' })
  }

  async #restore(planned: RestoreJobRecord, attempt: Attempt): Promise<void> {
    const { volume, source, in_place } = planned
    const { cluster, sessions, socketPath } = this.#context
    const archive = await this.#targets.open(source.target)
    const { size_bytes } = volumeById(await cluster.state(), volume)
    const chain = await archive.chainInto(source, size_bytes)
    await new DamageLog(cluster, archive).addGaps(source, chain)
    if (in_place)
      await takeSnapshot(cluster, planned, in_place.saved, { step: 'save' }, attempt.signal)
    await sessions.run(attempt.signal, async transfer => {
      await applyStep(cluster, planned, {
        step: 'open',
        export: jobExport(this.#context, transfer),
      })
      // No earlier attempt can advance any more, so this position is the final one.
      const state = await cluster.state()
      const job = structuredClone(presentOf(state, planned))
      if (!job) throw supersededError()
      const name = canonicalName(volumeById(state, volume))
      const progress = (is_done: boolean) => {
        const { position, missing } = job
        return restoreStep(volume, { step: 'advance', transfer, position, missing, is_done })
      }
      // The cluster rejects this step unless it names the newest transfer.
      const advance = (is_done: boolean) => cluster.change(() => progress(is_done))
      if (interruptsCopy(state, [volume])) {
        Object.assign(job, { position: [0, 0], missing: [] })
        await cluster.change(now => [startCopy(now, [volume]), progress(false)])
      }
      const target = { socket: socketPath, name }
      await whileTicking(
        checkpointMs,
        () => advance(false),
        () => this.#writeData({ state, archive, chain, job, target }, transfer, attempt),
      )
      await this.#refuseInterrupted(volume)
      let waitsForGroup = groupSizeOf(state, job) > 1
      if (mutant('TaskReleasesMember')) waitsForGroup &&= Boolean(in_place)
      if (waitsForGroup) {
        job.position = [source.sequence + 1, 0]
        return void (await advance(false))
      }
      if (in_place?.result) {
        // The next attempt must know the missing ranges of a snapshot that exists.
        await advance(false)
        await takeSnapshot(
          cluster,
          planned,
          in_place.result,
          { step: 'seal', transfer },
          attempt.signal,
        )
      }
      if (!source.digest && !in_place?.result)
        await inheritLineage(cluster, archive, source, volume)
      if (!source.digest)
        return void (await cluster.change(now => [progress(true), ...noteRestored(now, [job])]))
      await advance(false)
      await this.#compare({ state, archive, chain, job, target }, attempt)
    })
  }

  /** Ends a test restore by comparing its volume with the digest of the backup's snapshot. */
  async #compare({ archive, job, target }: Comparison, { signal }: Attempt): Promise<void> {
    const { cluster } = this.#context
    const { source } = job
    if ((await digestOf(target, signal)) !== source.digest) {
      await this.#refuseInterrupted(job.volume)
      await new DamageLog(cluster, archive).add(source, 'differs')
      throw damagedError(fullName(source.target, source), 'its content differs from its snapshot')
    }
    await archive.notes.stamp(source, 'restored', timeStamp(await cluster.nowMs()))
    await this.#endTest(job, null)
  }

  /** Fails the attempt if an accepted loss may have taken some of its writes. The next one starts again. */
  async #refuseInterrupted(volume: number): Promise<void> {
    const { cluster } = this.#context
    await cluster.catchUp()
    if (interruptsCopy(await cluster.state(), [volume])) throw lossError()
  }

  /** Updates the position and the missing ranges in the job of `restore`. */
  async #writeData(restore: Comparison, transfer: string, attempt: Attempt): Promise<void> {
    const { cluster } = this.#context
    const { state, archive, chain, job, target } = restore
    const { source } = job
    const volume = volumeById(state, job.volume)
    const refuseUnlessSkipping = (why: string) => {
      const first = taskOfRestore(state, job)
        ? ''
        : `run "shoal backup cancel ${volume.name}"; then `
      if (!source.skips_damage) throw damagedError(fullName(source.target, source), why, first)
    }
    // A write finds its export by name. Once the restore has ended elsewhere, a client's may have that name.
    const refuseIfSuperseded = async () => {
      if (mutant('TaskWritesToSuccessor')) return
      const exports = exportsOfVolume(await cluster.state(), job.volume)
      if (!exports.some(one => transferOf(one) === transfer)) throw supersededError()
    }
    if (!chain.isComplete) refuseUnlessSkipping(describeDamage(chain))
    const everything: Range = [0, volume.size_bytes]
    const differing = job.in_place ? await differingRanges(restore, attempt) : null
    const wanted = clip(differing ?? [everything], everything)
    // A full backup has no records for its holes.
    let needsClearing = Boolean(job.in_place) && job.position.every(at => at === 0)
    if (mutant('RestoreKeepsOldData')) needsClearing = false
    await refuseIfSuperseded()
    if (needsClearing)
      await inBackground(attempt.signal, null, async one =>
        unwrap(await one.clear(target, wanted.map(boundsOf))),
      )
    const damage = new DamageLog(cluster, archive)
    const compression = new Compression(cluster)
    const compress = () => compression.catchUp(volume.id, attempt.signal)
    // A new volume that was created as a clone has the image already.
    const links = volume.parent && !job.in_place ? chain.links : linksOf(chain)
    await new Replay({
      ...restore,
      links,
      damage,
      attempt,
      compress,
      refuseUnlessSkipping,
      refuseIfSuperseded,
    }).run(wanted)
    await compression.finish(volume.id, attempt.signal)
  }
}
