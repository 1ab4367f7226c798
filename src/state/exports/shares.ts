// What the record of a share has beside that of any other workload: the access of its clients, and the
// maintenance of its file system (docs/internals/failover.md, rules S1 to S6).

import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, ShareSettings } from '../../data/state.ts'
import {
  isShare,
  type Workload,
  type WorkloadSettings,
  workloadsOf,
  workloadWrite,
} from './workloads.ts'

/** The settings that only a share has. */
export interface ShareOptions extends Omit<ShareSettings, 'address'> {
  /** NFS clients must use a source port below 1024. */
  privileged_ports: boolean
  /** The operator has chosen to accept any source port. Earlier releases have not recorded that. */
  is_any_port_chosen?: true
  /**
   * SMB clients must encrypt their traffic. It is absent for NFS, and for a share of release 2.0 or
   * older until the operator has decided.
   */
  require_encryption?: boolean
}

/** The settings of a share. Its name is that of its only volume. */
export interface ShareProtocol extends WorkloadSettings {
  kind: 'nfs' | 'smb'
  address: string
  share: ShareOptions
}

/** The record of a share. */
export interface Share extends Workload {
  settings: Workload['settings'] & { protocol: ShareProtocol }
}

/** Maintenance that the owner of a share has yet to finish. A repair includes a check. */
export interface ShareTask {
  id: string
  kind: 'check' | 'repair' | 'trim'
  /** A repair may discard a journal that cannot be replayed. */
  discards_journal: boolean
  /** The `VOLUME@SNAPSHOT` that was taken before a repair. */
  snapshot: string | null
}

/** How a task can end. `failed` says nothing about the state of the file system. */
export const taskResults = ['clean', 'repaired', 'damaged', 'trimmed', 'failed'] as const

/** The outcome of a share's maintenance task, such as a check or a trim. */
export interface TaskOutcome {
  /** The ID of the task. */
  id: string
  result: (typeof taskResults)[number]
  message: string
  peer: string
  /** The cluster time at which the task ended. */
  time_ms: number
}

/** The requested maintenance of a share, and the results of earlier tasks. */
export interface Maintenance {
  task?: ShareTask | undefined
  last_check?: TaskOutcome
  last_trim?: TaskOutcome
  /** The last check that came to a conclusion has left errors. */
  is_damaged?: boolean
}

/** Returns the workloads that are shares. */
export function sharesOf(state: ClusterState): Share[] {
  return workloadsOf(state).filter(isShare)
}

/**
 * Changes the maintenance of a share, unless the share has been deleted. `change` gets the current record.
 * @throws As `ClusterPort.change`.
 */
export async function updateMaintenance(
  cluster: ClusterPort,
  { identity }: Share,
  change: (old: Maintenance, share: Share) => Maintenance,
): Promise<void> {
  await cluster.change(state => {
    const share = sharesOf(state).find(one => one.identity === identity)
    if (!share) return []
    const maintenance = change(share.maintenance ?? {}, share)
    return [workloadWrite(state, share, { ...share, maintenance })]
  })
}

/** Returns the maintenance after its task has ended with `outcome`. */
export function withOutcome({ task, ...rest }: Maintenance, outcome: TaskOutcome): Maintenance {
  if (task?.kind === 'trim') return { ...rest, last_trim: outcome }
  const is_damaged = outcome.result === 'failed' ? rest.is_damaged : outcome.result === 'damaged'
  return { ...rest, last_check: outcome, is_damaged: is_damaged === true }
}
