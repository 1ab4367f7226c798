// Publishes which jobs wait for their turn (docs/internals/backups.md). Only the peer that runs a job knows
// that, so each voter keeps one document, which is empty unless it has more work than room.
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import { runnerOf } from '../../state/sites.ts'
import type { Job } from './job.ts'

/** Where a job runs, and with which others it takes turns. */
export type Placement = Pick<Job, 'id' | 'kind' | 'destination' | 'runnerKey' | 'peer'>

/** The IDs of the running jobs in each queue in which others wait. Those others may be thousands. */
export type FullQueues = Record<string, string[]>

/** The job queues that are full on each peer. The key is the peer's ID. */
export const fullQueues = new Collection<FullQueues>('job-queue')

/** Returns the name of the queue of a job. */
export function queueOf({ kind, destination }: Placement): string {
  return `${kind} ${destination}`
}

/** Returns the ID of the peer that runs a job, or null if no voter is up. */
export function peerOf(state: ClusterState, { id, runnerKey, peer }: Placement): number | null {
  return peer !== undefined ? peer : runnerOf(state, runnerKey ?? id)
}

/** Returns whether a job that is due waits for its turn. */
export function isWaiting(state: ClusterState, job: Placement): boolean {
  const running = fullQueues.get(state, `${peerOf(state, job)}`)?.[queueOf(job)]
  return running !== undefined && !running.includes(job.id)
}
