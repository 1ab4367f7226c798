// Unmounts and removes this peer's devices when the machine or the cluster shuts down.

import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import type { Log } from '../common/log.ts'
import type { Loops } from '../common/loop.ts'
import type { PeerPaths } from '../common/paths.ts'
import type { DataPort } from '../data/client.ts'
import type { Devices } from '../ublk/devices.ts'
import { guardIntervalMs, readCounters, ShutdownGuard } from '../ublk/shutdown-guard.ts'
import { flushAll, isSystemStopping, unmountAll } from '../ublk/unmount.ts'
import { removeDevices } from './directory/remove-devices.ts'

/** Timeout for unmounting our devices. `TimeoutStopSec` in the systemd unit must exceed it. */
export const unmountMs = 60_000

/** Dependencies of `DeviceShutdown`. */
export interface DeviceShutdownInit {
  config: Config
  paths: PeerPaths
  clock: Clock
  log: Log
  loops: Loops
}

/** The steps of a shutdown that concern the devices. */
export class DeviceShutdown {
  readonly #init: DeviceShutdownInit
  readonly #devices: Devices

  constructor(devices: Devices, init: DeviceShutdownInit) {
    this.#devices = devices
    this.#init = init
  }

  /** Starts the loop that removes the devices if they block the shutdown of the machine. */
  guard(data: DataPort, stopData: () => Promise<void>): void {
    const { clock, log, loops } = this.#init
    const removeAllDevices = () => stopData().then(() => this.remove())
    const host = { isSystemStopping, readCounters, removeAllDevices }
    const guard = new ShutdownGuard({ data, clock, log, ...host })
    loops.repeat('watch for blocked devices', guardIntervalMs, () => guard.check())
  }

  /** Unmounts the file systems on the devices. Call it while I/O still works. */
  async unmount(): Promise<void> {
    const served = await this.#devices.list().catch(() => [])
    const paths = served.map(one => one.path).filter(path => path !== '')
    const left = await unmountAll(paths, unmountMs)
    if (left.length > 0)
      this.#init.log.error(
        { left },
        'failed to unmount file systems; later writes to them will fail',
      )
    await flushAll(paths, left)
  }

  /** Removes the devices. Call it after the data process has stopped. */
  async remove(): Promise<void> {
    const { config, paths, log } = this.#init
    await removeDevices(paths, config['device.link_dir']).then(
      devices => log.info({ devices }, 'removed the devices; they return at the next start'),
      err => log.error({ err }, 'failed to remove the devices; the shutdown may hang'),
    )
  }
}
