// Reports and controls data movement. `Movement` presents the pending copies as two tasks, `rebuild`
// for missing replicas and `rebalance` for healthy ones. It measures their rates, and proposes the
// operator's pause and throttle settings. The reconciler on the leader performs the moves.

import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { ProgressMeter } from '../../../common/progress-meter.ts'
import { formatSize } from '../../../common/units.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import { availableDisks, noObservations } from '../../../data/presence.ts'
import type { ClusterState, MovementRecord } from '../../../data/state.ts'
import { nextBatchAsync, type PendingCopy } from '../../../placement/index.ts'
import type { TaskView } from '../../tasks/task-view.ts'
import {
  type DiskSpaces,
  liveSpaces,
  movementFullRatio,
  usedBytesOf,
} from '../capacity/disk-space.ts'
import { movementBudget } from '../capacity/movement-budget.ts'
import { disputeObstacle } from '../disputed-pgs.ts'
import { retainedDisks, tablesWithTargets, topologyOf } from '../placement-input.ts'
import { byTables, Planner } from '../planning/planner.ts'
import { drainTasks } from './drain-tasks.ts'
import { movementLimits } from './movement-limits.ts'

/** ID of the task that stands for all movement of healthy data. */
export const rebalanceId = 'rebalance'
/** ID of the task that stands for the creation of all missing replicas. */
export const rebuildId = 'rebuild'

type MovementId = typeof rebalanceId | typeof rebuildId

interface ConcurrencyLimits {
  per_disk: number | null
  per_peer: number | null
  total: number | null
}

/** Limits on concurrent moves and on their bandwidth. A null field is left unchanged. */
export interface Throttle extends ConcurrencyLimits {
  /** Bytes per second; 0 means unlimited. */
  disk_rate?: number | null | undefined
  peer_rate?: number | null | undefined
}

/** The service behind `shoal task`. It owns a cached placement plan and the progress samples. */
export class Movement {
  readonly #cluster: ClusterPort
  readonly #spaces: () => Promise<DiskSpaces>
  readonly #clock: Clock
  readonly #planner = new Planner(byTables)
  readonly #meters = { rebuild: new ProgressMeter(), rebalance: new ProgressMeter() }

  constructor(cluster: ClusterPort, spaces: () => Promise<DiskSpaces>, clock: Clock) {
    this.#cluster = cluster
    this.#spaces = spaces
    this.#clock = clock
  }

  /** Returns the cluster-wide rebuild, rebalance and drain tasks that have work left. */
  async tasks(): Promise<TaskView[]> {
    const state = await this.#cluster.state()
    const planned = await this.#planner.plan(state)
    if ('fault' in planned) return [blockedTask(planned.fault.message)]
    const now = tablesWithTargets(state, planned.plan)
    const available = availableDisks(state, noObservations)
    const spaces = await this.#spaces()
    const space = movementBudget(
      state,
      liveSpaces(state, spaces, disk => available.has(disk)),
    )
    const steps = { ...admitNothing, ...retainedDisks(state), available, space }
    const batch = await nextBatchAsync(now, topologyOf(state), steps)
    const size = bytesPerMember(state, usedBytesOf(spaces))
    const copiesOf = (isDegraded: boolean) =>
      batch.copies.filter(one => one.isDegraded === isDegraded)
    const moving = [
      ...this.#task(rebuildId, state, copiesOf(true), size),
      ...this.#task(rebalanceId, state, copiesOf(false), size),
    ]
    // Members that only need to be dropped move no data, but a drain is not blocked while such
    // changes are pending.
    const isCopying = batch.running + batch.waiting > 0
    const isIdle = !isCopying && (batch.stuck > 0 || batch.changes.length === 0)
    const lacksSpace = moving.length > 0 && moving.every(task => task.state === 'no_space')
    const isPaused = moving.length > 0 && moving.every(task => task.state === 'paused')
    const isDisputed = moving.length > 0 && moving.every(task => task.state === 'blocked')
    const outlook = { isIdle, stranded: batch.stranded, lacksSpace, isPaused, isDisputed }
    return [...moving, ...drainTasks(state, outlook)]
  }

  /** Returns a task that has no work. It shows whether new work would be paused. */
  async idleTask(id: MovementId): Promise<TaskView> {
    const isPaused = isMovementPaused(await this.#cluster.state(), id)
    const idle = id === rebuildId ? 'no replicas are being rebuilt' : 'all data is in place'
    const paused = `paused, with no moves pending; new moves will wait for: shoal task resume ${id}`
    return {
      ...emptyTask(id, isPaused ? paused : idle),
      state: isPaused ? 'paused' : 'done',
      members_left: 0,
    }
  }

  /** Pauses or resumes the movement of healthy data. Rebuilds have a pause of their own. */
  async pause(isPaused: boolean): Promise<void> {
    const unchanged = { per_disk: null, per_peer: null, total: null }
    await this.#cluster.change(() => ({ type: 'set_movement', paused: isPaused, ...unchanged }))
  }

  /** Changes the given limits and returns the resulting settings. */
  async throttle(wanted: Throttle): Promise<MovementRecord> {
    const { per_disk, per_peer, total, disk_rate = null, peer_rate = null } = wanted
    const commands: Command[] = []
    if (per_disk !== null || per_peer !== null || total !== null)
      commands.push({ type: 'set_movement', paused: null, per_disk, per_peer, total })
    if (disk_rate !== null || peer_rate !== null)
      commands.push({ type: 'set_move_rates', disk_rate, peer_rate })
    await this.#cluster.change(() => commands)
    return this.limits()
  }

  async limits(): Promise<MovementRecord> {
    return movementLimits(await this.#cluster.state())
  }

  /** Returns the task that covers `copies`, or none if it is empty. `size` is bytes per copy. */
  #task(
    id: MovementId,
    cluster: ClusterState,
    copies: readonly PendingCopy[],
    size: number,
  ): TaskView[] {
    const members = copies.length
    const { done, total, ...measured } = this.#meters[id].sample(this.#clock.monotonicMs(), members)
    if (members === 0) return []
    if (copies.every(copy => copy.state === 'disputed'))
      return [{ ...emptyTask(id, disputeObstacle), state: 'blocked', members_left: members }]
    const running = copies.filter(copy => copy.state === 'running').length
    const unfit = copies.filter(copy => copy.state === 'no_space')
    const isPaused = isMovementPaused(cluster, id)
    const isStopped = running === 0 && (isPaused || unfit.length > 0)
    const perSecond = isStopped ? null : measured.perSecond
    const rate = perSecond === null ? null : Math.round(perSecond * size)
    const state = isPaused ? 'paused' : isStopped ? 'no_space' : 'running'
    const counts = `${running} replicas being copied, ${members - running - unfit.length} queued`
    const parts = [
      ...(state === 'no_space' ? [] : [counts, limitsText(cluster.movement, id, isPaused)]),
      ...(unfit.length === 0 ? [] : [unfitText(unfit, size)]),
    ]
    return [
      {
        id,
        kind: id,
        state,
        done: Math.round(done * size),
        total: Math.round(total * size),
        unit: 'bytes',
        message: parts.join('; '),
        rate,
        eta_seconds: perSecond ? Math.ceil(members / perSecond) : null,
        members_left: members,
      },
    ]
  }
}

/** Limits that admit no move, so that every move that has not started counts as waiting. */
const admitNothing = { perDisk: 0, perPeer: 0, total: 0 }

/**
 * Estimates the size of a replica in bytes, assuming that all PGs hold equally much. `used` maps
 * disk IDs to used bytes.
 */
export function bytesPerMember(state: ClusterState, used: ReadonlyMap<number, number>): number {
  let members = 0
  for (const { pgs } of state.policies) for (const pg of pgs) members += pg.in_sync.length
  const bytes = state.disks.reduce((sum, disk) => sum + (used.get(disk.id) ?? 0), 0)
  return members === 0 ? 0 : bytes / members
}

function isMovementPaused(state: ClusterState, id: MovementId): boolean {
  return id === rebuildId ? state.tasks.is_rebuild_paused : state.movement.paused
}

function limitsText(movement: MovementRecord, id: MovementId, isPaused: boolean): string {
  if (isPaused && id === rebuildId)
    return 'paused: only placement groups that cannot lose another member are rebuilt'
  if (isPaused) return 'paused: only degraded placement groups are rebuilt'
  return `at most ${movement.per_disk} per disk, ${movement.per_peer} per peer`
}

const disksNamedMax = 8

function unfitText(unfit: readonly PendingCopy[], size: number): string {
  const disks = [...new Set(unfit.map(copy => Number(copy.disk)))].sort((a, b) => a - b)
  const more = disks.length > disksNamedMax ? ` and ${disks.length - disksNamedMax} more` : ''
  const named = `disk${disks.length === 1 ? '' : 's'} ${disks.slice(0, disksNamedMax).join(', ')}`
  const replicas = `${unfit.length} replicas (about ${formatSize(Math.round(unfit.length * size))})`
  return `${replicas} do not fit: they would fill ${named}${more} beyond ${100 * movementFullRatio} %`
}

function blockedTask(why: string): TaskView {
  return { ...emptyTask(rebalanceId, why), state: 'blocked' }
}

function emptyTask(id: MovementId, message: string): Omit<TaskView, 'state'> {
  return {
    id,
    kind: id,
    done: 0,
    total: 0,
    unit: 'bytes',
    message,
    rate: null,
    eta_seconds: null,
    members_left: null,
  }
}

/**
 * Checks that `id` names the rebalance task, the only one that has limits.
 * @throws ShoalError `unsupported`.
 */
export function requireRebalanceTask(id: string): void {
  if (id === rebalanceId) return
  throw new ShoalError('unsupported', `${id} cannot be throttled`, {
    why: `only the task ${rebalanceId} has limits, which cover all movement of healthy data`,
    next: 'a backup, a verification or a mirror takes a --limit in its own command; most other tasks can be paused: shoal task pause --help',
  })
}
