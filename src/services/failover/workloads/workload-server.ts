// Decides when a workload may run on this peer (docs/internals/failover.md, rules W1 to W4 and F5).
// Everything that touches the machine is behind `WorkloadHost`, so the simulator runs this code.
import { isDeepStrictEqual } from 'node:util'
import { type Clock, poll } from '../../../common/clock.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { invariant } from '../../../common/invariant.ts'
import type { Log } from '../../../common/log.ts'
import { mutant } from '../../../common/mutants.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { attachmentOn, type Candidate, type ClusterState, peerName } from '../../../data/state.ts'
import { whyIsolated } from '../../../state/exports/client-networks.ts'
import { candidateState, reportOf } from '../../../state/exports/services.ts'
import {
  isShare,
  type Profile,
  type Workload,
  type WorkloadSettings,
  workloadsOf,
  workloadWrite,
} from '../../../state/exports/workloads.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { fenceWaitMs, isLeaving, stopLimitMs } from '../plan.ts'
import { describe } from '../runner.ts'
import type { Server, ServiceContext } from '../servers/server.ts'
import { FailureCount, type Observation, Supervisor } from '../supervisor.ts'

/** The properties of a workload that never change. */
export type WorkloadSpec = Omit<
  WorkloadSettings,
  'access' | 'share' | 'probe' | 'unsupervised_until_ms'
>

/**
 * What a workload does on a machine. It is `running` once its start has returned, whatever has become of its
 * processes, and `exited` after an orderly stop. `ending` lasts from a kill until nothing of it is left.
 */
export type RunState = 'stopped' | 'starting' | 'running' | 'paused' | 'exited' | 'ending'

/** One workload on one machine. Only `attach`, `setUp` and `tearDown` may block. Times are monotonic. */
export interface WorkloadHost
  extends Pick<
    Server,
    'whyUnfit' | 'whyLimited' | 'whyImpaired' | 'isRepairable' | 'network' | 'offlineWork'
  > {
  readonly state: RunState
  /** Whether the machine pauses it at the deadline, instead of killing it. It is known after `setUp`. */
  readonly canPause: boolean
  /** What a standby should have too; null until the workload has worked. */
  readonly profile?: Profile | null
  /** Applies the current settings to a workload that is `running`. It may kill it, for a restart. */
  follow?(context: ServiceContext): Promise<void>
  /** Returns the last known health of a workload that is `running` or has `exited`. */
  observe(probe: string | undefined): Observation
  /** Attaches all volumes, which fences a holder whose lease is over. */
  attach(): Promise<void>
  /**
   * Does the `offlineWork`, which `signal` interrupts, and mounts the volumes. `isFirst` means that no former
   * owner can answer at its address.
   */
  setUp(isFirst: boolean, context: ServiceContext, signal: AbortSignal): Promise<void>
  /** Begins the start. At `untilMs` the machine stops it and drops its address, without this process. */
  start(untilMs: number, context: ServiceContext): Promise<void>
  /** Postpones that deadline, unless the workload has been killed. */
  extend(untilMs: number, state: ClusterState): Promise<void>
  /** Begins an orderly stop. Without this method, the workload is killed at once. */
  askToStop?(): void
  kill(): Promise<void>
  tearDown(isDeviceGone: boolean): Promise<void>
  /** Undoes what the machine keeps while it is a candidate. */
  remove?(): Promise<void>
}

/** Dependencies of `WorkloadServer`. */
export interface WorkloadServerInit {
  identity: string
  spec: WorkloadSpec
  host: WorkloadHost
  /** Returns which file system of the volumes with these IDs is full, or null (rule W10). */
  whyFull?: (volumes: readonly number[]) => string | null
  cluster: ClusterPort
  selfId: () => number | null
  holdMs: number
  clock: Clock
  log: Log
}

const exitPollMs = 50
/** The end of a wait is awaited exactly, because the runner repeats a start only each second. */
const finalWaitMs = 2_000
/** A daemon that is stopped has 20 s to hand its services over. */
const hurriedStopMs = 15_000

/** Owns this peer's permission to run one workload. */
export class WorkloadServer implements Server {
  readonly #init: WorkloadServerInit
  readonly #supervisor: Supervisor
  readonly #interruptions = new FailureCount()
  /** Whether the last renewal of the permission came too late. */
  #isInterrupted = false
  #permittedUntilMs = 0
  /** The generations of this peer's attachments, and when it first had all of them. */
  #fence: { generations: string; atMs: number } | null = null
  #isSetUp = false
  #stopBeganMs: number | null = null
  #isRestarting = false
  #isPublishing = false
  /** Why the last extension has failed. */
  #fault: ShoalError | null = null
  /** Why the workload has last been found not to work; null while it works. */
  #trouble: string | null = null
  /** The probe with which it has last been judged. */
  #probe: string | undefined
  /** A failed start that the record does not have yet. */
  #failedStart: string | null = null

  constructor(init: WorkloadServerInit) {
    this.#init = init
    this.#supervisor = new Supervisor(init.holdMs)
  }

  get network() {
    return this.#init.host.network
  }

  get pausesItself(): boolean {
    return this.#init.host.canPause
  }

  whyLimited(): string | null {
    return this.#init.host.whyLimited?.() ?? null
  }

  whyWaiting(): string | null {
    return this.#trouble
  }

  whyUnfit(state: ClusterState): Promise<string | null> {
    return this.#init.host.whyUnfit(state)
  }

  whyImpaired(): Promise<string | null> {
    return this.#init.host.whyImpaired()
  }

  isRepairable(): Promise<boolean> {
    return this.#init.host.isRepairable()
  }

  offlineWork(context: ServiceContext): string | null {
    return this.#init.host.offlineWork?.(context) ?? null
  }

  /** Rule W2. It does not depend on the owner, because a former one needs time for an orderly stop. */
  async renew(state: ClusterState, untilMs: number | null): Promise<void> {
    const { host, selfId, holdMs } = this.#init
    const record = this.#recordIn(state)
    // Rule S8.
    const holder =
      record && isShare(record) ? { peer: record.owner, hold_ms: holdMs } : record?.holder
    let isPermitted = holder?.peer === selfId() && this.#generationsIn(state) !== null
    if (mutant('RunsAfterFence')) isPermitted = true
    // A successor waits only for the hold time in the record.
    let shorteningMs = Math.max(0, holdMs - (holder?.hold_ms ?? holdMs))
    if (mutant('OutlastsItsClaim')) shorteningMs = 0
    const formerUntilMs = this.#permittedUntilMs
    this.#permittedUntilMs = isPermitted && untilMs !== null ? untilMs - shorteningMs : 0
    this.#fault = null
    if (this.#permittedUntilMs > formerUntilMs && formerUntilMs > 0)
      this.#checkRenewal(state, formerUntilMs)
    if (!this.#isActive) return
    try {
      if (!isPermitted) await host.kill()
      else if (untilMs !== null) await host.extend(this.#permittedUntilMs, state)
    } catch (thrown) {
      this.#fault = toShoalError(thrown)
    }
  }

  /**
   * Logs a renewal that came after the deadline, because the guard acts without this process. A peer at
   * which that recurs gives the workload up, if a standby can take it (rule F5).
   */
  #checkRenewal(state: ClusterState, deadlineMs: number): void {
    const { host, spec, clock, log } = this.#init
    const late_ms = Math.round(clock.monotonicMs() - deadlineMs)
    const wasInterrupted = this.#isInterrupted
    this.#isInterrupted = late_ms > 0 && ['paused', 'ending'].includes(host.state)
    if (!this.#isInterrupted || wasInterrupted) return
    log.warn(
      { service: spec.name, late_ms },
      'a service was interrupted, because this peer or the leader was too slow to renew its permission',
    )
    const record = this.#recordIn(state)!
    const hasStandby = record.settings.candidates.some(
      ({ peer }) => candidateState(state, record, peer) === 'standby',
    )
    if (this.#interruptions.add(clock.monotonicMs()) && hasStandby)
      this.#fault = new ShoalError('io', 'it is too slow to renew the permission of the service')
  }

  /** The fence protects the volumes, so they are mounted during the wait of rule W1. */
  async prepare(context: ServiceContext, signal: AbortSignal): Promise<void> {
    const { host, cluster, clock } = this.#init
    const record = context.service as Workload
    await host.attach()
    await cluster.catchUp()
    const { startMs } = this.#standing(await cluster.state())
    signal.throwIfAborted()
    if (this.offlineWork(context) !== null) this.#isSetUp = false
    const isFirst = !record.has_served && record.holder === null
    if (!this.#isSetUp) await this.#setUp(isFirst, context, signal)
    this.#isSetUp = true
    if (isShare(record)) return
    const waitMs = startMs - clock.monotonicMs()
    if (waitMs > 0 && waitMs < finalWaitMs)
      await new Promise<void>(end => clock.after(waitMs + 1, end))
    signal.throwIfAborted()
    await this.#claim()
  }

  /** Rule W8. A peer waits for its package manager only if no standby could start the workload instead. */
  async #setUp(isFirst: boolean, context: ServiceContext, signal: AbortSignal): Promise<void> {
    try {
      await this.#init.host.setUp(isFirst, context, signal)
    } catch (thrown) {
      const { state, service } = context
      const isFree = ({ peer }: Candidate) =>
        peer !== service.owner &&
        candidateState(state, service, peer) === 'standby' &&
        reportOf(service, peer)!.error === null &&
        whyIsolated(state, service, peer) === null &&
        !isLeaving(state, peer, state.time_ms)
      const isWaiting = toShoalError(thrown).data?.is_changing_packages === true
      if (!isWaiting || !service.settings.candidates.some(isFree)) throw thrown
      throw new ShoalError('refused', 'its package manager is at work, so another peer takes over')
    }
  }

  /**
   * Returns the record, and the monotonic time from which no other peer runs the workload (rule W1).
   * @throws ShoalError `busy` unless this peer is the owner, and has all volumes.
   */
  #standing(state: ClusterState): { record: Workload; startMs: number } {
    const { selfId, clock } = this.#init
    const [record, generations] = [this.#recordIn(state), this.#generationsIn(state)]
    if (!record || record.owner !== selfId() || generations === null)
      throw new ShoalError('busy', 'it has lost the service or one of its volumes')
    if (this.#fence?.generations !== generations)
      this.#fence = { generations, atMs: clock.monotonicMs() }
    if (mutant('StartsAtFence')) this.#fence.atMs = 0
    const former = record.holder?.peer === selfId() ? null : record.holder
    return { record, startMs: former ? this.#fence.atMs + fenceWaitMs(former.hold_ms) : 0 }
  }

  /** Rule W1. @throws ShoalError `busy` while the workload may be running on another peer. */
  async #claim(): Promise<void> {
    const { host, cluster, selfId, clock, holdMs } = this.#init
    await cluster.change(state => {
      const { record, startMs } = this.#standing(state)
      if (clock.monotonicMs() < startMs) {
        const former = peerName(state, record.holder!.peer)
        throw new ShoalError('busy', `it waits until ${former} has stopped`)
      }
      // A pause does little harm, so it may come early, which shortens the wait of a successor.
      const holder = { peer: selfId()!, hold_ms: host.canPause ? holdMs / 2 : holdMs }
      return [workloadWrite(state, record, { ...record, holder, claims: record.claims + 1 })]
    })
  }

  async expose(context: ServiceContext): Promise<boolean> {
    const { host, clock, holdMs } = this.#init
    const { state } = host
    if (this.#fault) throw this.#fault
    if (clock.monotonicMs() >= this.#permittedUntilMs) return false
    if (state === 'stopped') {
      this.#isRestarting = false
      this.#supervisor.noteStart()
      await host.start(this.#permittedUntilMs, context)
    } else if (state === 'ending' || this.#isRestarting) {
      // This also resumes a kill that has been interrupted.
      if (!this.#isStopping(holdMs)) await this.withdraw()
    } else if (state === 'starting') {
      this.#supervise(context.service as Workload)
    } else if (state === 'running' || state === 'exited') {
      await host.follow?.(context)
      if (host.state === state) return this.#supervise(context.service as Workload)
    }
    return false
  }

  /** Rule F5. Returns whether the workload works. @throws ShoalError `io` once another peer should try. */
  #supervise(record: Workload): boolean {
    const { host, clock, log } = this.#init
    const { probe, unsupervised_until_ms } = record.settings.protocol
    // A new probe has yet to succeed, and gets as much time for that as after a start.
    if (probe !== this.#probe) this.#supervisor.noteStart()
    this.#probe = probe
    const seen: Observation =
      host.state === 'starting' ? { state: 'changing' } : host.observe(probe)
    const mayAct = unsupervised_until_ms === undefined
    const verdict = this.#supervisor.judge(seen, clock.monotonicMs(), mayAct)
    if (seen.state === 'healthy') {
      this.#trouble = null
      this.#publishProfile(record)
      return true
    }
    if (seen.why !== undefined) {
      // A full file system is the likely cause, which a database may only write to its own log.
      const full = this.#init.whyFull?.(this.#init.spec.volumes.map(one => one.id)) ?? null
      const why = full === null ? seen.why : `${full}; ${seen.why}`
      this.#trouble = describe(new ShoalError('io', why))
    }
    if (verdict === 'serve' || verdict === 'wait') return verdict === 'serve'
    if (verdict === 'restart') {
      log.warn({ service: record.settings.protocol.name, why: seen.why }, 'restarting a service')
      this.#isRestarting = true
      return false
    }
    if (seen.state === 'changing')
      this.#trouble = `${this.#init.spec.target} has not finished its start`
    if (!this.#supervisor.hasWorked) this.#failedStart = this.#trouble
    throw new ShoalError('io', this.#trouble!)
  }

  /** Rule W9. A write that fails is repeated by a later step. */
  #publishProfile(known: Workload): void {
    const { host, cluster, selfId, log } = this.#init
    const { profile } = host
    if (!profile || this.#isPublishing || isDeepStrictEqual(known.profile, profile)) return
    this.#isPublishing = true
    void cluster
      .change(state => {
        const record = this.#recordIn(state)
        if (record?.holder?.peer !== selfId()) return []
        return [workloadWrite(state, record, { ...record, profile })]
      })
      .catch(err => log.debug({ err }, 'failed to record the profile of a service'))
      .finally(() => {
        this.#isPublishing = false
      })
  }

  /** Rule W3. One that is given up gets as little time as one that is restarted, because it may hang. */
  windDown(isHurried: boolean): boolean {
    const { holdMs } = this.#init
    const limitMs = this.#trouble === null ? stopLimitMs(holdMs) : holdMs
    return this.#isStopping(isHurried ? hurriedStopMs : limitMs)
  }

  /** Asks for an orderly stop, and returns whether that is unfinished and has taken less than `limitMs`. */
  #isStopping(limitMs: number): boolean {
    const { host, clock } = this.#init
    if (!this.#isActive || !host.askToStop) return false
    this.#stopBeganMs ??= clock.monotonicMs()
    host.askToStop()
    return clock.monotonicMs() < this.#stopBeganMs + limitMs
  }

  withdraw(): Promise<void> {
    this.#stopBeganMs = null
    return this.#init.host.kill()
  }

  async release(isDeviceGone: boolean): Promise<void> {
    const { host, cluster, selfId, holdMs, spec } = this.#init
    if (!(await poll(holdMs, exitPollMs, () => host.state === 'stopped' || undefined)))
      throw new ShoalError('busy', `${spec.target} was killed, but has not ended yet`)
    this.#isSetUp = false
    this.#trouble = null
    await host.tearDown(isDeviceGone)
    invariant(!this.#isActive, 'a peer gives up its claim only while the workload is stopped')
    const peer = selfId()!
    const needsUpdate = (record: Workload | undefined): record is Workload =>
      record?.holder?.peer === peer || (this.#failedStart !== null && record?.holder === null)
    if (needsUpdate(this.#recordIn(await cluster.state())))
      await cluster.change(state => {
        const record = this.#recordIn(state)
        if (!needsUpdate(record)) return []
        const failures = this.#failuresAfter(record, peer)
        return [workloadWrite(state, record, { ...record, holder: null, failures })]
      })
    this.#failedStart = null
  }

  /** Rule W4. */
  #failuresAfter({ failures }: Workload, peer: number): Workload['failures'] {
    if (this.#failedStart === null) return failures
    return [...failures.filter(one => one.peer !== peer), { peer, error: this.#failedStart }]
  }

  standBy(): Promise<boolean> {
    return Promise.resolve(true)
  }

  async remove(): Promise<void> {
    await this.#init.host.remove?.()
  }

  get #isActive(): boolean {
    return ['starting', 'running', 'paused'].includes(this.#init.host.state)
  }

  #recordIn(state: ClusterState): Workload | undefined {
    return workloadsOf(state).find(one => one.identity === this.#init.identity)
  }

  /** Returns null unless this peer, and no other, has attached every volume. */
  #generationsIn(state: ClusterState): string | null {
    const { spec, selfId } = this.#init
    const all = spec.volumes.map(({ id }) => {
      const volume = volumeWithId(state, id)
      return volume?.attachments.length === 1 && attachmentOn(volume, selfId())?.generation
    })
    return all.every(one => typeof one === 'number') ? all.join() : null
  }
}
