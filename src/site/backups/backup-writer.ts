// The job that backs a volume up (docs/internals/formats/backup-target.md). It takes the snapshot,
// chooses a chain, uploads the parts that the target lacks, writes the manifest, and applies the
// retention. The target itself records how far an interrupted attempt has come.
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import type { BackupStep, Command } from '../../data/command.ts'
import { backupJobId, reservedVolumes, snapshotWith, volumeById } from '../../data/sites.ts'
import {
  type BackupJobRecord,
  type BackupRun,
  type ClusterState,
  expiryTimeMs,
  isActive,
  isEncrypted,
  type SnapshotRecord,
} from '../../data/state.ts'
import { refuseIfReceiving } from '../../data/transfer-exports.ts'
import { type TransferExport, unwrap } from '../../native.ts'
import { newIdentity } from '../../volume/snapshots/cut.ts'
import { readIndexUsage, refuseFullIndex } from '../../volume/snapshots/space.ts'
import { chainOf } from '../../volume/transfers/stream-ends.ts'
import {
  type Attempt,
  awaitSealed,
  inBackground,
  type Job,
  originOf,
  type SiteContext,
  type Span,
  timeStamp,
  whileOpen,
  withSnapshot,
} from '../job.ts'
import { explainLostData } from '../lost-data.ts'
import type { Archive } from './archive.ts'
import { type BackupId, clusterTag, expiredChains, partKey, partPrefix, timeIn } from './layout.ts'
import type { Targets } from './targets.ts'

const MiB = 2 ** 20
const partBytes = { min: MiB, max: 32 * MiB }
/** Under a limit, a part takes about this long, which bounds what a cut connection costs. */
const partSeconds = 2
/** Bounds the number of objects that a restore and each backup have to list. */
const chainLengthMax = 1_000

/** Returns the command that applies a step to a backup job. */
export function backupStep(
  { volume, target }: Pick<BackupJobRecord, 'volume' | 'target'>,
  change: BackupStep,
): Command {
  return { type: 'change_backup', volume, target, change }
}

/** Returns the cluster time at which the job has work. A schedule starts at multiples of its interval. */
export function backupDueMs({ current, request, schedule, base }: BackupJobRecord): number {
  if (current || request || (schedule && !base)) return 0
  return schedule && base
    ? base.started_ms - (base.started_ms % schedule.every_ms) + schedule.every_ms
    : Infinity
}

/** Plans and runs the backup jobs. */
export class BackupWriter {
  readonly #context: SiteContext
  readonly #targets: Targets

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
  }

  /** The schedule of a volume rests while it is in the recycle bin, or the secondary of a mirror. */
  jobs(state: ClusterState): Job[] {
    const reserved = reservedVolumes(state)
    const isUsable = (job: BackupJobRecord) =>
      isActive(volumeById(state, job.volume)) && !reserved.has(job.volume)
    return state.sites.backups
      .filter(job => backupDueMs(job) < Infinity && isUsable(job))
      .map(job => ({
        id: backupJobId(job),
        kind: 'backup',
        dueMs: backupDueMs(job),
        version: [
          job.current?.identity,
          job.schedule?.limit,
          state.sites.targets.find(one => one.name === job.target)?.sealed,
        ].join(),
        status: job.status,
        report: status => backupStep(job, { step: 'report', status }),
        run: attempt => (job.current ? this.#write(job, job.current, attempt) : this.#start(job)),
      }))
  }

  /** A target that cannot be reached must not cause a snapshot that would be held and grow stale. */
  async #start(job: BackupJobRecord): Promise<void> {
    const { cluster } = this.#context
    await this.#targets.open(job.target)
    const identity = newIdentity(systemRandom)
    const name = `backup-${timeStamp(await cluster.nowMs())}-${identity.slice(0, 4)}`
    await cluster.propose(backupStep(job, { step: 'start', identity, name }))
  }

  async #write(job: BackupJobRecord, run: BackupRun, attempt: Attempt): Promise<void> {
    const { cluster } = this.#context
    await this.#takeSnapshot(job, run, attempt.signal)
    const archive = await this.#targets.open(job.target)
    const state = await cluster.state()
    const all = await archive.backups(volumeById(state, job.volume).name)
    let id = all.find(one => one.snapshot === run.name)
    if (!id) {
      const planned = await planBackup(state, job, archive, all)
      const { volume, from, to } = planned.span
      const stored_bytes = await withSnapshot(this.#context, planned.span, attempt.signal, source =>
        upload(
          { archive, source, limit: run.request.limit ?? job.schedule?.limit ?? null, ...planned },
          attempt,
        ),
      ).catch(async thrown => {
        const restart = `run "shoal backup cancel ${volume.name}", and back it up again`
        throw await explainLostData(cluster, volume, thrown, restart)
      })
      id = planned.id
      await checkStored(archive, id, to)
      attempt.signal.throwIfAborted()
      await archive.putManifest({
        format: 1,
        ...id,
        identity: to.identity,
        from: from?.identity ?? null,
        size: to.size_bytes,
        block_size: volume.block_size as 512 | 4096,
        taken_at: new Date(to.created_ms).toISOString(),
        cluster: state.name,
        stored_bytes,
        ...(isEncrypted(volume) && { volume_encrypted: true }),
      })
    }
    await this.#expire(job, archive, id)
    await cluster.propose(backupStep(job, { step: 'finish', identity: run.identity }))
  }

  async #takeSnapshot(
    job: BackupJobRecord,
    { name, identity }: BackupRun,
    signal: AbortSignal,
  ): Promise<void> {
    const { cluster } = this.#context
    await cluster.catchUp()
    const state = await cluster.state()
    const volume = volumeById(state, job.volume)
    if (snapshotWith(volume, identity)) return
    const pending = volume.tree.snapshots.find(one => one.state === 'pending')
    if (pending) {
      await awaitSealed(cluster, { type: 'snapshots', group: pending.group }, signal)
      return this.#takeSnapshot(job, job.current!, signal)
    }
    refuseIfReceiving(state, volume)
    refuseFullIndex(state, volume.policy, await readIndexUsage(cluster))
    signal.throwIfAborted()
    const times = { keep_ms: null, lock_ms: null, schedule_ms: null }
    const snapshots = [{ volume: volume.id, name, identity }]
    await awaitSealed(
      cluster,
      await cluster.propose({ type: 'begin_snapshots', snapshots, ...times }),
      signal,
    )
  }

  /** A failure is only reported, because a target that refuses deletions must still get backups. */
  async #expire(
    { schedule }: BackupJobRecord,
    archive: Archive,
    { volume, chain: newest }: BackupId,
  ): Promise<void> {
    if (!schedule) return
    const { cluster } = this.#context
    try {
      const [state, nowMs] = await Promise.all([cluster.state(), cluster.nowMs()])
      const backups = await archive.backups(volume)
      const chains = [
        ...new Set([
          ...(await archive.bucket.folders(`data/${volume}/`)),
          ...backups.map(one => one.chain),
        ]),
      ]
      const cutoffMs = expiryTimeMs(state, nowMs) - schedule.keep_ms
      for (const chain of expiredChains({
        chains,
        backups,
        newest,
        clusterId: state.cluster_id,
        cutoffMs,
      })) {
        const isRead = (await cluster.state()).sites.restores.some(
          one => !one.is_done && one.source.chain === chain,
        )
        if (!isRead) await archive.deleteFrom({ volume, chain, sequence: 0 }, backups)
      }
    } catch (thrown) {
      const message = `old backups of ${volume} in ${archive.name} were not deleted: ${toShoalError(thrown).message}`
      await cluster.propose({
        type: 'record_event',
        severity: 'warn',
        code: 'backup_retention_failed',
        subject: `backup target ${archive.name}`,
        message: message.slice(0, 340),
      })
    }
  }
}

/** Continues the chain that ends in the job's base if it is intact, young and small, or starts one. */
async function planBackup(
  state: ClusterState,
  job: BackupJobRecord,
  archive: Archive,
  all: BackupId[],
): Promise<{ id: BackupId; span: Span }> {
  const run = job.current!
  const volume = volumeById(state, job.volume)
  const to = snapshotWith(volume, run.identity)!
  const from = chainOf(volume, to.layer).find(one => one.identity === job.base?.identity)
  const last = all.find(one => one.snapshot === job.base?.name)
  if (
    from &&
    last &&
    !run.request.is_full &&
    all.findLast(one => one.chain === last.chain) === last
  ) {
    const { links, isComplete, isMarked } = await archive.chain(last, all)
    const [full = 0, ...increments] = links.map(link => link.manifest?.stored_bytes ?? 0)
    const isLarge =
      increments.reduce((sum, bytes) => sum + bytes, 0) > full || links.length >= chainLengthMax
    const isOld = run.started_ms - timeIn(last.chain) >= (job.schedule?.full_every_ms ?? Infinity)
    const isBase = links.at(-1)?.identity === from.identity
    if (isBase && isComplete && !isMarked && !isLarge && !isOld)
      return {
        id: { ...last, sequence: last.sequence + 1, snapshot: run.name },
        span: { volume, from, to },
      }
  }
  const chain = `${timeStamp(run.started_ms)}${clusterTag(state.cluster_id)}${run.identity.slice(0, 4)}`
  return {
    id: { volume: volume.name, chain, sequence: 0, snapshot: run.name },
    span: { volume, from: null, to },
  }
}

/**
 * Checks that the target still has every part. A directory may have been unmounted during the upload,
 * or another cluster may have deleted the backups of this name.
 */
async function checkStored(archive: Archive, id: BackupId, to: SnapshotRecord): Promise<void> {
  await archive.checkMarker(false)
  if ((await archive.parts(id, to.identity, to.size_bytes)).gaps.length === 0) return
  throw new ShoalError('conflict', `objects have disappeared from backup target ${archive.name}`, {
    next: 'check what else deletes objects there; the job uploads them again',
  })
}

interface Upload {
  archive: Archive
  id: BackupId
  span: Span
  source: TransferExport
  limit: number | null
}

/** Builds each part while the previous one is uploaded. Returns the bytes of all parts. */
async function upload(
  { archive, id, span, source, limit }: Upload,
  attempt: Attempt,
): Promise<number> {
  const { signal } = attempt
  const [prefix, size] = [partPrefix(id, span.to.identity), span.to.size_bytes]
  const { parts, gaps } = await archive.parts(id, span.to.identity, size)
  let start = gaps[0]?.[0] ?? size
  let stored = parts.filter(part => part.start < start).reduce((sum, part) => sum + part.bytes, 0)
  const measure = (offset: number) =>
    inBackground(
      signal,
      null,
      async transfer =>
        unwrap(await transfer.measure(source, span.from?.name ?? null, offset)).data,
    )
  const total = await measure(0)
  let done = start === 0 ? 0 : total - (await measure(start))
  attempt.progress = () => [done, total]
  const wanted = Math.ceil(((limit ?? Infinity) * partSeconds) / MiB) * MiB
  const selection = {
    ...(span.from && { from: span.from.name }),
    origin: originOf(span),
    dataBytesMax: Math.min(Math.max(wanted, partBytes.min), partBytes.max),
  }
  let uploading: Promise<unknown> = Promise.resolve()
  while (start < size) {
    const object = archive.newObject(limit)
    const packing = whileOpen({ close: () => signal.aborted && object.close() }, signal, () =>
      object.pack(source, { ...selection, start }),
    )
    const { end, data, content } = unwrap((await Promise.all([packing, uploading]))[0])
    uploading = archive
      .put(partKey(prefix, { start, end, bytes: content.bytes }), object, content)
      .then(() => (done += data))
      .finally(() => object.close())
    stored += content.bytes
    start = end
  }
  await uploading
  return stored
}
