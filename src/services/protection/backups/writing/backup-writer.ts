// The job that backs a volume up (docs/internals/formats/backup-target.md). It starts the next queued
// backup, chooses a chain, uploads the parts that the target lacks, writes the manifest, and
// applies the retention. The target itself records how far an interrupted attempt has come.

import { ShoalError, toShoalError } from '../../../../common/errors.ts'
import { invariant } from '../../../../common/invariant.ts'
import { mutant } from '../../../../common/mutants.ts'
import { isOnlyOpened } from '../../../../data/level.ts'
import {
  type BackupJobRecord,
  type BackupRun,
  type ClusterState,
  isActive,
  isEncrypted,
  type SnapshotRecord,
} from '../../../../data/state.ts'
import { backupJobs, type QueuedBackup, queueOfJob } from '../../../../state/backup-queue.ts'
import { Consistency } from '../../../../state/consistency.ts'
import { LossRecorder, precedesAcceptedLoss } from '../../../../state/documents/accepted-loss.ts'
import { projectLookup } from '../../../../state/documents/projects.ts'
import {
  backupSchedulesIn,
  type NamedSchedule,
  scheduleKey,
} from '../../../../state/schedules/records.ts'
import { shortBackupSchedule } from '../../../../state/schedules/short-forms.ts'
import { backupJobId, reservedVolumes, snapshotWith, volumeById } from '../../../../state/sites.ts'
import type { Limit } from '../../../tasks/bandwidth.ts'
import type { Attempt, Job } from '../../../tasks/job.ts'
import type { Placement } from '../../../tasks/queues.ts'
import { chainOf } from '../../../volume/transfers/stream-ends.ts'
import { awaitSealed, type SiteContext, type Span, withSnapshot } from '../../jobs/job.ts'
import { explainLostData, shouldReplaceSnapshot } from '../../jobs/lost-data.ts'
import type { Archive } from '../format/archive.ts'
import { type Entry, isConfirmed } from '../format/catalog.ts'
import {
  type BackupId,
  clusterTag,
  type ImageBackup,
  idOf,
  isDamageNote,
  isFrom,
  type Manifest,
  nextChain,
  type PartDigests,
  writerOf,
} from '../format/layout.ts'
import { settingsOf } from '../format/settings.ts'
import {
  checkImage,
  claimImage,
  findImage,
  originName,
  withoutWaitingClones,
} from '../history/clone-backups.ts'
import { DamageLog, damagedIn } from '../history/damage.ts'
import {
  expireBackups,
  type NewBackup,
  protectBackups,
  retentionOf,
  schedulesIn,
} from '../history/expiry.ts'
import { FindingLog } from '../history/findings.ts'
import { formerBackups } from '../history/history.ts'
import { originOfVolume } from '../history/lineages.ts'
import { knownCatalog } from '../history/pins.ts'
import { mayGrow, type RetentionRules } from '../history/retention.ts'
import { checkReuse } from '../history/reused-names.ts'
import type { Targets } from '../targets/targets.ts'
import { backupStep, cancelBackup, changeMember, completeBackup, reread } from './backup-task.ts'
import { noteLeftovers } from './leftovers.ts'
import { newBackupName } from './queue.ts'
import { type Stored, upload } from './upload.ts'

/**
 * The most parts that a manifest lists, which bounds it to about 100 MiB. That many parts hold up
 * to 30 TiB.
 */
const listedPartsMax = 1_000_000

/** Returns whether the volume of a job is in the recycle bin, or is `reserved` by a mirror or a restore. */
export function isSuspended(
  state: ClusterState,
  job: BackupJobRecord,
  reserved: Set<number>,
): boolean {
  return !isActive(volumeById(state, job.volume)) || reserved.has(job.volume)
}

/** Returns the limits of a job. That of a request replaces those of the schedules, and covers its group. */
function limitsOf({ current }: BackupJobRecord, schedules: readonly NamedSchedule[]): Limit[] {
  if (current?.request.limit) return [{ key: current.name, rate: current.request.limit }]
  return schedules.flatMap(one =>
    one.limit === null ? [] : { key: `schedule ${scheduleKey(one)}`, rate: one.limit },
  )
}

/**
 * Returns where a job with these `schedules` runs. One peer runs all of a target's jobs that have a
 * limit.
 */
export function placementOf(job: BackupJobRecord, schedules: readonly NamedSchedule[]): Placement {
  let sharesRunner = limitsOf(job, schedules).length > 0
  if (mutant('LimitPerPeer')) sharesRunner = false
  const runnerKey = sharesRunner ? `target-${job.target}` : undefined
  return { id: backupJobId(job), kind: 'backup', destination: job.target, runnerKey }
}

/** Plans and runs the backup jobs. */
export class BackupWriter {
  readonly #context: SiteContext
  readonly #targets: Targets

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
  }

  /** Returns a job for each volume whose next backup belongs to one of `tasks`. */
  jobs(state: ClusterState, tasks: readonly { id: string }[]): Job[] {
    const ids = new Set(tasks.map(one => one.id))
    if (isOnlyOpened(state)) return []
    const reserved = reservedVolumes(state)
    const schedulesOf = backupSchedulesIn(state)
    const due = backupJobs(state).filter(
      job => queueOfJob(state, job).length > 0 && !isSuspended(state, job, reserved),
    )
    return withoutWaitingClones(state, due)
      .map(job => this.#jobOf(state, job, schedulesOf(job)))
      .filter(job => ids.has(job.task!))
  }

  #jobOf(state: ClusterState, job: BackupJobRecord, schedules: NamedSchedule[]): Job {
    const { current, target } = job
    const volume = volumeById(state, job.volume)
    const queue = queueOfJob(state, job)
    const next = queue.find(one => one.member.identity === current?.identity) ?? queue[0]!
    // The operator waits for a manual backup, whatever the schedules of its volume are. The backups
    // of a volume are uploaded in order, so those before it are just as urgent.
    const manual = queue.findLast(one => !one.task.is_automatic)
    const { snapshot } = manual ?? next
    const timings = manual || !snapshot ? [] : schedules
    const limits = limitsOf(job, schedules)
    if (mutant('LimitPerVolume')) for (const limit of limits) limit.key += `/${volume.id}`
    const rate = limits.length > 0 ? Math.min(...limits.map(one => one.rate)) : null
    const sealed = state.sites.targets.find(one => one.name === target)?.sealed
    return {
      ...placementOf(job, schedules),
      task: next.task.id,
      volume: volume.id,
      limits,
      urgency: {
        sinceMs: snapshot?.created_ms ?? state.time_ms,
        timings,
        bytes: volume.size_bytes,
      },
      dueMs: 0,
      version: JSON.stringify([current?.identity, limits, sealed]),
      status: job.status,
      report: status => backupStep(job, { step: 'report', status }),
      run: attempt => {
        if (current) return this.#write(job, next, rate, attempt)
        if (next.snapshot) return this.#start(job, next, attempt.signal)
        return this.#replaceSnapshot(job, next, attempt.signal)
      },
    }
  }

  /** Makes the state machine hold the snapshot of a backup, and the base of its job. */
  async #start(job: BackupJobRecord, planned: QueuedBackup, signal: AbortSignal): Promise<void> {
    const { cluster } = this.#context
    const { state: sealing, group, identity, name } = planned.snapshot!
    if (sealing === 'pending') {
      // The schedule or the command that has begun the snapshot reports its failure.
      const sealed = awaitSealed(cluster, { type: 'snapshots', group }, signal)
      return sealed.catch(() => signal.throwIfAborted())
    }
    await cluster.change(state => {
      const backup = reread(state, planned)
      if (!backup?.snapshot) return []
      const { is_full, limit } = backup.task.data
      return [
        backupStep(job, { step: 'request', request: { is_full, limit } }),
        backupStep(job, { step: 'start', identity, name }),
        changeMember(state, backup, { phase: 'started', name: volumeById(state, job.volume).name }),
      ]
    })
  }

  /** Takes a new snapshot for a backup that has lost its own. A scheduled one yields to any that waits. */
  async #replaceSnapshot(job: BackupJobRecord, planned: QueuedBackup, signal: AbortSignal) {
    const { cluster, snapshots } = this.#context
    if (planned.task.is_automatic && queueOfJob(await cluster.state(), job).length > 1) {
      return void (await cluster.change(state => {
        const backup = reread(state, planned)
        return backup ? cancelBackup(state, backup) : []
      }))
    }
    const { name } = volumeById(await cluster.state(), job.volume)
    const names = [`${name}@${newBackupName(await cluster.nowMs())}`]
    const wanted = { snapshots: names, keep_ms: null, lock_ms: null, freeze: false, force: true }
    await snapshots.create(wanted, signal, (state, [taken]) => {
      const member = { volume: job.volume, identity: taken!.identity, phase: 'started' } as const
      // The cluster may have aborted the new snapshot, which is then begun again.
      const backup = reread(state, planned) ?? stillQueued(state, { ...planned, member })
      return [
        ...noteLeftovers(state, job.target, planned.member),
        changeMember(state, backup, member),
      ]
    })
  }

  /**
   * Writes one backup to its target. `limit` is the lowest of the job's limits, in bytes per
   * second.
   */
  async #write(
    job: BackupJobRecord,
    backup: QueuedBackup,
    limit: number | null,
    attempt: Attempt,
  ): Promise<void> {
    const { cluster, clock } = this.#context
    const run = job.current!
    if (!(await this.#hasSnapshot(job, run))) return
    const archive = await this.#targets.open(job.target)
    const state = await cluster.state()
    const all = await archive.backups(volumeById(state, job.volume).name)
    const schedules = schedulesIn(state)(job)
    // An earlier attempt may have completed the backup.
    const isDone = (one: Entry) =>
      one.manifest?.identity === run.identity && one.isSigned === archive.objects.signer.hasKey
    let id: BackupId | undefined = all.find(one => one.snapshot === run.name && isDone(one))
    if (!id) {
      const planned = await planBackup(this.#context, job, archive, all, attempt.signal)
      if (await this.#replacesAltered(job, run, planned.span)) return
      // Its first manifest is damaged. With a second of that name, a deletion could hit the intact one.
      if (all.some(one => one.snapshot === run.name && one.chain !== planned.id.chain))
        return this.#startOver(job, run)
      const { volume, to } = planned.span
      const stored = await withSnapshot(this.#context, planned.span, attempt.signal, source =>
        upload({ archive, source, limit, clock, ...planned }, attempt),
      ).catch(async thrown => {
        const everyMs = Math.min(...schedules.map(one => one.every_ms))
        const timing = { ageMs: (await cluster.nowMs()) - run.started_ms, everyMs }
        if (shouldReplaceSnapshot(await cluster.state(), volume, thrown, timing))
          await this.#startOver(job, run)
        const restart = `run "shoal backup cancel ${volume.name}", and back it up again`
        throw await explainLostData(cluster, volume, thrown, restart)
      })
      await cluster.catchUp()
      if (await this.#replacesAltered(job, run, planned.span)) return
      id = planned.id
      await checkStored(archive, id, to, stored.parts)
      if (planned.image && id.sequence === 0)
        await checkImage(await cluster.state(), archive, planned.image, volume.id)
      const previous = predecessorsOf(id, await archive.backups(id.volume))
      const manifest = { ...manifestOf(state, job, backup, planned, stored), previous }
      if (await new Consistency(cluster).confirmed(volume.id, to.id)) manifest.frozen = true
      attempt.signal.throwIfAborted()
      if (!(await this.#markUploaded(backup, state))) return
      await archive.manifests.put(manifest)
      // A new chain protects the volume again, but the operator must learn that its history may be gone.
      if (id.sequence === 0)
        await new FindingLog(cluster, job.target).checkNewest(archive, id.volume)
    }
    // A target that refuses deletions must still get backups.
    await archive.notes.removeReceipts(id).catch(() => undefined)
    const newest = { ...idOf(id), of: volumeById(state, job.volume) }
    // The schedules may have changed during the upload. A first one applies from the next backup on.
    const now = await cluster.state()
    const current = now.sites.backups.find(one => backupJobId(one) === backupJobId(job)) ?? job
    await protectBackups(cluster, archive, newest, retentionOf(now, current))
    if (schedules.length > 0 && schedulesIn(now)(current).length > 0)
      await this.#expire(retentionOf(now, current), archive, newest)
    // The backup is complete, and the next one repeats a check that has failed.
    await checkReuse(cluster, archive, { id: job.volume, name: id.volume }).catch(() => undefined)
    await cluster.change(latest => completeBackup(latest, stillQueued(latest, backup), run.name))
  }

  /**
   * Records that the manifest comes next. Returns false if an attempt on another voter has done so since
   * the state `before`. Its manifest may list other parts, and a second one would look like a forgery.
   */
  async #markUploaded(backup: QueuedBackup, before: ClusterState): Promise<boolean> {
    const { phase } = stillQueued(before, backup).member
    let isFirst = false
    await this.#context.cluster.change(now => {
      const queued = stillQueued(now, backup)
      isFirst = queued.member.phase === phase
      if (mutant('ManifestWrittenTwice')) isFirst = true
      return isFirst ? changeMember(now, queued, { phase: 'uploaded' }) : []
    })
    return isFirst
  }

  /**
   * Returns whether the snapshot of a backup run exists. Returns false if the run has ended, or
   * starts over because release 1.2 had not taken its snapshot yet.
   */
  async #hasSnapshot(job: BackupJobRecord, run: BackupRun): Promise<boolean> {
    const { identity } = run
    const { cluster } = this.#context
    await cluster.catchUp()
    const state = await cluster.state()
    // A peer that was cut off may have planned a run that another has finished since.
    if (state.sites.backups.every(one => one.current?.identity !== identity)) return false
    if (snapshotWith(volumeById(state, job.volume), identity)) return true
    await this.#startOver(job, run)
    return false
  }

  /**
   * Starts a run over if an accepted loss may have altered its snapshot, and returns whether it has. Such a
   * backup could mix the data from before and after the loss.
   */
  async #replacesAltered(job: BackupJobRecord, run: BackupRun, { to }: Span): Promise<boolean> {
    const { cluster } = this.#context
    const state = await cluster.state()
    if (!precedesAcceptedLoss(state, job.volume, to.id)) return false
    // The operator may have cancelled the run.
    if (state.sites.backups.every(one => one.current?.identity !== run.identity)) return true
    await new LossRecorder(cluster).recordRecovery()
    await this.#startOver(job, run)
    return true
  }

  /**
   * Releases the snapshot of a run, so that its backup gets another. The state machine keeps the error of a
   * job only while that has a request.
   */
  async #startOver(job: BackupJobRecord, { identity, request }: BackupRun): Promise<void> {
    await this.#context.cluster.change(state => {
      if (state.sites.backups.every(one => one.current?.identity !== identity)) return []
      return [backupStep(job, { step: 'cancel' }), backupStep(job, { step: 'request', request })]
    })
  }

  /**
   * Deletes the backups that the retention no longer keeps. A failure is only reported, because a
   * target that refuses deletions must still get backups.
   */
  async #expire(rules: RetentionRules[], archive: Archive, newest: NewBackup): Promise<void> {
    const { cluster } = this.#context
    try {
      await expireBackups(cluster, archive, newest, rules)
    } catch (thrown) {
      const message = `old backups of ${newest.volume} in ${archive.name} were not deleted: ${toShoalError(thrown).message}`
      await cluster.recordEvent({
        severity: 'warn',
        code: 'backup_retention_failed',
        subject: `backup target ${archive.name}`,
        message: message.slice(0, 340),
      })
    }
  }
}

/** Returns a backup as `state` has it. @throws ShoalError `conflict` if it has ended. */
function stillQueued(state: ClusterState, planned: QueuedBackup): QueuedBackup {
  const backup = reread(state, planned)
  if (backup) return backup
  throw new ShoalError('conflict', `${planned.task.title} was cancelled, or has started over`)
}

/** The place and the content of a backup. The chain of a clone may build on the backup of its `image`. */
interface PlannedBackup {
  id: BackupId
  span: Span
  image?: ImageBackup | undefined
}

function manifestOf(
  state: ClusterState,
  job: BackupJobRecord,
  { task }: QueuedBackup,
  { id, span: { volume, from, to }, image }: PlannedBackup,
  { stored_bytes, data_bytes, parts, changes_sha256 }: Stored,
): Manifest {
  invariant(
    (id.sequence === 0 && !image) === (from === null),
    'only the first backup of a chain is full',
  )
  const groupSize = to.name === task.data.snapshot ? task.data.group_size : 1
  const isScheduled = schedulesIn(state)(job).length > 0 || job.schedule !== null
  const retention = isScheduled ? retentionOf(state, job) : []
  const project = projectLookup(state)(volume.name)
  return {
    format: image ? 2 : 1,
    ...id,
    identity: to.identity,
    from: from?.identity ?? null,
    image,
    size: to.size_bytes,
    block_size: volume.block_size as 512 | 4096,
    taken_at: new Date(to.created_ms).toISOString(),
    cluster: state.name,
    stored_bytes,
    ...(isEncrypted(volume) && { volume_encrypted: true }),
    settings: settingsOf(state, volume, shortBackupSchedule(state, job) ?? job.schedule),
    ...(retention.length > 0 && { retention }),
    ...(groupSize > 1 && { group_size: groupSize }),
    manual: !task.is_automatic,
    volume_id: volume.id,
    snapshot_id: to.id,
    incarnation: state.incarnation,
    lineage: originOfVolume(state, volume).lineage,
    volume_created_at: new Date(volume.created_ms).toISOString(),
    ...(project && { project: { name: project.name, id: project.id } }),
    data_bytes,
    ...(Object.keys(parts).length <= listedPartsMax && { parts }),
    changes_sha256,
  }
}

/** Returns the last backup of each other chain of the same cluster. Each leads to those before it. */
function predecessorsOf(id: BackupId, all: readonly Entry[]): Omit<BackupId, 'volume'>[] {
  const isListed = (one: Entry) =>
    isConfirmed(one) && one.chain !== id.chain && writerOf(one.chain) === writerOf(id.chain)
  const ends = new Map(all.filter(isListed).map(one => [one.chain, one]))
  return [...ends.values()].map(({ chain, sequence, snapshot }) => ({ chain, sequence, snapshot }))
}

/**
 * Continues the chain that ends in the job's base if it is this cluster's newest, intact, young and small.
 * Otherwise it starts one, as it does after an accepted loss. In a target with a key, a backup builds only on
 * signed ones.
 */
async function planBackup(
  context: SiteContext,
  job: BackupJobRecord,
  archive: Archive,
  all: Entry[],
  signal: AbortSignal,
): Promise<PlannedBackup> {
  const { cluster } = context
  const state = await cluster.state()
  const run = job.current!
  const volume = volumeById(state, job.volume)
  const to = snapshotWith(volume, run.identity)
  const isRunning = state.sites.backups.some(one => one.current?.identity === run.identity)
  if (!isRunning) throw new ShoalError('conflict', `the backup of ${volume.name} was cancelled`)
  invariant(to, 'a running backup holds its snapshot')
  const from = chainOf(volume, to.layer).find(one => one.identity === job.base?.identity)
  const own = all.filter(one => one.chain.includes(clusterTag(state.cluster_id)))
  // A forged backup must neither end the chain nor move the names of the next ones.
  const isDamagedBase = (one: Entry) =>
    !one.manifest && !one.doubt && one.snapshot === job.base?.name
  const last = own.findLast(one => isConfirmed(one) || isDamagedBase(one))
  if (from && last && last.snapshot === job.base?.name && !run.request.is_full) {
    const chain = await archive.chain(last, Infinity)
    await new DamageLog(cluster, archive).addGaps(last, chain)
    if (mutant('BaseUnchecked')) return continuing(last, run, { volume, from, to }, chain.image)
    const isIntactLast = (one: Entry) => isFrom(one, last) && one.isIntact
    const isDamaged =
      !chain.isComplete ||
      chain.isMarked ||
      (chain.image && !(await knownCatalog(state, archive, last.volume)).some(isIntactLast)) ||
      damagedIn(state, job.target).some(one => one.chain === last.chain) ||
      [...(await archive.notesOf(last)).values()].flat().some(isDamageNote)
    const isLast = chain.links.at(-1)!.identity === from.identity
    const isTrusted = chain.links.every(one => one.isSigned === archive.objects.signer.hasKey)
    const next = { nextMs: to.created_ms, gapMs: run.started_ms - job.base.started_ms }
    const manifests = chain.links.map(one => one.manifest!)
    // Release 2.0 has continued chains after a loss, so their first snapshot decides.
    let isAltered = precedesAcceptedLoss(state, volume.id, manifests[0]?.snapshot_id ?? from.id)
    if (mutant('BackupIgnoresLoss')) isAltered = false
    const isSound = !isDamaged && !isAltered && isLast && isTrusted
    if (isSound && mayGrow(manifests, next, schedulesIn(state)(job)))
      return continuing(last, run, { volume, from, to }, chain.image)
  }
  const former = await formerBackups(state, archive, volume)
  const earlier = [...former, ...all].filter(isConfirmed)
  const startWith = (image?: ImageBackup) => {
    const chain = nextChain(earlier, state.cluster_id, run, image)
    return { volume: volume.name, chain, sequence: 0, snapshot: run.name }
  }
  const onImage = async () => {
    const image = await findImage(context, archive, volume, signal)
    if (!image) return undefined
    await claimImage(archive, image, startWith(image), run.identity)
    const origin = { ...to, name: originName, identity: image.identity }
    return { id: startWith(image), span: { volume, from: origin, to }, image }
  }
  // Whatever is wrong with the image must not keep the clone from getting a backup.
  const planned = run.request.is_full
    ? undefined
    : await onImage().catch(thrown => {
        if (!(thrown instanceof ShoalError)) throw thrown
      })
  return planned ?? { id: startWith(), span: { volume, from: null, to } }
}

function continuing(last: Entry, run: BackupRun, span: Span, image?: ImageBackup): PlannedBackup {
  return { id: { ...idOf(last), sequence: last.sequence + 1, snapshot: run.name }, span, image }
}

/**
 * Checks that the target still has every part. A directory may have been unmounted during the upload,
 * or another cluster may have deleted the backups of this name.
 */
async function checkStored(
  archive: Archive,
  id: BackupId,
  to: SnapshotRecord,
  parts: PartDigests,
): Promise<void> {
  await archive.marker.check(false)
  if ((await archive.stored(id, to.identity, parts, to.size_bytes)).gaps.length === 0) return
  throw new ShoalError('conflict', `objects have disappeared from backup target ${archive.name}`, {
    next: 'check what else deletes objects there; the job uploads them again',
  })
}
