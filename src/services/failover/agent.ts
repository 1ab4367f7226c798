// Runs the floating services of which this peer is a candidate (docs/internals/failover.md). Four loops
// do that: they read the cluster state, step the runners, report, and check the clients' networks. Only the
// second must never wait for the data process or the leader, because it withdraws the services in time.

import { isDeepStrictEqual } from 'node:util'
import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Loop, Loops } from '../../common/loop.ts'
import { mutant } from '../../common/mutants.ts'
import type { Command } from '../../data/command.ts'
import type { ServedDevice } from '../../data/protocol.ts'
import { attachmentOn, type ClusterState, type ServiceReport } from '../../data/state.ts'
import {
  allServices,
  failedStartOn,
  isWorkload,
  reportOf,
  type Service,
} from '../../state/exports/services.ts'
import { sharesOf } from '../../state/exports/shares.ts'
import { currentWorkload, isShare } from '../../state/exports/workloads.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { withheldVolumes } from '../../state/sites.ts'
import { isApplied, reportCommand } from './changes.ts'
import {
  isShareSpec,
  type LocalService,
  LocalServices,
  type LocalServicesInit,
  localService,
} from './local-services.ts'
import { NetworkWatch } from './network-watch.ts'
import { HashStore, usersOf } from './passwords.ts'
import { isEndedByRecovery } from './recovery.ts'
import { describe, type RunnerFacts, ServiceRunner } from './runner.ts'
import type { Server } from './servers/server.ts'

/** Dependencies of `ServiceAgent`. */
export interface AgentInit extends LocalServicesInit {
  loops: Loops
}

interface Entry {
  local: LocalService
  server: Server
  runner: ServiceRunner
  watch: NetworkWatch | undefined
  /** What the last step has to report; null if this peer is no longer a candidate. */
  report: ServiceReport | null
  /** The ID of the share's requested maintenance at the last step. */
  task: string | null
}

/** The result of one reading. `readAtMs` is the monotonic time at which it began. */
interface Reading {
  state: ClusterState
  self: number | null
  devices: ServedDevice[]
  readAtMs: number
}

const stopPollMs = 50
const passGapMs = 50

/** Creates a loop that repeats every `intervalMs` while `work` returns true, and when it is woken. */
export function serviceLoop(
  loops: Loops,
  task: string,
  intervalMs: number,
  work: () => Promise<boolean>,
): Loop {
  const pass = async () => ((await work()) ? intervalMs : Infinity)
  return loops.create({ task, pass, retryMs: intervalMs, gapMs: passGapMs })
}

/** Owns a runner for each service of this peer, and the time of the leader's last confirmation. */
export class ServiceAgent {
  readonly #init: AgentInit
  readonly #locals: LocalServices
  readonly #hashes: HashStore
  readonly #entries = new Map<number, Entry>()
  readonly #reader: Loop
  readonly #stepper: Loop
  readonly #reporter: Loop
  readonly #watcher: Loop
  readonly #startedMs: number
  #reading: Reading | undefined
  /** The reading includes every change that was committed before this monotonic time. */
  #confirmedMs: number | null = null
  /** When the leader was last asked, and when the last question that it has answered was sent. */
  #askedMs: number | null = null
  #answeredMs: number | null = null
  #isStopping = false

  constructor(init: AgentInit) {
    this.#init = init
    this.#locals = new LocalServices(init)
    this.#hashes = new HashStore(init.cluster)
    this.#startedMs = init.clock.monotonicMs()
    const { loops, holdMs } = init
    this.#reader = serviceLoop(loops, 'read the services', holdMs / 10, () => this.#read())
    this.#stepper = serviceLoop(loops, 'run the services', holdMs / 20, () => this.#step())
    this.#reporter = serviceLoop(loops, 'report the services', holdMs / 10, () => this.#report())
    this.#watcher = serviceLoop(loops, "check the clients' networks", holdMs / 2, () =>
      this.#watch(),
    )
    for (const local of this.#locals.leftovers()) this.#open(local)
    this.#stepper.wake()
  }

  /** Call it after each change of the cluster state. */
  wake(): void {
    this.#reader.wake()
  }

  /** Hands all services over, and waits up to `limitMs` until their volumes are detached. */
  async stop(limitMs: number): Promise<void> {
    this.#isStopping = true
    this.#stepper.wake()
    const isDone = ({ runner, local, report }: Entry) =>
      runner.isClean && (!report || (report.phase === 'unfit' && this.#isReported(local, report)))
    await poll(limitMs, stopPollMs, () => [...this.#entries.values()].every(isDone) || undefined)
    for (const loop of [this.#reader, this.#stepper, this.#reporter, this.#watcher]) loop.stop()
  }

  async #read(): Promise<boolean> {
    const { cluster, clock, selfId } = this.#init
    const self = selfId()
    if (self === null) return false
    const isCandidate = (state: ClusterState) =>
      allServices(state).some(one => one.settings.candidates.some(({ peer }) => peer === self))
    if (this.#entries.size === 0 && !isCandidate(await cluster.state())) return false
    const readAtMs = clock.monotonicMs()
    const answeredMs = this.#answeredMs
    cluster.invalidate()
    const state = await cluster.state()
    const mayRun = (one: Service) =>
      one.owner === self || (isWorkload(one) && one.holder?.peer === self)
    if (allServices(state).some(mayRun)) this.#askLeader()
    const devices = await cluster.data.request('device.list', {})
    await this.#hashes.follow(sharesOf(state), self)
    this.#reading = { state, self, devices, readAtMs }
    this.#confirmedMs = answeredMs
    this.#stepper.wake()
    return true
  }

  /** Runs in the background, because the state is worth reading even while no leader answers. */
  #askLeader(): void {
    const { cluster, clock, holdMs, log } = this.#init
    const nowMs = clock.monotonicMs()
    if (this.#askedMs !== null && nowMs - this.#askedMs < holdMs / 10) return
    this.#askedMs = nowMs
    const onAnswer = () => {
      this.#answeredMs = Math.max(nowMs, this.#answeredMs ?? nowMs)
      this.#reader.wake()
    }
    cluster.catchUp().then(onAnswer, err => log.debug({ err }, 'the leader did not answer'))
  }

  async #step(): Promise<boolean> {
    const reading = this.#reading
    if (!reading) return this.#stepWithoutState()
    for (const service of allServices(reading.state)) {
      const local = localService(reading.state, service, reading.self)
      if (local && !this.#entries.has(local.volume)) this.#open(local)
    }
    await Promise.all([...this.#entries.values()].map(entry => this.#stepEntry(entry, reading)))
    return this.#entries.size > 0
  }

  /** A data process that never starts must not leave clients waiting at this peer. */
  async #stepWithoutState(): Promise<boolean> {
    const { clock, holdMs } = this.#init
    if (clock.monotonicMs() - this.#startedMs > holdMs)
      await Promise.all([...this.#entries.values()].map(entry => entry.server.withdraw()))
    return this.#entries.size > 0
  }

  #open(local: LocalService): void {
    const { clock, holdMs } = this.#init
    const server = this.#locals.open(local)
    const runner = new ServiceRunner({
      server,
      detach: force => this.#locals.detach(local, force),
      wake: () => this.#reader.wake(),
      holdMs,
      clock,
      log: this.#init.log.child({ service: local.name }),
    })
    const watch = server.network && new NetworkWatch(server.network, holdMs, clock)
    this.#entries.set(local.volume, { local, server, runner, watch, report: null, task: null })
    if (watch) this.#watcher.wake()
  }

  async #stepEntry(entry: Entry, reading: Reading): Promise<void> {
    const facts = this.#factsOf(entry.local, reading)
    const untilMs = facts.confirmation === 'valid' ? this.#confirmedMs! + this.#init.holdMs : null
    await entry.server.renew?.(reading.state, untilMs)
    const isRevised = entry.report?.revision !== facts.context?.service.revision
    // The operator who has asked for a repair should not wait for the backoff.
    const record = facts.context?.service
    const task = record && isShare(record) ? record.maintenance?.task?.id : undefined
    if (isRevised || (task && task !== entry.task)) entry.runner.retry()
    entry.task = task ?? null
    const { phase, error, sizeBytes } = await entry.runner.step(facts)
    if (!facts.context) {
      entry.report = null
      if (entry.runner.isClean) await this.#close(entry)
      return
    }
    const { service, hashes } = facts.context
    const locked = usersOf(service).find(user => !hashes.has(user.name))
    const lack = locked && `it lacks the password of ${locked.name}; set it again`
    const limit = phase === 'starting' ? null : entry.server.whyLimited?.()
    const limitation = limit && describe(new ShoalError('refused', limit))
    const failure = phase === 'serving' ? undefined : failedStartOn(service, reading.self)
    entry.report = {
      peer: reading.self!,
      epoch: service.epoch,
      revision: service.revision,
      phase,
      error: error ?? lack ?? limitation ?? failure?.error ?? null,
      size_bytes: sizeBytes,
      sealing_key: this.#hashes.sealingKey,
    }
    if (!this.#isReported(entry.local, entry.report)) this.#reporter.wake()
  }

  async #close({ local, server }: Entry): Promise<void> {
    await server.remove().catch(err => this.#init.log.warn({ err }, 'failed to remove a service'))
    this.#locals.forget(local)
    this.#entries.delete(local.volume)
  }

  #factsOf(local: LocalService, reading: Reading): RunnerFacts {
    const { state, self, readAtMs } = reading
    const { clock, holdMs } = this.#init
    const found = recordOf(state, local)
    const service = found && isDeepStrictEqual(localService(state, found, self), local) && found
    if (mutant('ServesUnconfirmed')) this.#confirmedMs = clock.monotonicMs()
    const expiresAtMs = (this.#confirmedMs ?? this.#startedMs) + holdMs
    const unexpired = this.#confirmedMs === null ? 'unknown' : 'valid'
    const hashes = service ? this.#hashes.hashesOf(service) : new Map()
    return {
      context: service ? { state, service, expiresAtMs, hashes } : null,
      ...volumeFacts(local, reading, found !== undefined),
      isOwner: found?.owner === self && !isEndedByRecovery(state, found),
      confirmation: clock.monotonicMs() < expiresAtMs ? unexpired : 'expired',
      readAtMs,
      isStopping: this.#isStopping,
    }
  }

  async #watch(): Promise<boolean> {
    const reading = this.#reading
    const watched = [...this.#entries.values()].filter(entry => entry.watch)
    const check = async ({ local, watch, report }: Entry) => {
      const service = reading && recordOf(reading.state, local)
      if (service?.settings.is_enabled && report)
        await watch!.pass(this.#init.cluster, service, report.peer)
    }
    await Promise.all(watched.map(check))
    return watched.length > 0
  }

  #isReported(local: LocalService, report: ServiceReport): boolean {
    const service = this.#reading && recordOf(this.#reading.state, local)
    return !service || isDeepStrictEqual(reportOf(service, report.peer), report)
  }

  async #report(): Promise<boolean> {
    const { cluster } = this.#init
    const send = async ({ local, report }: Entry) => {
      const state = await cluster.state()
      const service = recordOf(state, local)
      if (!report || !service) return
      if (isDeepStrictEqual(reportOf(service, report.peer), report)) {
        if (isShare(service)) await this.#hashes.share(service)
      } else await isApplied(cluster.change(now => reportWrites(now, service, report)))
    }
    await Promise.all([...this.#entries.values()].map(send))
    return this.#entries.size > 0
  }
}

/** The cluster checks the report of an NVMe export itself, so that it conflicts with no other report. */
function reportWrites(state: ClusterState, known: Service, report: ServiceReport): Command[] {
  const service = isWorkload(known) ? currentWorkload(state, known) : known
  return service ? [reportCommand(state, service, report)] : []
}

function recordOf(state: ClusterState, { identity }: LocalService): Service | undefined {
  return allServices(state).find(one => one.identity === identity)
}

/** Of several volumes, one that this peer has lost stands for all, because the service then restarts. */
function volumeFacts(
  local: LocalService,
  { state, self, devices }: Reading,
  isRecorded: boolean,
): Pick<RunnerFacts, 'volume' | 'device' | 'isAttached' | 'generation'> {
  const ids = local.kind === 'workload' ? local.spec.volumes.map(one => one.id) : [local.volume]
  // After the deletion of a service, a working device of its volume is the operator's.
  const isOurs = (one: ServedDevice) => isRecorded || one.state === 'fenced'
  const all = ids.map(id => {
    const volume = volumeWithId(state, id)
    const device = devices.find(one => one.volume_id === id && one.kind !== 'export' && isOurs(one))
    // The attachment of a mirror's secondary belongs to the transfer of a recovery point.
    const attachment = volume && !withheldVolumes(state).has(id) && attachmentOn(volume, self)
    return { volume, device, attachment }
  })
  const { volume, device, attachment } =
    all.find(one => one.device?.state === 'fenced') ?? all.find(one => !one.attachment) ?? all[0]!
  const isAttached = all.some(one => one.device ?? (isRecorded && one.attachment))
  if (local.kind !== 'workload' || isShareSpec(local.spec)) return { volume, device, isAttached }
  const generation = attachment ? attachment.generation : null
  return { volume, device, isAttached, generation }
}
