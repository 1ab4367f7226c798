// What the jobs of mirrors, backups and restores have in common: their dependencies, and their access to
// snapshots.

import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Excerpt } from '../../../common/excerpt.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Applied, JobExport } from '../../../data/command.ts'
import type { ClusterState, SnapshotRecord, VolumeRecord } from '../../../data/state.ts'
import { native, type StreamOrigin, type Transfer, type TransferExport } from '../../../native.ts'
import type {
  ClusterRestoreProgress,
  ClusterRestoreRequest,
} from '../../../state/documents/cluster-restore.ts'
import { canonicalName } from '../../../state/exports/held-names.ts'
import type { History } from '../../cluster/history.ts'
import type { Secrets } from '../../credentials/secrets.ts'
import { describeDelay } from '../../volume/snapshots/cut.ts'
import type { Snapshots } from '../../volume/snapshots/snapshots.ts'
import type { Sessions } from '../../volume/transfers/sessions.ts'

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
  /** Runs `work` with the path of a socket that leads to the NBD socket of the peer with this name. */
  withSocketOf: <T>(peer: string, work: (path: string) => Promise<T>) => Promise<T>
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
