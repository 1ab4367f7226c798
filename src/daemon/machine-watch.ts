// Looks after what this machine has built on its volumes. It restores the persistent mounts, starts the
// units that have waited for a volume in vain, and collects the findings that only this peer can make.

import { ApiClient } from '../api/client.ts'
import type { Services } from '../api/services.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import { isOutage } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import { Mounter } from '../drivers/mount/mounter.ts'
import { PersistentMounts } from '../drivers/mount/persistent-mounts.ts'
import { findSystemd } from '../filesystems/boot-units.ts'
import { Fstab } from '../filesystems/fstab.ts'
import { stackOn } from '../filesystems/mappings.ts'
import type { Devices, DeviceView } from '../ublk/devices.ts'
import type { SystemDisk } from './directory/system-disk.ts'

const checkMs = 5_000
const gapMs = 1_000
const cacheCheckMs = 30_000
const drillCheckMs = 1_000
/**
 * The times after a device has appeared at which its systemd units are looked up. That is repeated,
 * because systemd learns of a device only after udev has probed it.
 */
const resumeAfterMs = [0, 10_000, 60_000, 300_000]

/** Dependencies of `MachineWatch`. */
export interface MachineWatchInit {
  config: Config
  devices: Devices
  systemDisk: SystemDisk
  services: Pick<Services, 'writeCaches' | 'probes' | 'drill'>
  apiSocket: string
  clock: Clock
  log: Log
  loops: Loops
}

/**
 * Runs the periodic checks of this machine's devices and mounts, and remembers when it has first
 * seen each.
 */
export class MachineWatch {
  readonly #init: MachineWatchInit
  readonly #mounts: PersistentMounts
  readonly #loop: Loop
  readonly #others: Loop[]
  readonly #systemd = process.getuid?.() === 0 ? findSystemd() : null
  /** For each device and mount: when it was first seen, and how often its units were looked up. */
  #seen = new Map<string, { sinceMs: number; lookups: number }>()

  constructor(init: MachineWatchInit) {
    const { config, clock, log, loops } = init
    this.#init = init
    this.#mounts = new PersistentMounts({
      fstab: new Fstab(),
      linkDir: config['device.link_dir'],
      mounter: new Mounter(new ApiClient(init.apiSocket), message => log.warn(message)),
      isMounting: async dir => (await this.#systemd?.isMounting(dir)) === true,
      isHeldByDriver: volume => init.devices.isHeldByDriver(volume),
      onMount: () => this.#loop.wake(),
      clock,
      log,
    })
    const pass = () => this.#pass()
    this.#loop = loops.create({
      task: 'restore the mounts',
      pass,
      retryMs: checkMs,
      gapMs,
      followsChanges: true,
    })
    this.#loop.wake()
    const { writeCaches, drill } = init.services
    this.#others = [
      loops.repeat('check the write caches', cacheCheckMs, () => writeCaches.check()),
      loops.repeat('watch the drill', drillCheckMs, () => drill.watch()),
      ...init.systemDisk.start(loops),
    ]
  }

  /** Stops all watching. Call it before the volumes are unmounted. */
  async stop(): Promise<void> {
    for (const loop of [this.#loop, ...this.#others]) loop.stop()
    const { probes, drill } = this.#init.services
    for (const part of [this.#mounts, probes]) part.stop()
    await drill.stop().catch(err => this.#init.log.error({ err }, 'failed to stop the drill'))
  }

  findings(): MachineFinding[] {
    const { devices, services, systemDisk } = this.#init
    const sources = [
      systemDisk,
      services.writeCaches,
      this.#mounts,
      devices.staleMappings,
      devices.stuck,
    ]
    return sources.flatMap(one => one.findings())
  }

  async #pass(): Promise<number> {
    const { devices } = this.#init
    await devices.staleMappings.refresh()
    const served = await devices.list({ only_devices: true }).catch(thrown => {
      if (isOutage(thrown)) return null
      throw thrown
    })
    // While the data process restarts, the devices and their mounts remain.
    if (served === null) return gapMs
    await devices.stuck.refresh().catch(thrown => {
      if (!isOutage(thrown)) throw thrown
    })
    const own = served.filter(one => one.kind !== 'export')
    await this.#mounts.check(own)
    await this.#resumeUnits(own.filter(one => one.state === 'active' && one.path !== ''))
    return checkMs
  }

  /**
   * Starts the systemd units that were waiting for these devices. That includes the units of the
   * operator's own entries in /etc/fstab and /etc/crypttab.
   */
  async #resumeUnits(devices: readonly DeviceView[]): Promise<void> {
    if (!this.#systemd) return
    const { clock, log } = this.#init
    const stacks = await Promise.all(devices.map(one => stackOn(one.path)))
    const nowMs = clock.monotonicMs()
    this.#seen = new Map(
      [...stacks.flat(), ...this.#mounts.mountedDirs()].map(subject => [
        subject,
        this.#seen.get(subject) ?? { sinceMs: nowMs, lookups: 0 },
      ]),
    )
    const due = [...this.#seen].filter(
      ([, { sinceMs, lookups }]) => nowMs - sinceMs >= (resumeAfterMs[lookups] ?? Infinity),
    )
    if (due.length === 0) return
    const subjects = due.map(([subject]) => subject)
    const units = await this.#systemd.resume(subjects, this.#mounts.addedDirs())
    for (const [, seen] of due) seen.lookups++
    if (units.length > 0) log.info({ units }, 'started the units that had waited for a volume')
  }
}
