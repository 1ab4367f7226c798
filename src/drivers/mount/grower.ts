// Grows the file systems that Shoal has mounted after their volumes were resized. A resize may be
// requested on any peer, so the daemon of the peer with the mount runs a `Grower`. File systems
// that the operator mounted by hand are left alone.
import type { Reply } from '../../api/contract.ts'
import { toShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { Loop, Loops } from '../../common/loop.ts'
import * as fileSystems from '../../filesystems/file-systems.ts'
import { withLock } from '../../filesystems/lock.ts'
import {
  deviceBytes,
  deviceNumber,
  type MountEntry,
  ownMounts,
} from '../../filesystems/mount-table.ts'

type Device = Reply<'device.attach'>

/** Dependencies of `Grower`. */
export interface GrowerInit {
  listDevices: () => Promise<readonly Device[]>
  loops: Loops
  log: Log
}

/**
 * The pauses between the checks that follow a change of the cluster state. A device grows some time
 * after its volume, and at boot it is mounted some time after it appears.
 */
const pausesMs = [1_000, 2_000, 4_000, 8_000, 16_000, 32_000]

/**
 * Grows mounted file systems after their volumes have grown. It remembers the device size to which
 * it has grown each.
 */
export class Grower {
  readonly #init: GrowerInit
  /** The size of each device in bytes at the last attempt, by `keyOf`. */
  #attempts = new Map<string, number>()
  readonly #loop: Loop
  /** The number of checks since the last change. */
  #checks = 0

  constructor(init: GrowerInit) {
    this.#init = init
    const pass = () => this.#pass()
    this.#loop = init.loops.create({ task: 'grow the file systems', pass, retryMs: 2_000 })
  }

  /** Starts a series of checks. Call it after each change of the cluster state. */
  wake(): void {
    this.#checks = 0
    this.#loop.wake()
  }

  /**
   * Makes one attempt for each mounted device and size, and logs failures.
   * @returns Whether this peer has any device.
   * @throws ShoalError `unavailable` if the data process is down.
   */
  async check(): Promise<boolean> {
    const devices = (await this.#init.listDevices()).filter(one => one.kind !== 'export')
    const keys = new Set(devices.map(keyOf))
    this.#attempts = new Map([...this.#attempts].filter(([key]) => keys.has(key)))
    for (const device of devices) {
      const bytes = await deviceBytes(device.path)
      if (bytes === null || bytes === this.#attempts.get(keyOf(device))) continue
      if (!(await growableMount(device))) continue
      this.#attempts.set(keyOf(device), bytes)
      await growMounted(device).catch(thrown => {
        const { message, why } = toShoalError(thrown)
        const fields = { volume: device.volume, why: why ?? message }
        this.#init.log.warn(fields, 'failed to grow a file system')
      })
    }
    return devices.length > 0
  }

  async #pass(): Promise<number> {
    // A new device changes the cluster state, which starts another series.
    if (!(await this.check())) return Infinity
    return pausesMs[this.#checks++] ?? Infinity
  }
}

/** Returns the writable ext4 or XFS file system that Shoal has mounted from `device`, if any. */
export async function growableMount(device: Device): Promise<MountEntry | undefined> {
  if (device.state === 'fenced') return undefined
  const number = await deviceNumber(device.path)
  const mounts = (await ownMounts()).filter(
    one => one.device === number && !one.isReadOnly && fileSystems.isFileSystemType(one.type),
  )
  const marked = mounts.length > 0 ? await fileSystems.markedDirs() : []
  return mounts.find(one => marked.includes(one.dir))
}

/**
 * Grows the `growableMount` of `device` to the current size of the device. Idempotent.
 * @throws ShoalError `denied` unless running as root; `io` or `no_space` if the tool fails.
 */
export function growMounted(device: Device): Promise<void> {
  return withLock(device.volume, async () => {
    const mounted = await growableMount(device)
    if (mounted) await fileSystems.grow(device.path, mounted.dir, mounted.type)
  })
}

function keyOf({ volume, generation }: Device): string {
  return `${volume} ${generation}`
}
