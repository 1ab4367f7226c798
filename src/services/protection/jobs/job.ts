// Defines a job, which `JobRunner` runs, and the steps that the jobs of mirrors, backups and restores
// have in common.

import type { Timing } from '../../../common/calendar.ts'
import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Excerpt } from '../../../common/excerpt.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Applied, JobExport } from '../../../data/command.ts'
import type { ClusterState, JobStatus, SnapshotRecord, VolumeRecord } from '../../../data/state.ts'
import type { Writes } from '../../../data/transaction.ts'
import { native, type StreamOrigin, type Transfer, type TransferExport } from '../../../native.ts'
import type {
  ClusterRestoreProgress,
  ClusterRestoreRequest,
} from '../../../state/documents/cluster-restore.ts'
import { canonicalName } from '../../../state/exports/held-names.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import type { History } from '../../cluster/history.ts'
import type { Secrets } from '../../credentials/secrets.ts'
import { describeDelay } from '../../volume/snapshots/cut.ts'
import type { Snapshots } from '../../volume/snapshots/snapshots.ts'
import type { Sessions } from '../../volume/transfers/sessions.ts'
import type { Limit } from './bandwidth.ts'

/** A snapshot that has been pending for this long yields to a new one (`GROUP_TIMEOUT_MS` in Rust). */
const pendingSnapshotMsMax = 30_000
const snapshotTriesMax = 10

/**
 * A backup, restore, verification or mirror transfer that the cluster state asks for. An attempt
 * may be interrupted and repeated at any point.
 */
export interface Job {
  id: string
  kind: 'mirror' | 'backup' | 'restore' | 'verify' | 'upkeep' | 'cleanup' | 'rebuild'
  /**
   * The backup target or the remote cluster that the job talks to. Each has its own limit of
   * running jobs, because it may hang.
   */
  destination: string
  /**
   * The key that selects the peer which runs the job, so that jobs with the same key run on the
   * same peer. By default it is the `id`.
   */
  runnerKey?: string | undefined
  /**
   * The bandwidth limits that `Attempt.pace` applies to this job. The other jobs that share one of
   * them at the same time must have the same `runnerKey`.
   */
  limits?: readonly Limit[]
  /** The facts that decide the job's place in its queue; see `deadlineOf`. */
  urgency?: {
    /**
     * The cluster time at which the data that the job copies was captured. Without it, the job has
     * no deadline.
     */
    sinceMs?: number
    timings?: readonly Timing[]
    /** The size of the job's volumes in bytes. */
    bytes: number
  }
  /** The ID of its volume, if it has only one. */
  volume?: number
  /** The cluster time from which the job should run. */
  dueMs: number
  /** A text that describes the job's work. A running attempt is interrupted when it changes. */
  version: string
  status: JobStatus
  /** Returns the writes that record a status. */
  report: (status: JobStatus) => Writes | Promise<Writes>
  run: (attempt: Attempt) => Promise<void>
}

/** One attempt to run a job. */
export interface Attempt {
  signal: AbortSignal
  /** Returns the bytes done and the total. The job replaces it while it moves data. */
  progress: () => [done: number, total: number] | null
  /** Waits until the job's limits permit to transfer `bytes`. It throws when `signal` aborts. */
  pace: (bytes: number) => Promise<void>
  /** Set by the job if the previous attempt has made durable progress, which restarts the backoff. */
  hasAdvanced: boolean
}

/** The dependencies of all jobs and their services. */
export interface SiteContext {
  cluster: ClusterPort
  clock: Clock
  history: History
  secrets: Secrets
  sessions: Sessions
  snapshots: Snapshots
  /** The path of this peer's NBD socket. */
  socketPath: string
  selfId: () => number | null
  /** Returns the configuration of the cluster as a document for `shoal apply`. Without it, none is saved. */
  dumpCluster?: ((excerpt?: Excerpt) => Promise<object>) | undefined
  /**
   * Rebuilds a lost cluster in this one, and passes its progress to `save`. It can be repeated at
   * any point.
   */
  restoreCluster?:
    | ((
        request: ClusterRestoreRequest,
        save: (progress: ClusterRestoreProgress) => Promise<void>,
        signal: AbortSignal,
      ) => Promise<void>)
    | undefined
  /** Returns the bytes that can be written to a policy, or null if that is unknown. */
  availableBytes: (policy: string) => Promise<number | null>
}

/** The snapshots between which a job copies the changes of a volume. */
export interface Span {
  volume: VolumeRecord
  from: SnapshotRecord | null
  to: SnapshotRecord
}

/** Returns the part of a stream's header that identifies the snapshots. */
export function originOf({ volume, from, to }: Span): StreamOrigin {
  return { ...(from && { from: from.identity }), to: to.identity, blockSize: volume.block_size }
}

/** Runs `work` while the end snapshot of `span` is exported on this peer. */
export function withSnapshot<T>(
  { sessions, socketPath }: SiteContext,
  { volume, to }: Span,
  signal: AbortSignal,
  work: (source: TransferExport) => Promise<T>,
): Promise<T> {
  return sessions.run(signal, async id => {
    await sessions.exportSnapshot(id, volume.id, to.id)
    const snapshot = { name: `${volume.name}@${to.name}`, id: to.id }
    return work({ socket: socketPath, name: canonicalName(snapshot) })
  })
}

/** Runs `work` with a transfer that yields to clients, and closes it when `signal` aborts. */
export async function inBackground<T>(
  signal: AbortSignal,
  limit: number | null,
  work: (transfer: Transfer) => Promise<T>,
): Promise<T> {
  const transfer = new (native().Transfer)(limit ?? 0)
  return whileOpen(transfer, signal, () => work(transfer))
}

/** Runs `work`, and closes `resource` when it ends or `signal` aborts. */
export async function whileOpen<T>(
  resource: { close(): void },
  signal: AbortSignal,
  work: () => Promise<T>,
): Promise<T> {
  const close = () => resource.close()
  signal.addEventListener('abort', close)
  try {
    signal.throwIfAborted()
    return await work()
  } finally {
    signal.removeEventListener('abort', close)
    close()
  }
}

/** Describes the export through which the transfer `id` writes on this peer. */
export function jobExport({ selfId, socketPath }: SiteContext, id: string): JobExport {
  return { peer: selfId()!, endpoint: { type: 'nbd_unix', path: socketPath }, transfer: id }
}

/**
 * Waits until the snapshots that a command has begun are sealed. The leader aborts them after a minute.
 * @throws ShoalError `unavailable` if they were aborted.
 */
export async function awaitSealed(cluster: ClusterPort, applied: Applied, signal: AbortSignal) {
  if (applied.type !== 'snapshots') throw new Error(`unexpected outcome ${applied.type}`)
  const isPending = (state: ClusterState) =>
    state.snapshot_groups.some(one => one.id === applied.group)
  let state = await cluster.state()
  let last = state
  await cluster.until(Infinity, async () => {
    state = await cluster.state()
    if (!isPending(state)) return true
    signal.throwIfAborted()
    last = state
    return undefined
  })
  if (state.volumes.some(one => one.tree.snapshots.some(({ id }) => id === applied.group))) return
  throw new ShoalError('unavailable', 'the snapshots could not be taken', {
    why: describeDelay(last, applied.group),
    next: 'check that the volumes can serve I/O: shoal status',
  })
}

/**
 * Runs `work`, and repeats it if the cluster rejects its snapshot because another one of the volume is
 * pending. Schedules, mirrors and users take snapshots independently, so that is no failure.
 * @throws the error of `work`, including that rejection if other snapshots keep coming first.
 */
export async function afterOtherSnapshots(
  cluster: ClusterPort,
  signal: AbortSignal,
  work: () => Promise<void>,
): Promise<void> {
  for (let count = 1; ; count++) {
    try {
      return await work()
    } catch (thrown) {
      const data = thrown instanceof ShoalError ? thrown.data : null
      const isBehindSnapshot = data?.code === 'in_use' && data.by === 'snapshot'
      if (!isBehindSnapshot || count === snapshotTriesMax) throw thrown
      await cluster.until(pendingSnapshotMsMax, async () => {
        signal.throwIfAborted()
        const snapshots = volumeWithId(await cluster.state(), Number(data.id))?.tree.snapshots
        const other = snapshots?.find(one => one.id === data.by_id)
        return other?.state === 'pending' ? undefined : true
      })
    }
  }
}
