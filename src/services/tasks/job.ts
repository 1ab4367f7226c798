// Defines a job, which is what `TaskRunner` runs (docs/internals/tasks.md).

import type { Timing } from '../../common/calendar.ts'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, JobStatus } from '../../data/state.ts'
import type { Writes } from '../../data/transaction.ts'
import { volumeWithId } from '../../state/lookups.ts'
import type { Limit } from './bandwidth.ts'

/** A snapshot that has been pending for this long yields to a new one (`GROUP_TIMEOUT_MS` in Rust). */
const pendingSnapshotMsMax = 30_000
const snapshotTriesMax = 10

/**
 * Work for one peer that the cluster state asks for: the step of a task, one volume's part of such a step, or
 * recurring work such as a mirror. An attempt may be interrupted and repeated at any point.
 */
export interface Job {
  id: string
  /** The ID of the task whose step it is a part of. */
  task?: string | undefined
  kind:
    | 'step'
    | 'mirror'
    | 'backup'
    | 'restore'
    | 'fetch'
    | 'verify'
    | 'upkeep'
    | 'cleanup'
    | 'rebuild'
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
  /** The ID of the peer that runs it, instead of one that the key selects. Null if none can. */
  peer?: number | null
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
  /** Shortens the longest wait between two attempts, in ms, below that of its kind. */
  retryMsMax?: number | undefined
  /** A text that describes the job's work. A running attempt is interrupted when it changes. */
  version: string
  /** Its recorded progress and error. A step has neither this nor `report`, and records its own. */
  status?: JobStatus
  /** Returns the writes that record a status. */
  report?: (status: JobStatus, state: ClusterState) => Writes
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
