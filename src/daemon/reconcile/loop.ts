// Drives the reconciler: each pass reads the cluster state, calls `decide`, and proposes the
// resulting commands. A pass runs after every change and also on a timer, because absences and
// backoffs expire without an event. `Control` owns the loop.

import type { Clock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { type Command, pgResults } from '../../data/command.ts'
import { closedDisks, downDisks, isDrainingOrOut } from '../../data/presence.ts'
import type { DataStatus } from '../../data/protocol.ts'
import { SessionFilter } from '../../data/sessions.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Batch, SpaceBudget } from '../../placement/index.ts'
import {
  disksInJoinBackoff,
  flapBackoffs,
} from '../../services/cluster/availability/resync-backoff.ts'
import {
  type DiskSpaces,
  liveSpaces,
  usedBytesOf,
} from '../../services/cluster/capacity/disk-space.ts'
import type { DiskQueues } from '../../services/cluster/peer-reports.ts'
import { byTopology, Planner } from '../../services/cluster/planning/planner.ts'
import { automaticStep } from '../../services/cluster/policies/default-policy.ts'
import { refuseOversizedSplit } from '../../services/cluster/policies/split-room.ts'
import { AbsenceTracker, countOverdueDisks } from './absences.ts'
import { decide, type Limits, presentDisks, type ReconcileInput } from './decide.ts'
import { fillIntervalMs } from './fill-factors.ts'
import { LivenessTracker } from './liveness.ts'
import { RecentCopies } from './recent-copies.ts'
import { volumesWithoutSpace } from './reversals.ts'
import { batchOf } from './tables.ts'

/**
 * The factor by which the time between two passes is longer on a follower, and on a leader with
 * nothing pending.
 */
const idleFactor = 10
/** The factor by which the time between two passes is shorter while each of them makes progress. */
const busyFactor = 10
/**
 * The fraction of one core that the reconciler may use while it runs its passes in quick
 * succession.
 */
const busyShare = 1 / 5

/** Dependencies of `ReconcileLoop`. `intervalMs` is the normal time between passes. */
export interface ReconcileInit {
  clock: Clock
  log: Log
  loops: Loops
  limits: Limits
  intervalMs: number
  /** Returns the last reported space of the disks. */
  spaces: () => Promise<DiskSpaces>
  queues?: () => Promise<DiskQueues>
  storeStates: () => Promise<ReadonlyMap<number, string>>
}

/**
 * Runs the reconciler periodically. It keeps the cached placement plan, and tracks which peers are
 * alive or absent.
 */
export class ReconcileLoop {
  readonly #cluster: ClusterPort
  readonly #init: ReconcileInit
  readonly #sessionFilter = new SessionFilter()
  readonly #sessions = new LivenessTracker()
  readonly #absences = new AbsenceTracker()
  readonly #copies = new RecentCopies()
  readonly #planner = new Planner(byTopology)
  /** When the last pass started. */
  #lastMs = Number.NEGATIVE_INFINITY
  /** The time between the last pass and the next. */
  #pauseMs: number
  /**
   * The shortest pause before the pass that follows a change of the state. It is shorter while a
   * finished join may make room for the next.
   */
  #changePauseMs = Number.POSITIVE_INFINITY
  /** Summary of the last input that produced no commands. The same input is not planned again. */
  #settled = ''
  /** When disk usage was last checked; undefined while this peer is not the leader. */
  #fillCheckMs: number | undefined

  constructor(cluster: ClusterPort, init: ReconcileInit) {
    this.#cluster = cluster
    this.#init = init
    this.#pauseMs = init.intervalMs
    init.loops.follow(cluster, {
      task: 'reconcile the cluster',
      on: 'leader',
      pass: state => this.#pass(state),
      onFollower: state => this.#follow(state),
      retryMs: init.intervalMs,
      gapMs: () => Math.min(this.#pauseMs, this.#changePauseMs),
    })
  }

  #beginPass(): void {
    this.#lastMs = this.#init.clock.monotonicMs()
    this.#pauseMs = this.#init.intervalMs
    this.#changePauseMs = Number.POSITIVE_INFINITY
  }

  /** Keeps counting the absences on a follower, and returns the time until the next pass. */
  #follow(state: ClusterState): number {
    this.#beginPass()
    this.#planner.forget()
    this.#absences.update(state, this.#lastMs, state.time_ms)
    this.#copies.forget()
    this.#fillCheckMs = undefined
    return this.#pauseMs * idleFactor
  }

  async #pass(state: ClusterState): Promise<number> {
    this.#beginPass()
    const isIdle = await this.#reconcile(state)
    return this.#pauseMs * (isIdle ? idleFactor : 1)
  }

  /** Runs one pass of the reconciler. Returns true if nothing depends on the passage of time. */
  async #reconcile(state: ClusterState): Promise<boolean> {
    const askedMs = this.#init.clock.monotonicMs()
    const status = await this.#cluster.data.request('status.get', {})
    const reported = status.sessions ?? []
    const sessions = this.#sessions.update(
      this.#sessionFilter.apply(reported, askedMs, this.#init.clock.monotonicMs()),
    )
    const nowMs = await this.#cluster.nowMs()
    const absences = this.#absences.update(state, this.#init.clock.monotonicMs(), nowMs)
    await this.#proposeAll(this.#absences.record(state))
    const liveness = sessions.map(one => `${one.peer}:${one.isLive}`)
    const { backoffMsMax } = this.#init.limits
    const withoutRoom = disksInJoinBackoff(state, nowMs, backoffMsMax)
    const backoffs = flapBackoffs(state, nowMs, backoffMsMax).length + withoutRoom.size
    const leaving = await this.#leavingStoreStates(state)
    const summary = [
      state.index,
      ...liveness,
      countOverdueDisks(state, absences),
      backoffs,
      ...leaving,
    ].join(' ')
    const isFillCheckDue = this.#isFillCheckDue()
    if (summary === this.#settled && !isFillCheckDue) {
      this.#awaitJoins(state)
      return backoffs + leaving.length === 0 && isAllUp(state, status)
    }
    const storeStates = await this.#init.storeStates()
    const present = presentDisks(state, sessions, storeStates)
    const spaces = await this.#init.spaces()
    const live = liveSpaces(state, spaces, id => present.has(id))
    const budget = this.#copies.budget(state, live, this.#init.clock.monotonicMs())
    const batch = await this.#batch(state, present, withoutRoom, budget)
    const usedBytes = isFillCheckDue ? usedBytesOf(spaces) : null
    const queues = isFillCheckDue ? await this.#init.queues?.() : undefined
    const { suspended } = budget
    const input = { state, sessions, batch, nowMs, absences, usedBytes, storeStates, suspended }
    const commands = await this.#decide({ ...input, queues, spaces })
    // A store opens without any change of the cluster state, so keep polling while one that should
    // be serving is closed.
    const awaitsStore = hasClosedStore(state, storeStates)
    // Usage also changes outside the cluster state, and it can suspend or resume a copy.
    const watchesSpace =
      batch?.copies.some(copy => copy.state === 'running' || copy.state === 'no_space') === true ||
      volumesWithoutSpace(state).length > 0 ||
      automaticStep(state, spaces)?.postponed?.obstacle === 'unknown_space'
    this.#settled = commands.length === 0 && !awaitsStore && !watchesSpace ? summary : ''
    if (await this.#proposeAll(commands)) this.#pauseMs = this.#busyPauseMs()
    else if (commands.length === 0) this.#awaitJoins(state)
    return false
  }

  /** Calls `decide`, and repeats that without any split for which a disk has no room. */
  async #decide(input: ReconcileInput): Promise<Command[]> {
    const unsplittable = new Set<number>()
    for (;;) {
      const commands = decide({ ...input, unsplittable }, this.#init.limits)
      const split = commands.find(command => command.type === 'grow_policy')
      try {
        await refuseOversizedSplit(this.#cluster, input.state, commands)
        return commands
      } catch (thrown) {
        if (!split || !(thrown instanceof ShoalError) || thrown.code !== 'no_space') throw thrown
        this.#init.log.info({ policy: split.policy, why: thrown.why }, 'split postponed')
        unsplittable.add(split.policy)
      }
    }
  }

  /** Lets the end of a running join start the next pass quickly, so that its disk is not left idle. */
  #awaitJoins(state: ClusterState): void {
    if (state.policies.some(policy => policy.pgs.some(pg => pg.joining !== null)))
      this.#changePauseMs = this.#busyPauseMs()
  }

  /**
   * Returns the store states of draining and `out` disks. A stall or a recovery of such a disk does
   * not show in the cluster state; only its peer reports it.
   */
  async #leavingStoreStates(state: ClusterState): Promise<(string | undefined)[]> {
    const leaving = state.disks.filter(disk => isDrainingOrOut(disk.state))
    if (leaving.length === 0) return []
    const states = await this.#init.storeStates()
    return leaving.map(disk => states.get(disk.id))
  }

  /**
   * Proposes the commands in order, and returns whether the next pass may follow quickly. After any
   * rejection it waits the full interval, even if other commands were accepted.
   */
  async #proposeAll(commands: readonly Command[]): Promise<boolean> {
    let isAccepted = true
    let isProgressing = commands.length > 0
    for (const command of commands) {
      // An event describes the preceding command, so it is dropped if that was rejected.
      if (command.type === 'record_event' && !isAccepted) continue
      isAccepted = await this.#propose(command)
      isProgressing &&= isAccepted
    }
    return isProgressing
  }

  /** Proposes one command, and returns whether it changed anything. */
  async #propose(command: Command): Promise<boolean> {
    try {
      // The plan rests on what the cluster observes, which no transaction guards. Its commands name the
      // epochs that they expect, and the next pass corrects the others.
      const results = pgResults((await this.#cluster.change(() => command))!)
      const refused = results.filter(one => one.result === 'refused').length
      this.#init.log.info({ command: command.type, groups: results.length, refused }, 'proposed')
      return refused === 0 || refused < results.length
    } catch (thrown) {
      if (!(thrown instanceof ShoalError)) throw thrown
      this.#init.log.info({ command: command.type, why: thrown.message }, 'proposal rejected')
      return false
    }
  }

  #busyPauseMs(): number {
    const { clock, intervalMs } = this.#init
    const tookMs = clock.monotonicMs() - this.#lastMs
    return Math.min(intervalMs, Math.max(intervalMs / busyFactor, tookMs / busyShare))
  }

  #isFillCheckDue(): boolean {
    const nowMs = this.#init.clock.monotonicMs()
    this.#fillCheckMs ??= nowMs
    if (nowMs - this.#fillCheckMs < fillIntervalMs) return false
    this.#fillCheckMs = nowMs
    return true
  }

  async #batch(
    state: ClusterState,
    there: ReadonlySet<number>,
    withoutRoom: ReadonlySet<number>,
    space: SpaceBudget,
  ): Promise<Batch | null> {
    const planned = await this.#planner.plan(state)
    if ('plan' in planned) return batchOf(state, planned.plan, there, withoutRoom, space)
    // `shoal status` shows this to the operator, with advice.
    this.#init.log.warn({ why: planned.fault.message }, 'placement planning failed')
    return null
  }
}

function hasClosedStore(state: ClusterState, storeStates: ReadonlyMap<number, string>): boolean {
  const seen = {
    isPeerUnreachable: () => false,
    storeState: (disk: number) => storeStates.get(disk),
  }
  const away = downDisks(state)
  const closed = closedDisks(state, seen)
  return state.disks.some(({ id, state }) => state !== 'out' && closed.has(id) && !away.has(id))
}

function isAllUp(state: ClusterState, { sessions }: DataStatus): boolean {
  const out = new Set(state.peers.filter(peer => peer.state === 'out').map(peer => peer.id))
  const isUp = state.peers_down.length === 0 && state.disks_down.length === 0
  return isUp && (sessions ?? []).every(one => one.state === 'live' || out.has(one.peer))
}
