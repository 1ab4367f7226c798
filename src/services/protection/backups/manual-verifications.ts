// Records the verifications that an operator's request runs, so that every peer lists them as tasks. Unlike
// a job, such a verification ends with its request, so its record expires unless it is renewed.
import { whileTicking } from '../../../common/ticking.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { Collection } from '../../../data/documents.ts'
import type { ClusterState } from '../../../data/state.ts'
import type { SiteContext } from '../jobs/job.ts'

/** The interval between two renewals of a record. A shorter verification gets none. */
const renewalMs = 3_000
/** For how long a record outlives a peer that has stopped renewing it. */
const lifetimeMs = 5 * renewalMs

/** A running verification of the backups of one volume. */
export interface ManualVerification {
  target: string
  volume: string
  /** The ID of the peer that runs it. */
  peer: number
  /** The stored bytes that have been read, and those of all its backups. */
  progress: { done: number; total: number }
  /** The cluster time at which the record expires. */
  until_ms: number
}

/** The records, by `VOLUME@TARGET`. */
const records = new Collection<ManualVerification>('backup-manual-verification')

/** Returns the verifications that are running at the cluster time `nowMs`. */
export function manualVerifications(state: ClusterState, nowMs: number): ManualVerification[] {
  return [...records.all(state).values()].filter(one => isCurrent(one, nowMs))
}

/**
 * Runs `work`, and keeps its record meanwhile. A failure to write that is ignored, because a verification
 * needs no leader.
 */
export async function whileRecorded<T>(
  { cluster, selfId }: SiteContext,
  subject: Pick<ManualVerification, 'target' | 'volume' | 'progress'>,
  work: () => Promise<T>,
): Promise<T> {
  const name = `${subject.volume}@${subject.target}`
  let mayExist = false
  const renew = async () => {
    mayExist = true
    const until_ms = (await cluster.nowMs()) + lifetimeMs
    await replace(cluster, name, { ...subject, peer: selfId()!, until_ms })
  }
  try {
    return await whileTicking(renewalMs, renew, work)
  } finally {
    if (mayExist) await replace(cluster, name, undefined).catch(() => undefined)
  }
}

/** Sets or deletes one record, and deletes those that have expired. */
async function replace(
  cluster: ClusterPort,
  name: string,
  record: ManualVerification | undefined,
): Promise<void> {
  const nowMs = await cluster.nowMs()
  await cluster.change(state => {
    const expired = [...records.all(state)].filter(
      ([other, one]) => other !== name && !isCurrent(one, nowMs),
    )
    const deletions = expired.map(([other]) => records.write(state, other, undefined))
    return [records.write(state, name, record), ...deletions]
  })
}

/** A record from far in the future was written before the cluster time was set back. */
function isCurrent({ until_ms }: ManualVerification, nowMs: number): boolean {
  return nowMs < until_ms && until_ms <= nowMs + 2 * lifetimeMs
}
