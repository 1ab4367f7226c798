// What would be lost if disks went away: a question to the cluster state, asked before the act.
import {
  type ClusterState,
  type DiskRecord,
  type PgRecord,
  type PolicyRecord,
  width,
} from '../data/state.ts'

/**
 * For how many members of one group of a policy there are places, when some disks are gone. Asked of
 * the placement, which this room may not import.
 */
export type MaxReplicasQuery = (
  state: ClusterState,
  gone: ReadonlySet<number>,
) => (policy: PolicyRecord) => number

export interface RemovalLoss {
  /** Placement groups of which nothing as new could be had without them. */
  lost: number
  /** Placement groups that would have fewer copies than their policy wants. */
  degraded: number
  /** Of these, the ones that would stay short: no other disk may take the place. */
  stuck: number
  policies: string[]
}

/** `there`: disks whose copies can be had now, as `disksThere` finds them. */
export function assessRemoval(
  state: ClusterState,
  disks: ReadonlySet<number>,
  there: ReadonlySet<number>,
  maxReplicasWithout: MaxReplicasQuery,
): RemovalLoss {
  const loss: RemovalLoss = { lost: 0, degraded: 0, stuck: 0, policies: [] }
  const away = state.disks.map(disk => disk.id).filter(id => !there.has(id))
  // Nothing is filled on a disk that is away.
  const placesOf = maxReplicasWithout(state, new Set([...disks, ...away]))
  const out = state.disks.filter(disk => disk.state === 'out').map(disk => disk.id)
  const going = new Set([...disks, ...out])
  for (const policy of state.policies) {
    const touched = policy.pgs.filter(pg => pg.members.some(disk => disks.has(disk)))
    if (touched.length === 0) continue
    loss.policies.push(policy.name)
    loss.degraded += touched.length
    loss.lost += touched.filter(pg => losesNewest(pg, disks, there)).length
    const places = placesOf(policy)
    loss.stuck += touched.filter(pg => staysShort(pg, going, places, width(policy))).length
  }
  return loss
}

/** Whether it ends with fewer copies than it has now, of those that it shall have. */
function staysShort(
  { members }: PgRecord,
  going: ReadonlySet<number>,
  places: number,
  wanted: number,
): boolean {
  const left = members.filter(disk => !going.has(disk)).length
  return Math.max(left, places) < Math.min(members.length, wanted)
}

/** Where no copy in sync can be had, AN OLDER ONE MAY BE ALL THAT IS LEFT. */
function losesNewest(
  { in_sync, out }: PgRecord,
  disks: ReadonlySet<number>,
  there: ReadonlySet<number>,
): boolean {
  const worthless = new Set(out.filter(one => one.full).map(one => one.disk))
  const isLeft = (disk: number) => there.has(disk) && !disks.has(disk) && !worthless.has(disk)
  if (in_sync.some(isLeft)) return false
  const older = out.filter(one => !one.full).map(one => one.disk)
  return [...in_sync, ...older].some(disk => disks.has(disk))
}

export interface RemoveCheck {
  safe: boolean
  /** What would be lost or missing, in sentences; empty when it is safe. */
  reasons: string[]
}

/** `there`: disks whose copies can be had now. */
export function safeToRemove(
  state: ClusterState,
  disk: DiskRecord,
  there: ReadonlySet<number>,
  maxReplicasWithout: MaxReplicasQuery,
): RemoveCheck {
  const loss = assessRemoval(state, new Set([disk.id]), there, maxReplicasWithout)
  const { lost, degraded, stuck } = loss
  const reasons: string[] = []
  if (!state.reachable) reasons.push('no leader can be reached: what lies on it may have changed')
  if (lost > 0) reasons.push(`${lost} placement groups have no other copy that is in sync`)
  if (lost > 0) return { safe: false, reasons }
  if (stuck > 0)
    reasons.push(
      `${stuck} placement groups have a copy on it, and no other disk may take its place`,
    )
  if (degraded > stuck)
    reasons.push(
      `${degraded - stuck} placement groups have a copy on it: ` +
        `shoal disk drain ${disk.id} moves them first`,
    )
  return { safe: reasons.length === 0, reasons }
}
