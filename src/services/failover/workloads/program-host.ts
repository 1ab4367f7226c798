// Runs the systemd units or the libvirt domain of a workload on this machine, with their devices, mounts and
// floating addresses. `WorkloadServer` decides when.
import { isDeepStrictEqual } from 'node:util'
import { type Clock, poll } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { invariant } from '../../../common/invariant.ts'
import type { ClusterState } from '../../../data/state.ts'
import type { VolumeMounter } from '../../../filesystems/volume-mounter.ts'
import {
  addressesOf,
  type Profile,
  targetsOf,
  workloadOf,
  workloadsOf,
} from '../../../state/exports/workloads.ts'
import type { Devices } from '../../../ublk/devices.ts'
import { type Attempt, commandAttempt, connectionAttempt, Probe } from '../probe.ts'
import { whyUnsupported } from '../requirements.ts'
import { describe } from '../runner.ts'
import { FloatingAddress } from '../servers/floating-address.ts'
import { hasSpace } from '../servers/share-volume.ts'
import type { Observation } from '../supervisor.ts'
import {
  type AllowList,
  allowListPath,
  probeCommand,
  readAllowList,
  whyForbidden,
  whyProbeForbidden,
} from './allow-list.ts'
import { Guard } from './guard.ts'
import { MountPoints } from './mount-points.ts'
import { PackageLocks } from './packages.ts'
import { ownersIn, whyDifferent } from './profile.ts'
import type { Definition, Program } from './program.ts'
import type { RunState, WorkloadHost, WorkloadSpec } from './workload-server.ts'

/** The unchanging properties of a workload, and the dependencies of its host. */
export interface ProgramHostInit {
  spec: WorkloadSpec
  program: Program
  /** An existing directory in memory. */
  runDir: string
  logPath: string
  devices: Devices
  mounter: VolumeMounter
  holdMs: number
  clock: Clock
}

/** What is known about the present run. Background work on an earlier one changes nothing. */
interface Run {
  observation: Observation
  /** The monotonic times of the next observation and the next profile; infinite while one is made. */
  observationDueMs: number
  profileDueMs: number
  profile: Profile | null
  /** The probe that the last observation has used. */
  probe?: string | undefined
}

/**
 * The options with which a service attaches its volumes. This machine must not activate the LVM
 * volumes of a guest, nor restore a device after a boot.
 */
const attachment = { via: 'auto', transient: true, no_probe: true } as const
const inspectionPollMs = 20
const profileIntervalMs = 60_000

/**
 * Runs the program of one workload on this peer, together with its mounts, its addresses and its
 * guard.
 */
export class ProgramHost implements WorkloadHost {
  readonly #init: ProgramHostInit
  readonly #guard: Guard
  readonly #addresses: FloatingAddress[]
  readonly #mounts: MountPoints
  readonly #probe: Probe
  readonly #packages: PackageLocks
  #definition: Definition | undefined
  /** The result of the last inspection; undefined before the first. */
  #obstacle: string | null | undefined
  /** When the next inspection is due, and the profile with which the last one has compared. */
  #inspection: { dueMs: number; profile: Profile | undefined } = { dueMs: 0, profile: undefined }
  #difference: string | null = null
  /** Why the package manager would prevent a takeover. */
  #packageFault: string | null = null
  /** The allow list as of the last `follow`, which precedes each observation. */
  #allowList: AllowList = { path: allowListPath, lines: [] }
  #probeRefusal: string | null = null
  /** Why the files of the gate could not be updated while the workload runs. */
  #gateFault: string | null = null
  #foreignUnits: string[] = []
  /**
   * Whether the program is between `setUp` and `tearDown`. The guard may then start it at any time,
   * so it is not inspected.
   */
  #isSetUp = false
  #run = newRun()
  /** The end of the work that changes this machine, of which only one piece runs at a time. */
  #queue: Promise<unknown> = Promise.resolve()

  constructor(init: ProgramHostInit) {
    const { spec, program, runDir, holdMs, clock } = init
    this.#init = init
    this.#guard = new Guard({ ...init, control: program.control })
    this.#addresses = addressesOf(spec).map(one => new FloatingAddress(one, clock))
    this.#mounts = new MountPoints(spec, runDir)
    this.#probe = new Probe(this.#mounts.dirs, holdMs, clock)
    this.#packages = new PackageLocks(clock)
  }

  get state(): RunState {
    return this.#guard.state
  }

  get canPause(): boolean {
    return this.state === 'stopped' ? this.#definition?.canPause === true : this.#guard.canPause
  }

  get network(): FloatingAddress | undefined {
    return this.#addresses[0]
  }

  get profile(): Profile | null {
    return this.#run.profile
  }

  /**
   * Returns why this peer cannot run the program, or null. It inspects the program in the
   * background, because a systemd or libvirt that hangs must not delay the other services.
   */
  async whyUnfit(state: ClusterState): Promise<string | null> {
    const { spec, holdMs } = this.#init
    const record = workloadOf(state, spec.volumes[0]!.id)
    const others = workloadsOf(state).filter(
      one => one !== record && one.settings.protocol.kind === 'unit',
    )
    this.#foreignUnits = others.flatMap(one => targetsOf(one.settings.protocol))
    const allowList = await readAllowList()
    this.#probeRefusal = whyProbeForbidden(record?.settings.protocol.probe, allowList)
    let fault =
      whyForbidden(spec, allowList) ?? (await whyUnsupported([spec.kind as 'unit' | 'domain']))
    if (fault !== null) return fault
    if (this.state === 'stopped') this.#inspectIfDue(record?.profile)
    for (const address of this.#addresses) fault ??= await address.whyUnfit()
    if (fault !== null || this.state !== 'stopped') return fault
    return (await poll(holdMs / 5, inspectionPollMs, () => this.#obstacle)) ?? null
  }

  whyLimited(): string | null {
    const standbyFault = this.#packageFault ?? this.#difference
    const fault = this.state === 'stopped' ? standbyFault : this.#gateFault
    return fault ?? this.#definition?.doubt ?? this.#probeRefusal
  }

  #inspectIfDue(profile: Profile | undefined): void {
    const { holdMs, clock } = this.#init
    const { dueMs, profile: compared } = this.#inspection
    const isDue = clock.monotonicMs() >= dueMs || !isDeepStrictEqual(profile, compared)
    if (!isDue || dueMs === Infinity) return
    this.#inspection = { dueMs: Infinity, profile }
    void this.#inTurn(async () => {
      const isIdle = this.state === 'stopped' && !this.#isSetUp
      this.#obstacle = isIdle ? await this.#inspect().catch(describe) : null
      const commands = this.#obstacle === null && this.#definition?.commands
      this.#difference =
        profile && commands ? await whyDifferent(profile, commands).catch(describe) : null
      if (this.#mounts.areMounted) this.#packageFault = null
      else this.#packageFault = await this.#packages.whyStuck().catch(describe)
      this.#inspection.dueMs = clock.monotonicMs() + (this.#obstacle === null ? 1.5 * holdMs : 0)
    })
  }

  /** Returns why the workload cannot start here. Otherwise it gates and covers it. */
  async #inspect(): Promise<string | null> {
    const { spec, program, devices } = this.#init
    for (const { name } of spec.volumes) {
      const refusal = await devices.refusePersistent(name).catch(describe)
      if (refusal) return refusal
    }
    this.#definition = await program.load(this.#foreignUnits)
    const obstacle = (await this.#mounts.whyUnusable()) ?? (await program.adopt())
    if (obstacle === null) await this.#mounts.cover()
    return obstacle
  }

  #inTurn(work: () => Promise<void>): Promise<void> {
    const result = this.#queue.then(work)
    this.#queue = result.catch(() => undefined)
    return result
  }

  remove(): Promise<void> {
    return this.#inTurn(async () => {
      await this.#mounts.uncover()
      await this.#init.program.remove()
    })
  }

  whyImpaired(): Promise<string | null> {
    return this.#mounts.whyImpaired()
  }

  isRepairable(): Promise<boolean> {
    return hasSpace(this.#init.mounter)
  }

  async attach(): Promise<void> {
    const request = { ...attachment, read_only: false, queues: 0, takeover: false }
    for (const { name } of this.#init.spec.volumes)
      await this.#init.devices.attach({ ...request, volume: name })
  }

  setUp(isFirst: boolean): Promise<void> {
    const { spec, program, mounter } = this.#init
    return this.#inTurn(async () => {
      // An earlier control process may have started it.
      if (this.state !== 'stopped') {
        this.#isSetUp = true
        this.#definition = await program.load(this.#foreignUnits)
      }
      if (['starting', 'running', 'paused'].includes(this.state)) return
      const obstacle =
        whyForbidden(spec, await readAllowList()) ??
        (this.state === 'stopped' ? await this.#inspect() : null)
      if (obstacle !== null) throw new ShoalError('refused', obstacle)
      this.#isSetUp = true
      for (const address of isFirst ? this.#addresses : []) await address.refuseIfInUse()
      const mount = () => this.#mounts.mount(mounter)
      // A package's script that has found a mount point empty must not continue on the real data (rule W8).
      await (this.#mounts.areMounted ? mount() : this.#packages.withoutScripts(mount))
    })
  }

  async start(untilMs: number): Promise<void> {
    const refusal = whyForbidden(this.#init.spec, await readAllowList())
    if (refusal !== null) throw new ShoalError('refused', refusal)
    invariant(this.#definition !== undefined, 'a workload is set up before it starts')
    this.#run = newRun()
    this.#gateFault = null
    this.#probe.reset()
    for (const address of this.#addresses) await address.hold(untilMs)
    await this.#guard.start(untilMs, this.#definition)
  }

  async follow(): Promise<void> {
    this.#allowList = await readAllowList()
  }

  observe(probe: string | undefined): Observation {
    const { spec } = this.#init
    const error = this.#guard.startError
    if (error !== null) return { state: 'ended', why: `${spec.target} failed to start: ${error}` }
    this.#refreshObservation()
    const { observation } = this.#run
    if (observation.state !== 'healthy') {
      this.#probe.reset()
      return observation
    }
    this.#refreshProfile()
    this.#probeRefusal = whyProbeForbidden(probe, this.#allowList)
    if (probe !== this.#run.probe) this.#probe.reset()
    this.#run.probe = probe
    // A probe that this peer may not run says nothing about the workload.
    if (probe === undefined || this.#probeRefusal !== null) return observation
    return this.#probe.observe(this.#attemptOf(probe))
  }

  #attemptOf(probe: string): Attempt {
    if (!/^\d+$/.test(probe))
      return commandAttempt(probe, probeCommand(probe, this.#allowList) ?? 'false')
    return connectionAttempt({ host: this.network?.host ?? 'localhost', port: Number(probe) })
  }

  /**
   * Checks the state of the program in the background, if that is due. If systemd or libvirt does
   * not answer, as during its own upgrade, the last observation stays in force.
   */
  #refreshObservation(): void {
    const { program, holdMs, clock } = this.#init
    const run = this.#run
    if (clock.monotonicMs() < run.observationDueMs) return
    run.observationDueMs = Infinity
    void program
      .observe()
      .catch(() => run.observation)
      .then(observation => {
        run.observation = observation
        run.observationDueMs = clock.monotonicMs() + holdMs / 10
      })
  }

  /** The operator or a package may have changed the units since their start, or deleted their drop-ins. */
  async #followDefinition(): Promise<void> {
    const { program } = this.#init
    if (this.state !== 'running') return
    this.#definition = await program.load(this.#foreignUnits)
    this.#guard.addTargets(this.#definition.targets)
    this.#gateFault = (await program.updateGate?.().catch(describe)) ?? null
  }

  #refreshProfile(): void {
    const { clock } = this.#init
    const run = this.#run
    if (clock.monotonicMs() < run.profileDueMs) return
    run.profileDueMs = Infinity
    const read = async () => {
      await this.#inTurn(() => this.#followDefinition())
      return { commands: this.#definition!.commands, accounts: await ownersIn(this.#mounts.dirs) }
    }
    void read()
      .catch(() => run.profile)
      .then(profile => {
        run.profile = profile
        run.profileDueMs = clock.monotonicMs() + profileIntervalMs
      })
  }

  async extend(untilMs: number): Promise<void> {
    this.#guard.extend(untilMs)
    for (const address of this.#addresses) {
      await address.hold(untilMs)
      address.announce(this.#init.holdMs)
    }
  }

  askToStop(): void {
    this.#guard.askToStop()
  }

  async kill(): Promise<void> {
    await this.#guard.kill()
    for (const address of this.#addresses) await address.drop()
  }

  tearDown(isDeviceGone: boolean): Promise<void> {
    return this.#inTurn(async () => {
      this.#isSetUp = false
      const wasMounted = await this.#mounts.unmount(isDeviceGone)
      // The next inspection reports a failure, which must not delay the successor.
      if (wasMounted) await this.#mounts.cover().catch(() => undefined)
    })
  }
}

function newRun(): Run {
  return { observation: { state: 'changing' }, observationDueMs: 0, profileDueMs: 0, profile: null }
}
