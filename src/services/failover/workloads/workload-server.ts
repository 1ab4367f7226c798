// Decides when a workload may run on this peer (docs/internals/failover.md, rules W1 to W4). Everything
// that touches the machine is behind `WorkloadHost`, so the simulator runs this code.
import { type Clock, poll } from '../../../common/clock.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { invariant } from '../../../common/invariant.ts'
import { mutant } from '../../../common/mutants.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { transact } from '../../../data/documents.ts'
import { attachmentOn, type ClusterState, peerName } from '../../../data/state.ts'
import {
  type Workload,
  type WorkloadSettings,
  workloadsOf,
  workloadWrite,
} from '../../../state/exports/workloads.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { fenceWaitMs, stopLimitMs } from '../plan.ts'
import { describe } from '../runner.ts'
import type { Server, ServiceContext } from '../servers/server.ts'

/** The properties of a workload that never change. */
export type WorkloadSpec = Omit<WorkloadSettings, 'access'>

/**
 * What a workload does on a machine. `failed` ended during its start, and `exited` afterwards. `ending`
 * lasts from a kill or the deadline until nothing of it is left.
 */
export type RunState = 'stopped' | 'starting' | 'running' | 'failed' | 'exited' | 'ending'

/** One workload on one machine. Only `attach`, `setUp` and `tearDown` may block. Times are monotonic. */
export interface WorkloadHost extends Pick<Server, 'whyUnfit' | 'whyImpaired' | 'isRepairable'> {
  readonly state: RunState
  /** Returns why it has `failed` or `exited`. */
  lastWords(): string
  /** Attaches all volumes, which fences a holder whose lease is over. */
  attach(): Promise<void>
  /** Mounts the volumes. `isFirst` means that no former owner can answer at its address. */
  setUp(isFirst: boolean): Promise<void>
  /** Begins the start. At `untilMs` the machine kills it and drops its address, without this process. */
  start(untilMs: number): Promise<void>
  /** Postpones that deadline, unless it has passed. */
  extend(untilMs: number, state: ClusterState): Promise<void>
  /** Begins an orderly stop. */
  askToStop(): void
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
  cluster: ClusterPort
  selfId: () => number | null
  holdMs: number
  clock: Clock
}

const exitPollMs = 50
/** A daemon that is stopped has 20 s to hand its services over. */
const hurriedStopMs = 15_000

/** Owns this peer's permission to run one workload. */
export class WorkloadServer implements Server {
  readonly #init: WorkloadServerInit
  #permittedUntilMs = 0
  /** The generations of this peer's attachments, and when it first had all of them. */
  #fence: { generations: string; atMs: number } | null = null
  #stopBeganMs: number | null = null
  /** Why the last extension has failed. */
  #fault: ShoalError | null = null
  /** A failed start that the record does not have yet. */
  #failedStart: { error: string; revision: number } | null = null

  constructor(init: WorkloadServerInit) {
    this.#init = init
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

  /** Rule W2. It does not depend on the owner, because a former one needs time for an orderly stop. */
  async renew(state: ClusterState, untilMs: number | null): Promise<void> {
    const { host, selfId } = this.#init
    let isPermitted = this.#recordIn(state)?.holder?.peer === selfId()
    isPermitted &&= this.#generationsIn(state) !== null
    if (mutant('RunsAfterFence')) isPermitted = true
    this.#permittedUntilMs = isPermitted ? (untilMs ?? 0) : 0
    this.#fault = null
    if (!this.#isActive) return
    try {
      if (!isPermitted) await host.kill()
      else if (untilMs !== null) await host.extend(untilMs, state)
    } catch (thrown) {
      this.#fault = toShoalError(thrown)
    }
  }

  async prepare({ service }: ServiceContext, signal: AbortSignal): Promise<void> {
    const { host } = this.#init
    await host.attach()
    signal.throwIfAborted()
    await this.#claim()
    signal.throwIfAborted()
    // An earlier control process may have started it.
    if (!this.#isActive)
      await host.setUp(!service.has_served && (service as Workload).holder === null)
  }

  /** Rule W1. @throws ShoalError `busy` while the workload may be running on another peer. */
  async #claim(): Promise<void> {
    const { cluster, selfId, clock, holdMs } = this.#init
    await transact(cluster, state => {
      const [record, generations] = [this.#recordIn(state), this.#generationsIn(state)]
      if (!record || record.owner !== selfId() || generations === null)
        throw new ShoalError('busy', 'it has lost the service or one of its volumes')
      const nowMs = clock.monotonicMs()
      if (this.#fence?.generations !== generations) this.#fence = { generations, atMs: nowMs }
      if (mutant('StartsAtFence')) this.#fence.atMs = 0
      const former = record.holder?.peer === selfId() ? null : record.holder
      if (former && nowMs < this.#fence.atMs + fenceWaitMs(former.hold_ms))
        throw new ShoalError('busy', `it waits until ${peerName(state, former.peer)} has stopped`)
      const holder = { peer: selfId()!, hold_ms: holdMs }
      return [workloadWrite(state, record, { ...record, holder, claims: record.claims + 1 })]
    })
  }

  async expose({ service }: ServiceContext): Promise<boolean> {
    const { host, clock, spec } = this.#init
    const { state } = host
    if (this.#fault) throw this.#fault
    if (clock.monotonicMs() >= this.#permittedUntilMs) return false
    if (state === 'stopped') await host.start(this.#permittedUntilMs)
    // This resumes a kill that has been interrupted.
    if (state === 'ending') await host.kill()
    if (state !== 'failed' && state !== 'exited') return state === 'running'
    const outcome = state === 'failed' ? 'failed to start' : 'has stopped'
    const error = new ShoalError('io', `${spec.target} ${outcome}`, { why: host.lastWords() })
    if (state === 'failed')
      this.#failedStart = { error: describe(error), revision: service.revision }
    if (mutant('RetriesForever')) this.#failedStart = null
    throw error
  }

  /** Rule W3. */
  windDown(isHurried: boolean): boolean {
    const { host, clock, holdMs } = this.#init
    if (!this.#isActive) return false
    this.#stopBeganMs ??= clock.monotonicMs()
    host.askToStop()
    const limitMs = isHurried ? hurriedStopMs : stopLimitMs(holdMs)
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
    await host.tearDown(isDeviceGone)
    invariant(!this.#isActive, 'a peer gives up its claim only while the workload is stopped')
    const peer = selfId()!
    if (this.#recordIn(await cluster.state())?.holder?.peer === peer)
      await transact(cluster, state => {
        const record = this.#recordIn(state)
        if (record?.holder?.peer !== peer) return []
        const failures = this.#failuresAfter(record, peer)
        return [workloadWrite(state, record, { ...record, holder: null, failures })]
      })
    this.#failedStart = null
  }

  /** Rule W4. A later revision means that the operator has asked for another attempt. */
  #failuresAfter({ failures, revision }: Workload, peer: number): Workload['failures'] {
    if (this.#failedStart?.revision !== revision) return failures
    const own = { peer, error: this.#failedStart.error, is_barred: true }
    return [...failures.filter(one => one.peer !== peer), own]
  }

  standBy(): Promise<boolean> {
    return Promise.resolve(true)
  }

  async remove(): Promise<void> {
    await this.#init.host.remove?.()
  }

  get #isActive(): boolean {
    return ['starting', 'running'].includes(this.#init.host.state)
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
