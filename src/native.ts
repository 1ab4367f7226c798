// Loads the native addon (native/crates/binding) and checks its version. This is the only module
// that imports the addon; the rest of the program calls `native()`.
import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { ShoalError } from './common/errors.ts'
import { programVersion } from './common/version.ts'

interface Addon {
  /** The version of the Rust workspace that the addon was built from. */
  version(): string
  /**
   * Runs the data process until it shuts down and resolves with its exit code. `config` is a
   * `DataConfig` as JSON.
   */
  runData(config: string): Promise<number>
  /** Exits this process immediately, without running the destructors of its libraries. */
  leave(code: number): never
  /**
   * Starts a detached process that is marked as an I/O flusher, and returns its PID. `env` holds
   * `NAME=value` entries.
   */
  spawnData(argv: string[], env: string[], logPath: string): number
  /** Locks a file until `fd` is closed. Returns false if another process holds the lock. */
  lockFile(fd: number): boolean
  /** Sends a state such as `READY=1` to the service manager (sd_notify). */
  notify(socket: string, state: string): void
  /** Returns the credentials of the process at the other end of a unix socket. */
  peerCredentials(fd: number): { pid: number; uid: number; gid: number }
  /** Removes a volume's device while no daemon is running, and returns the device's path. */
  forceDetach(deviceDir: string, volume: string): string
  /** Removes all devices of a stopped peer but keeps their attachments, and returns their paths. */
  removeDevices(deviceDir: string): string[]
  /** Applies a cluster command to a copy of the state: `DryRun` in, `DryRunResult` out, as JSON. */
  dryRun(json: string): string
}

const addonPath = join(import.meta.dirname, '../native/shoal.node')
let loaded: Addon | undefined

/**
 * Returns the addon, loading it on first use.
 *
 * @throws ShoalError `unsupported` if it is not built, cannot be loaded or has another version.
 */
export function native(): Addon {
  loaded ??= checkVersion(load())
  return loaded
}

function load(): Addon {
  if (!existsSync(addonPath)) {
    throw new ShoalError('unsupported', 'the native part of Shoal is not built', {
      why: `there is no ${addonPath}`,
      next: 'in a checkout: npm run build',
    })
  }
  try {
    return createRequire(import.meta.url)(addonPath) as Addon
  } catch (thrown) {
    throw new ShoalError('unsupported', 'the native part of Shoal cannot be loaded', {
      why: thrown instanceof Error ? thrown.message.split('\n')[0]! : String(thrown),
      next: 'build it for this machine: npm run build',
    })
  }
}

/**
 * Rejects an addon of another version: the interface between the two languages is not versioned.
 */
function checkVersion(addon: Addon): Addon {
  const [wanted, found] = [programVersion(), addon.version()]
  if (wanted === found) return addon
  throw new ShoalError('unsupported', `the native part is version ${found}, this is ${wanted}`, {
    next: 'rebuild it: npm run build',
  })
}

/**
 * Removes a device that no daemon serves any more, and returns its path.
 *
 * @throws ShoalError `io` if the device does not exist or cannot be removed.
 */
export function forceDetach(deviceDir: string, volume: string): string {
  try {
    return native().forceDetach(deviceDir, volume)
  } catch (thrown) {
    if (thrown instanceof ShoalError) throw thrown
    throw new ShoalError('io', thrown instanceof Error ? thrown.message : String(thrown), {
      why: 'no daemon is running, so Shoal tried to remove the device directly',
      next: 'run this as root, with --server or --dir of the peer that owns the device; or start its daemon: shoal daemon run',
    })
  }
}
