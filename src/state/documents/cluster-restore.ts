// The record of the rebuild of a lost cluster in this one (docs/internals/backups.md). It keeps the
// operator's request, so that any voter can continue it. What is done already follows from the volumes and
// objects that exist.
import { Collection } from '../../data/documents.ts'
import type { ClusterState, JobError } from '../../data/state.ts'

/** The operator's request to rebuild a lost cluster from a backup target. */
export interface ClusterRestoreRequest {
  target: string
  /** The first 8 digits of the ID of the lost cluster. */
  cluster: string
  /** The volumes that are restored before all others. */
  first: string[]
  policy: string | null
  encrypt?: boolean | undefined
  skip_damaged: boolean
  /**
   * Whether the operator has declared that cluster lost. Until then it may still run, so the rebuild omits
   * what would use its targets, its mirrors or its addresses.
   */
  take_over?: boolean
}

/** The progress of the job that rebuilds a lost cluster. */
export interface ClusterRestoreProgress {
  /**
   * The phase of the rebuild. It is `stalled` while all remaining restores are failing.
   * `incomplete` and `done` mean that it has ended.
   */
  state: 'running' | 'stalled' | 'incomplete' | 'done'
  /**
   * The number of volumes that have been restored. `total` is the number of those that have a
   * backup.
   */
  done: number
  total: number
  /** The volumes and objects that need the operator. */
  problems: { kind: string; name: string; why: string }[]
}

/** The record of a rebuild of a lost cluster. `id` tells a repeated request from the one before. */
export interface ClusterRestoreRecord extends ClusterRestoreProgress {
  id: string
  request: ClusterRestoreRequest
  error: JobError | null
}

/**
 * The record of the latest rebuild of a lost cluster. The name of its only document is
 * `latestRestore`.
 */
export const clusterRestores = new Collection<ClusterRestoreRecord>('cluster-restore')
/** The name of the document that describes the latest rebuild. */
export const latestRestore = 'latest'
/** The ID of the job that rebuilds a lost cluster, which is also that of its task. */
export const clusterRestoreId = 'cluster-restore'

/** Returns whether the job of a rebuild has work. */
export function isUnderWay({ state }: ClusterRestoreRecord): boolean {
  return state === 'running' || state === 'stalled'
}

/**
 * Returns the latest rebuild, unless it is complete. A problem of a mirror is omitted once that mirror
 * exists and is not paused, because the operator can solve it without repeating the rebuild.
 */
export function unfinishedRestore(state: ClusterState): ClusterRestoreRecord | undefined {
  const record = clusterRestores.get(state, latestRestore)
  if (!record || record.state === 'done') return undefined
  const active = state.sites.mirrors.filter(one => !one.settings.is_paused).map(one => one.name)
  const problems = record.problems.filter(
    one => one.kind !== 'mirror' || !active.includes(one.name),
  )
  if (record.state === 'incomplete' && problems.length === 0) return undefined
  return { ...record, problems }
}

/** Returns whether the cluster `writer` is being rebuilt from `target`, and has not been declared lost. */
export function isRehearsing(state: ClusterState, target: string, writer: string): boolean {
  const request = clusterRestores.get(state, latestRestore)?.request
  return request?.target === target && request.cluster === writer && !request.take_over
}
