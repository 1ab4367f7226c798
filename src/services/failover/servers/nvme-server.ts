// Serves an NVMe export on this peer, as its active or as a passive path (docs/internals/failover.md,
// rules N1 to N5).
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { Clock } from '../../../common/clock.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { nvmeKeyOf } from '../../../common/nvme-secret.ts'
import type { HostRecord, NvmeSettings } from '../../../data/state.ts'
import { run } from '../../../filesystems/file-systems.ts'
import { isServed } from '../../../state/exports/services.ts'
import type { HostSecrets } from '../../volume/iscsi/host-secrets.ts'
import { whyUnsupported } from '../requirements.ts'
import { type HostKeys, nvmetDir, Subsystem, type SubsystemInit } from './nvmet.ts'
import { PortWatchdog } from './port-watchdog.ts'
import type { Server, ServiceContext } from './server.ts'

/** The unchanging properties of an export, and the dependencies of its server. */
export interface NvmeServerInit extends SubsystemInit {
  /** Attaches the volume, and returns the path of its device. */
  attach: () => Promise<string>
  /** Returns the secrets of a host, or null until this peer has received them. */
  secretsOf: (host: HostRecord) => Promise<HostSecrets | null>
  /** An existing directory for the watchdog's files. */
  runDir: string
  logPath: string
  holdMs: number
  clock: Clock
}

/** Owns the kernel's subsystem for one export. */
export class NvmeServer implements Server {
  readonly #init: NvmeServerInit
  readonly #subsystem: Subsystem
  readonly #watchdog: PortWatchdog
  /** The path of the device, once it has been prepared. */
  #device = ''
  /** Whether the namespace may be enabled; undefined until the kernel has been asked. */
  #isEngaged: boolean | undefined
  /** The hosts with which the ports were last linked; null while that is unknown or they are not. */
  #linkedFor: string | null = null
  /** The ID of the secrets with which each NQN was admitted, or null for one that has none. */
  readonly #admittedWith = new Map<string, string | null>()
  #sizeBytes = 0
  /** Since when another peer has been seen to serve, and under which assignment. */
  #successor: { epoch: number; sinceMs: number } | null = null

  constructor(init: NvmeServerInit) {
    this.#init = init
    this.#subsystem = new Subsystem(init)
    this.#watchdog = new PortWatchdog({ ...init, portsDir: join(nvmetDir, 'ports') })
  }

  async whyUnfit(): Promise<string | null> {
    const { transports } = this.#init
    const fault = await whyUnsupported(transports)
    if (fault !== null) return fault
    const absent = transports.filter(one => !existsSync(`/sys/module/nvmet_${one}`))
    for (const transport of absent) await run('modprobe', [`nvmet-${transport}`])
    if (existsSync(nvmetDir)) return null
    return 'configfs is not mounted; mount -t configfs configfs /sys/kernel/config'
  }

  async prepare(): Promise<void> {
    this.#device = await this.#init.attach()
    this.#isEngaged = true
    await this.#subsystem.create()
    await this.#subsystem.enable(this.#device)
  }

  async expose(context: ServiceContext, sizeBytes: number): Promise<boolean> {
    if (await this.#watchdog.feed(this.#device)) this.#linkedFor = null
    await this.#listen(context)
    if (sizeBytes !== this.#sizeBytes) await this.#subsystem.revalidateSize()
    this.#sizeBytes = sizeBytes
    return true
  }

  whyImpaired(): Promise<null> {
    return Promise.resolve(null)
  }

  isRepairable(): Promise<boolean> {
    return Promise.resolve(false)
  }

  async withdraw(): Promise<void> {
    this.#isEngaged ??= await this.#subsystem.isEnabled()
    if (this.#isEngaged) {
      this.#linkedFor = null
      await this.#subsystem.unlink()
    }
    this.#watchdog.stop()
  }

  async release(): Promise<void> {
    await this.withdraw()
    await this.#subsystem.disable()
    this.#isEngaged = false
    this.#successor = null
  }

  /** A host removes its disk if it reconnects here before it has found the new path (rule N3). */
  async standBy(context: ServiceContext): Promise<boolean> {
    const { clock, holdMs } = this.#init
    const { epoch } = context.service
    if (!isServed(context.state, context.service)) this.#successor = null
    else if (this.#successor?.epoch !== epoch)
      this.#successor = { epoch, sinceMs: clock.monotonicMs() }
    const delayMs = epoch > 1 ? 1.5 * holdMs : 0
    const isDue = this.#successor && clock.monotonicMs() - this.#successor.sinceMs >= delayMs
    if (!isDue && this.#linkedFor === null && !(await this.#subsystem.isLinked())) return false
    await this.#listen(context)
    return true
  }

  async #listen({ state, service }: ServiceContext): Promise<void> {
    const names = (service.settings.protocol as NvmeSettings).hosts
    const hosts = state.iscsi.hosts.filter(one => names.includes(one.name))
    const summary = hosts.map(one => `${one.initiators} ${one.chap?.id} ${one.chap?.copies.length}`)
    if (this.#linkedFor === summary.join(' ')) return
    this.#linkedFor = null
    await this.#subsystem.create()
    const isComplete = await this.#admit(hosts)
    await this.#subsystem.link().catch(thrown => {
      const why = toShoalError(thrown).message.replace(/^.*failed: /, '')
      throw new ShoalError('io', `it cannot listen on ${this.#init.portal}`, { why })
    })
    this.#linkedFor = isComplete ? summary.join(' ') : 'incomplete'
  }

  /** Makes the subsystem admit exactly `hosts`. Returns false if one of them has to be tried again. */
  async #admit(hosts: HostRecord[]): Promise<boolean> {
    const wanted = new Map<string, { keys: HostKeys; id: string | null }>()
    for (const host of hosts) {
      const keys = await this.#keysOf(host)
      for (const nqn of host.initiators.filter(one => one.startsWith('nqn.')))
        if (keys) wanted.set(nqn, { keys, id: host.chap?.id ?? null })
    }
    const allowed = await this.#subsystem.hosts()
    const revoked: string[] = []
    for (const nqn of allowed) {
      const { keys, id } = wanted.get(nqn) ?? {}
      // Another export of the host may already have stored its new keys.
      const isSame = !this.#admittedWith.has(nqn) || this.#admittedWith.get(nqn) === id
      if (!keys || !isSame || !(await this.#subsystem.hasKeys(nqn, keys))) revoked.push(nqn)
    }
    // The kernel checks a host only when it connects. The other hosts reconnect.
    if (revoked.length > 0) await this.#subsystem.unlink()
    for (const nqn of revoked) await this.#subsystem.disallow(nqn)
    let isComplete = true
    for (const [nqn, { keys, id }] of wanted) {
      const isAllowed = allowed.includes(nqn) && !revoked.includes(nqn)
      if (isAllowed || (await this.#subsystem.allow(nqn, keys))) this.#admittedWith.set(nqn, id)
      else isComplete = false
    }
    return isComplete
  }

  /** Returns null for a host whose secrets this peer lacks, and which it therefore cannot admit. */
  async #keysOf(host: HostRecord): Promise<HostKeys | null> {
    if (!host.chap) return {}
    const secrets = await this.#init.secretsOf(host)
    if (!secrets) return null
    const { secret, mutual_secret } = secrets
    const controller = mutual_secret !== null && { dhchap_ctrl_key: nvmeKeyOf(mutual_secret) }
    return { dhchap_key: nvmeKeyOf(secret), ...controller }
  }

  remove(): Promise<void> {
    return this.#subsystem.remove()
  }
}
