// Reports and controls data movement. `Movement` presents all pending moves as the single
// `rebalance` task, measures its rate, and proposes the operator's pause and throttle settings. The
// reconciler on the leader performs the moves.
import type { Clock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { availableDisks, noObservations } from '../../data/presence.ts'
import type { ClusterState, MovementRecord } from '../../data/state.ts'
import { type Batch, nextBatchAsync } from '../../placement/index.ts'
import { retainedDisks, tablesWithTargets, topologyOf } from '../planning/placement-input.ts'
import type { UsedBytes } from '../planning/placement-service.ts'
import { byTables, Planner } from '../planning/planner.ts'
import { drainTasks } from './drain-tasks.ts'
import { ProgressMeter } from './progress-meter.ts'
import type { TaskView } from './task-view.ts'

/** ID of the task that stands for all data movement. */
export const rebalanceId = 'rebalance'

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

/** The service resyncs `shoal task`. It owns a cached placement plan and the progress samples. */
export class Movement {
  readonly #cluster: ClusterPort
  readonly #usedBytes: UsedBytes
  readonly #clock: Clock
  readonly #planner = new Planner(byTables)
  readonly #meter = new ProgressMeter()

  constructor(cluster: ClusterPort, usedBytes: UsedBytes, clock: Clock) {
    this.#cluster = cluster
    this.#usedBytes = usedBytes
    this.#clock = clock
  }

  /**
   * Returns the cluster-wide rebalance task and the drain tasks; none if there is nothing to move.
   */
  async tasks(): Promise<TaskView[]> {
    const state = await this.#cluster.state()
    const planned = await this.#planner.plan(state)
    if ('fault' in planned) return [blockedTask(planned.fault.message)]
    const now = tablesWithTargets(state, planned.plan)
    const available = availableDisks(state, noObservations)
    const steps = { ...admitNothing, ...retainedDisks(state), available }
    const batch = await nextBatchAsync(now, topologyOf(state), steps)
    const resyncs = countResyncs(state, available)
    const moving = this.#rebalance(state, batch, resyncs, await this.#usedBytes())
    // Members that only need to be dropped move no data, but a drain is not blocked while such
    // changes are pending.
    const isCopying = batch.running + batch.waiting > 0
    const isIdle = !isCopying && (batch.stuck > 0 || batch.changes.length === 0)
    return [...moving, ...drainTasks(state, isIdle, batch.stranded)]
  }

  /** Returns the rebalance task for an idle cluster, which shows whether movement is paused. */
  async idleTask(): Promise<TaskView> {
    const { movement } = await this.#cluster.state()
    const paused =
      'paused, with no moves pending; new moves will wait for: shoal task resume rebalance'
    return {
      ...emptyTask(movement.paused ? paused : 'all data is in place'),
      state: movement.paused ? 'paused' : 'done',
      members_left: 0,
    }
  }

  /** Pauses or resumes the movement of healthy data. Rebuilds are never paused. */
  async pause(isPaused: boolean): Promise<void> {
    await this.#set({ per_disk: null, per_peer: null, total: null }, isPaused)
  }

  /** Changes the given limits and returns the resulting settings. */
  async throttle(wanted: Throttle): Promise<MovementRecord> {
    const { per_disk, per_peer, total, disk_rate = null, peer_rate = null } = wanted
    if (per_disk !== null || per_peer !== null || total !== null)
      await this.#set({ per_disk, per_peer, total }, null)
    if (disk_rate !== null || peer_rate !== null)
      await this.#cluster.propose({ type: 'set_move_rates', disk_rate, peer_rate })
    return (await this.#cluster.state()).movement
  }

  /** Returns the average size of a replica in bytes. */
  async memberBytes(): Promise<number> {
    return bytesPerMember(await this.#cluster.state(), await this.#usedBytes())
  }

  async limits(): Promise<MovementRecord> {
    return (await this.#cluster.state()).movement
  }

  async #set(wanted: ConcurrencyLimits, paused: boolean | null): Promise<void> {
    await this.#cluster.propose({ type: 'set_movement', paused, ...wanted })
  }

  #rebalance(
    state: ClusterState,
    batch: Batch,
    resyncs: number,
    used: ReadonlyMap<number, number>,
  ): TaskView[] {
    // The batch was computed with limits of zero, so every move that is not running is waiting.
    const running = Math.max(0, batch.running - resyncs)
    const members = running + batch.waiting
    const nowMs = this.#clock.monotonicMs()
    const { done, total, ...measured } = this.#meter.sample(nowMs, members)
    if (members === 0) return []
    const perSecond = state.movement.paused && running === 0 ? null : measured.perSecond
    const size = bytesPerMember(state, used)
    const rate = perSecond === null ? null : Math.round(perSecond * size)
    return [
      {
        id: rebalanceId,
        kind: 'rebalance',
        state: state.movement.paused ? 'paused' : 'running',
        done: Math.round(done * size),
        total: Math.round(total * size),
        unit: 'bytes',
        message: messageOf(state.movement, { ...batch, running }),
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
 * ConcurrencyLimits the returning members that only need a resync of recent changes. They must not be counted
 * as full replicas: each resync is a separate task, with the size that its store listed.
 */
function countResyncs(state: ClusterState, there: ReadonlySet<number>): number {
  let count = 0
  for (const { pgs } of state.policies)
    for (const { out, in_sync } of pgs)
      for (const { disk, full } of out)
        if (!full && there.has(disk) && !in_sync.includes(disk)) count++
  return count
}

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

function messageOf(movement: MovementRecord, batch: Pick<Batch, 'running' | 'waiting'>): string {
  const counts = `${batch.running} replicas being copied, ${batch.waiting} queued`
  if (movement.paused) return `${counts}; paused: only degraded placement groups are rebuilt`
  return `${counts}; at most ${movement.per_disk} per disk, ${movement.per_peer} per peer`
}

function blockedTask(why: string): TaskView {
  return { ...emptyTask(why), state: 'blocked' }
}

function emptyTask(message: string): Omit<TaskView, 'state'> {
  return {
    id: rebalanceId,
    kind: 'rebalance',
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
 * Checks that `id` names the rebalance task, the only one that can be paused or throttled.
 * @throws ShoalError `unsupported`.
 */
export function requireRebalanceTask(id: string): void {
  if (id === rebalanceId) return
  throw new ShoalError('unsupported', `${id} cannot be paused or throttled individually`, {
    why: 'all movement of healthy data is a single task, and rebuilds are never paused',
    next: `shoal task pause ${rebalanceId}`,
  })
}
