// Refines the driver `auto` of an attach. The data process prefers ublk wherever the driver has the features
// that it needs. This module chooses nbd where such a device would still not do its job.
import { ShoalError } from '../common/errors.ts'

/** What the choice needs to know about this machine. */
export interface DriverFacts {
  isLoaded: (driver: 'ublk' | 'nbd') => boolean
  /** Whether a ublk device can grow while it is attached. */
  canUblkGrow: () => boolean
  /** Starts a ublk device, and returns why that has failed, or null. */
  whyUblkFails: () => Promise<string | null>
  /** Waits until the data process has undone the attachment whose device has failed. */
  awaitRollback: () => Promise<unknown>
}

/**
 * Attaches a volume that this peer does not have yet, and returns the result of `attach`.
 * @param mustGrow Whether the volume grows by itself.
 */
export async function attachWithAnyDriver<T>(
  attach: (via: 'auto' | 'nbd') => Promise<T>,
  mustGrow: boolean,
  machine: DriverFacts,
): Promise<T> {
  if (!machine.isLoaded('ublk') || !machine.isLoaded('nbd')) return attach('auto')
  if (mustGrow && !machine.canUblkGrow()) return attach('nbd')
  try {
    return await attach('auto')
  } catch (thrown) {
    const hasNoDevice = thrown instanceof ShoalError && thrown.code === 'io'
    if (!hasNoDevice || (await machine.whyUblkFails()) === null) throw thrown
    await machine.awaitRollback()
    return attach('nbd')
  }
}
