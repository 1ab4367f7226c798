// Runs the NFS-Ganesha or the Samba of a share on this machine, with its mount and its floating address
// (docs/internals/failover.md, rules S1 to S7). `WorkloadServer` decides when.
import { chmod, chown, rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import { type Clock, poll } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Log } from '../../../common/log.ts'
import { makeDir } from '../../../common/os/make-dir.ts'
import { retry } from '../../../common/retry.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type FileSystemType, run, unmount } from '../../../filesystems/file-systems.ts'
import { mountAt } from '../../../filesystems/mount-table.ts'
import type { VolumeMounter } from '../../../filesystems/volume-mounter.ts'
import { shareUnit } from '../../../state/exports/share-spec.ts'
import type { Share, ShareProtocol } from '../../../state/exports/shares.ts'
import type { Devices } from '../../../ublk/devices.ts'
import { connectionAttempt, Probe } from '../probe.ts'
import { whyUnsupported } from '../requirements.ts'
import {
  accessGroupId,
  type FileServer,
  type Launch,
  probeSource,
  requireWellFormed,
} from '../servers/file-server.ts'
import { FileServerUnit } from '../servers/file-server-unit.ts'
import { FloatingAddress } from '../servers/floating-address.ts'
import { ganesha } from '../servers/ganesha.ts'
import { samba } from '../servers/samba.ts'
import type { ServiceContext } from '../servers/server.ts'
import { requestedCheck, ShareMaintenance } from '../servers/share-maintenance.ts'
import { hasSpace, ShareVolume } from '../servers/share-volume.ts'
import { socketsOn } from '../sockets.ts'
import type { Observation } from '../supervisor.ts'
import { Guard } from './guard.ts'
import type { RunState, WorkloadHost } from './workload-server.ts'

/** The server of each protocol. */
export const fileServers: Record<'nfs' | 'smb', FileServer> = { nfs: ganesha, smb: samba }

const exitPollMs = 20
/** Servers do not sync the directories that they change, nor does Ganesha its list of clients. */
const mountOptions = ['dirsync', 'nosuid', 'nodev']
/** Only a ublk device can stall (rule F4). This machine must not activate LVM volumes that it finds there. */
const attachment = { via: 'ublk', transient: true, no_probe: true } as const

/** The unchanging properties of a share, and the dependencies of its host. */
export interface ShareHostInit {
  spec: Pick<ShareProtocol, 'kind' | 'name' | 'address'>
  identity: string
  /** An existing directory in memory for the server's files. */
  runDir: string
  /** The directory that receives the mount point. It is never deleted recursively. */
  mountParent: string
  logDir: string
  holdMs: number
  devices: Devices
  cluster: ClusterPort
  mounter: VolumeMounter
  clock: Clock
  log: Log
}

/** Owns the mount, the address and the guard of one share. */
export class ShareHost implements WorkloadHost {
  /** After a long pause, Ganesha would expire its clients. After a restart, they reclaim their locks. */
  readonly canPause = false
  readonly network: FloatingAddress
  readonly #init: ShareHostInit
  readonly #program: FileServer
  readonly #unit: FileServerUnit
  readonly #guard: Guard
  readonly #volume: ShareVolume
  readonly #maintenance: ShareMaintenance
  readonly #probe: Probe
  /** When the server was started, until it listens; null afterwards. */
  #startedMs: number | null
  /** Why the present server is useless although it listens, or null. */
  #exportFailure: string | null = null
  /** Why the present server has ended or is useless, as of the last `follow`, or null. */
  #ending: string | null = null

  constructor(init: ShareHostInit) {
    const { spec, runDir, logDir, holdMs, clock } = init
    const { name } = spec
    const mountPoint = join(init.mountParent, 'volume')
    this.#init = init
    this.#program = fileServers[spec.kind]
    this.network = new FloatingAddress(spec.address, clock)
    this.#unit = new FileServerUnit(runDir, join(logDir, `share-${name}.log`))
    const guarded = { control: this.#unit.control, target: shareUnit(name) }
    this.#guard = new Guard({ ...init, ...guarded, logPath: join(runDir, 'guard.log') })
    this.#volume = new ShareVolume(mountPoint, init.identity)
    const logPath = join(logDir, `fsck-${name}.log`)
    this.#maintenance = new ShareMaintenance({ ...init, name, mountPoint, logPath })
    this.#probe = new Probe([mountPoint], holdMs, clock)
    this.#startedMs = clock.monotonicMs()
  }

  get state(): RunState {
    return this.#guard.state
  }

  async whyUnfit(): Promise<string | null> {
    const fault =
      (await whyUnsupported([this.#init.spec.kind])) ??
      (await this.network.whyUnfit()) ??
      this.#program.whyUnfit()
    if (fault !== null) return fault
    const { port, systemService } = this.#program
    const listeners = (await socketsOn(port)).filter(one => one.state === 'listening')
    if (!listeners.some(one => ['0.0.0.0', '::'].includes(one.host))) return null
    return `another server has port ${port} on all its addresses; systemctl disable --now ${systemService}`
  }

  whyLimited(): string | null {
    return this.#program.whyLimited()
  }

  whyImpaired(): Promise<string | null> {
    return this.#volume.whyImpaired()
  }

  isRepairable(): Promise<boolean> {
    return hasSpace(this.#init.mounter)
  }

  offlineWork(context: ServiceContext): string | null {
    return requestedCheck(shareIn(context)) ? 'it is checking the file system' : null
  }

  async attach(): Promise<void> {
    await this.#device()
  }

  async #device(): Promise<string> {
    const request = { ...attachment, read_only: false, queues: 0, takeover: false }
    return (await this.#init.devices.attach({ ...request, volume: this.#init.spec.name })).path
  }

  async setUp(isFirst: boolean, context: ServiceContext, signal: AbortSignal): Promise<void> {
    const { mountParent } = this.#init
    const share = shareIn(context)
    requireWellFormed(share)
    if (isFirst) await this.network.refuseIfInUse()
    // Only the server's accounts may enter, because the users of this peer are not the share's.
    await makeDir(mountParent)
    await chown(mountParent, 0, accessGroupId)
    await chmod(mountParent, 0o710)
    if (requestedCheck(share)) {
      await this.kill()
      await this.#maintenance.check(share, await this.#device(), () => this.tearDown(false), signal)
    }
    await this.#mount(share).catch(thrown => this.#rethrowFromMount(thrown))
    await this.#volume.createDirs()
  }

  async #mount({ volume, settings: { protocol } }: Share): Promise<void> {
    await this.#init.mounter.mount({
      volume: protocol.name,
      id: volume,
      dir: this.#volume.mountPoint,
      mkfs: protocol.share.file_system as FileSystemType,
      options: [...mountOptions, ...this.#program.mountOptions],
      takeover: false,
      isAttached: true,
      ownsAttachment: true,
    })
  }

  /** The reports of a candidate omit an error's next step, which would be to attach the volume. */
  #rethrowFromMount(thrown: unknown): never {
    if (!(thrown instanceof ShoalError) || !['refused', 'io'].includes(thrown.code)) throw thrown
    const message = `${thrown.message} (try: shoal share check ${this.#init.spec.name})`
    throw new ShoalError(thrown.code, message, { why: thrown.why })
  }

  async start(untilMs: number, context: ServiceContext): Promise<void> {
    const { spec, clock } = this.#init
    await this.#unit.install(this.#launch(context))
    this.#startedMs = clock.monotonicMs()
    this.#exportFailure = null
    this.#ending = null
    this.#probe.reset()
    await this.network.hold(untilMs)
    await this.#guard.start(untilMs, { targets: [shareUnit(spec.name)], canPause: false })
  }

  async extend(untilMs: number): Promise<void> {
    this.#guard.extend(untilMs)
    await this.network.hold(untilMs)
  }

  async follow(context: ServiceContext): Promise<void> {
    await this.#reconfigure(context)
    this.#ending = await this.#whyEnded()
  }

  async #reconfigure(context: ServiceContext): Promise<void> {
    if (this.#startedMs !== null && !(await this.#isListening())) return
    // After a start or a reload, only the log shows that the server has dropped a part of its configuration.
    this.#exportFailure ??= await this.#unit.newWords(this.#program.rejection)
    if (this.#exportFailure !== null) return
    this.#startedMs = null
    // A former owner that hangs may answer for the address until its lifetime ends.
    this.network.announce(1.2 * this.#init.holdMs)
    this.#maintenance.startTrim(shareIn(context))
    const launch = this.#launch(context)
    if (this.#unit.needsRestart(launch)) await this.kill()
    else this.#unit.reload(launch)
  }

  async #isListening(): Promise<boolean> {
    const sockets = await socketsOn(this.#program.port)
    return sockets.some(one => one.state === 'listening' && one.host === this.network.host)
  }

  observe(): Observation {
    if (this.#ending !== null) return { state: 'ended', why: this.#ending }
    if (this.#startedMs !== null) return { state: 'changing' }
    const { host } = this.network
    const endpoint = { host, port: this.#program.port, localAddress: probeSource(host) }
    const seen = this.#probe.observe(connectionAttempt(endpoint))
    // The server listens, so clients can connect even before the first result of the probe.
    return seen.state === 'changing' ? { state: 'healthy' } : seen
  }

  async #whyEnded(): Promise<string | null> {
    const { clock, holdMs } = this.#init
    const { startError } = this.#guard
    if (startError !== null) return `the server failed to start: ${startError}`
    if (!this.#unit.isRunning) return `the server has exited: ${await this.#unit.lastWords()}`
    if (this.#exportFailure !== null)
      return `the server has not loaded the share: ${this.#exportFailure}`
    const isOverdue = this.#startedMs !== null && clock.monotonicMs() - this.#startedMs > 6 * holdMs
    return isOverdue ? `the server does not listen: ${await this.#unit.lastWords()}` : null
  }

  #launch(context: ServiceContext): Launch {
    const record = shareIn(context)
    requireWellFormed(record)
    const { name, address, share } = record.settings.protocol
    const { dataDir, stateDir } = this.#volume
    return this.#program.launch({
      name,
      volume: record.volume,
      identity: record.identity,
      settings: { ...share, address },
      hashes: context.hashes,
      runDir: this.#init.runDir,
      dataDir,
      stateDir,
    })
  }

  /** Rule S2. */
  async kill(): Promise<void> {
    this.#maintenance.stopTrim()
    await this.network.drop().finally(() => this.#guard.kill())
  }

  async tearDown(isDeviceGone: boolean): Promise<void> {
    const { mountPoint } = this.#volume
    await poll(this.#init.holdMs, exitPollMs, () => this.state === 'stopped' || undefined)
    if (!(await mountAt(mountPoint))) return
    if (isDeviceGone) await run('umount', ['--lazy', mountPoint])
    else await retry('busy', () => unmount(mountPoint))
  }

  async remove(): Promise<void> {
    for (const dir of [this.#volume.mountPoint, this.#init.mountParent])
      await rmdir(dir).catch(() => null)
  }
}

function shareIn({ service }: ServiceContext): Share {
  return service as Share
}
