// Presents the replicas that catch up after an absence as one task. The replicas that are copied in
// full belong to the rebuild or the rebalance (movement.ts).
import { needsFullRebuild } from '../../../common/shards.ts'
import { formatSize } from '../../../common/units.ts'
import { downDisks } from '../../../data/presence.ts'
import type { DataStatus, JoinProgress } from '../../../data/protocol.ts'
import type { ClusterState, PgRecord } from '../../../data/state.ts'
import type { TaskView } from '../../tasks/task-view.ts'

/**
 * Returns the task `resync` while a disk catches up. Its progress is the share of the replicas on those
 * disks that are in sync. The bytes that a replica lacks are known only once its join has begun.
 */
export function resyncTasks(state: ClusterState, data: Pick<DataStatus, 'joins'>): TaskView[] {
  const pgs = state.policies.flatMap(policy => policy.pgs)
  const pgOf = ({ policy, index }: JoinProgress) =>
    state.policies.find(one => one.id === policy)?.pgs[index]
  const away = downDisks(state)
  const catchesUp = (pg: PgRecord | undefined, disk: number) => !away.has(disk) && isStale(pg, disk)
  const joins = data.joins.filter(join => catchesUp(pgOf(join), join.disk))
  // Without a leader, the state keeps the joins of peers that have stopped since.
  const joining = (state.reachable ? pgs : []).flatMap(pg =>
    pg.joining && catchesUp(pg, pg.joining.disk) ? pg.joining.disk : [],
  )
  const disks = [...new Set([...joining, ...joins.map(join => join.disk)])].sort((a, b) => a - b)
  if (disks.length === 0) return []
  const count = (isMeant: (pg: PgRecord, disk: number) => boolean) =>
    sum(disks, disk => pgs.filter(pg => isMeant(pg, disk)).length)
  const [left, inSync] = [count(isStale), count((pg, disk) => pg.in_sync.includes(disk))]
  const measured = joins.filter(join => !join.lists_more && join.total > 0)
  const copied = sum(measured, join => join.done / join.total)
  const rate = sum(joins, join => (join.running_ms > 0 ? (1000 * join.done) / join.running_ms : 0))
  const bytesLeft = sum(joins, join => join.total - join.done)
  const isAllKnown = measured.length === left
  const amount =
    bytesLeft > 0 ? `; ${isAllKnown ? '' : 'at least '}${formatSize(bytesLeft)} to copy` : ''
  const replicas = left === 1 ? '1 replica is' : `${left} replicas are`
  return [
    {
      id: 'resync',
      kind: 'resync',
      state: 'running',
      done: Math.floor((100 * (inSync + copied)) / (inSync + left)),
      total: 100,
      unit: 'percent',
      message: `${replicas} catching up on disk${disks.length === 1 ? '' : 's'} ${disks.join(', ')}${amount}`,
      rate: null,
      eta_seconds: isAllKnown && rate > 0 ? Math.ceil(bytesLeft / rate) : null,
      members_left: left,
    },
  ]
}

function isStale(pg: PgRecord | undefined, disk: number): boolean {
  if (!pg?.members.includes(disk)) return false
  return !pg.in_sync.includes(disk) && !needsFullRebuild(pg, disk)
}

function sum<T>(items: readonly T[], termOf: (item: T) => number): number {
  return items.reduce((all, one) => all + termOf(one), 0)
}
