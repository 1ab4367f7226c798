// Loads the ublk and nbd kernel modules, which are not loaded automatically. `Devices` calls this
// before it attaches or recovers a device.
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { release } from 'node:os'
import { promisify } from 'node:util'

const run = promisify(execFile)
const modprobeTimeoutMs = 10_000

const drivers = {
  ublk: { module: 'ublk_drv', probePath: '/dev/ublk-control' },
  nbd: { module: 'nbd', probePath: '/sys/module/nbd' },
}

type Driver = keyof typeof drivers

/**
 * Loads the modules for `via` if running as root. Failures are ignored; the attach reports them.
 */
export async function loadDriver(via: 'auto' | 'export' | Driver): Promise<void> {
  if (process.getuid?.() === 0) await Promise.all(driversFor(via).map(load))
}

/**
 * Returns the drivers that `via` may need. `auto` needs both, because only the data process can
 * determine whether the kernel's ublk is sufficient. On Linux 6.0 to 6.4 it is not, and nbd is
 * used.
 */
export function driversFor(via: 'auto' | 'export' | Driver): Driver[] {
  if (via === 'export') return []
  return via === 'auto' ? ['ublk', 'nbd'] : [via]
}

/** Returns whether the module of a driver is loaded. */
export function isDriverLoaded(name: Driver): boolean {
  return existsSync(drivers[name].probePath)
}

/** Returns whether the kernel can resize a ublk device, which Linux 6.16 has added. */
export function canUblkGrow(): boolean {
  const [major = 0, minor = 0] = release()
    .split('.')
    .map(part => Number.parseInt(part, 10))
  return major > 6 || (major === 6 && minor >= 16)
}

async function load(name: Driver): Promise<void> {
  const { module, probePath } = drivers[name]
  if (existsSync(probePath)) return
  await run('modprobe', [module], { timeout: modprobeTimeoutMs }).catch(() => undefined)
}
