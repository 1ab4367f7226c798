// Grows one mounted file system with its device, and enlarges its volume if that has the setting
// `grow_to` and is filling up. `MountWatch` calls it after each measurement.
import type { Clock } from '../../common/clock.ts'
import { isOutage, ShoalError, toShoalError } from '../../common/errors.ts'
import { fillOf, freeBytesMin, type Usage } from '../../common/fill.ts'
import type { Log } from '../../common/log.ts'
import { formatSize } from '../../common/units.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import { growMounted } from '../../drivers/mount/grower.ts'
import { refuseOvercommit } from '../../services/cluster/capacity/space-limits.ts'
import { isNearlyFull, type ReadFreeSpace } from '../../services/volume/space/limits.ts'
import { growthLimitOf } from '../../state/documents/growth-limits.ts'
import { volumeWithId } from '../../state/lookups.ts'

/** Dependencies of `Growth`. */
export interface GrowthInit {
  cluster: ClusterPort
  readFreeSpace: ReadFreeSpace
  clock: Clock
  log: Log
  /** Called when a step has ended, so that the next one need not wait. */
  onStep: () => void
}

/** What one check has found out about a mounted volume. */
export interface GrowthFacts {
  state: ClusterState
  volume: VolumeRecord
  device: { volume: string; path: string; state: string }
  deviceBytes: number
  /** Why the device has not grown with its volume, if the data process knows that. */
  resizeError: string | null
  usage: Usage
  bytesPerSecond: number
}

const mebibyte = 2 ** 20
const sizeBytesMax = 2 ** 46
/** A volume grows before its file system reaches the threshold of the warning. */
const growthPercent = 80
/** A volume also grows if the present rate of writes would fill it within this time. */
const horizonSeconds = 10
const stepFraction = 0.25
const stepBytesMin = 64 * mebibyte
const retryMs = 30_000

/** Returns the size that a volume of `size` bytes needs for this usage. That is `size` if it has enough room. */
export function neededSize(size: number, usage: Usage, bytesPerSecond: number): number {
  const { space_percent, inode_percent } = fillOf(usage)
  const wantedFree = Math.max(freeBytesMin, horizonSeconds * bytesPerSecond)
  const isFilling = Math.max(space_percent, inode_percent) >= growthPercent
  if (!isFilling && usage.freeBytes >= wantedFree) return size
  const step = Math.max(stepFraction * size, 1.5 * wantedFree - usage.freeBytes)
  return Math.ceil((size + step) / mebibyte) * mebibyte
}

/** Owns the running step of one mount's growth, and the reason for which the last one has failed. */
export class Growth {
  /** Why the volume or its file system cannot grow although it should, or null. */
  obstacle: string | null = null
  /** The step that is running. Steps are not awaited, because they wait for the volume's I/O. */
  step: Promise<void> | null = null
  readonly #init: GrowthInit
  /** The size of the device, and whether the volume had a limit, when the file system last grew. */
  #grownFor = ''
  #retryAtMs = 0

  constructor(init: GrowthInit) {
    this.#init = init
  }

  /** Starts the next step, if one is due. `facts` must have been gathered after the end of the last. */
  advance(facts: GrowthFacts): void {
    const { state, volume, device, deviceBytes, usage, bytesPerSecond } = facts
    if (this.step || this.#init.clock.monotonicMs() < this.#retryAtMs) return
    const limit = growthLimitOf(state, volume.id)
    const basis = `${deviceBytes} ${limit !== null}`
    const needed = neededSize(volume.size_bytes, usage, bytesPerSecond)
    if (basis !== this.#grownFor) {
      this.#start(volume, async () => {
        await growMounted(device, { isAnyMount: limit !== null })
        this.#grownFor = basis
      })
    } else if (deviceBytes < volume.size_bytes) {
      this.obstacle =
        facts.resizeError && `its device grows only at the next mount: ${facts.resizeError}`
    } else if (limit === null || needed === volume.size_bytes) {
      this.obstacle = null
    } else if (sizeWithin(limit) <= volume.size_bytes) {
      this.obstacle = `it has reached its limit of ${formatSize(limit)}`
    } else {
      this.#start(volume, () => this.#enlarge(state, volume, needed))
    }
  }

  #start({ name }: VolumeRecord, work: () => Promise<void>): void {
    const { clock, log, onStep } = this.#init
    const fail = (thrown: unknown) => {
      // The cluster's return wakes the watch, and the volume must not wait any longer then.
      if (isOutage(thrown)) return
      const { message, why } = toShoalError(thrown)
      const obstacle = why ? `${message}: ${why}` : message
      if (obstacle !== this.obstacle) log.warn({ volume: name, why: obstacle }, 'failed to grow')
      this.obstacle = obstacle
      this.#retryAtMs = clock.monotonicMs() + retryMs
    }
    this.step = work()
      .then(onStep, fail)
      .finally(() => {
        this.step = null
      })
  }

  /** Takes as much of the step to `needed` as the pool, its overcommitment and the project allow. */
  async #enlarge(state: ClusterState, volume: VolumeRecord, needed: number): Promise<void> {
    const { cluster, readFreeSpace } = this.#init
    const pool = (await readFreeSpace(state)).get(volume.policy)
    let step = Math.min(needed - volume.size_bytes, pool?.available ?? Infinity)
    // A full file system stops one program, whereas a full pool stops all of them.
    if (isNearlyFull(pool) || step < mebibyte)
      throw new ShoalError('no_space', 'the pool is nearly full')
    for (;;) {
      try {
        await cluster.change(current => enlargement(current, volume, step))
        return
      } catch (thrown) {
        if (toShoalError(thrown).code !== 'no_space' || step <= stepBytesMin) throw thrown
        step /= 2
      }
    }
  }
}

/** Returns the commands that add `step` bytes to a volume within its limit, unless its size has changed. */
function enlargement(state: ClusterState, measured: VolumeRecord, step: number): Command[] {
  const volume = volumeWithId(state, measured.id)
  const limit = growthLimitOf(state, measured.id)
  if (!volume || limit === null || volume.size_bytes !== measured.size_bytes) return []
  const { id, name, size_bytes: expected } = volume
  const size_bytes = sizeWithin(Math.min(expected + step, limit))
  if (size_bytes <= expected) return []
  refuseOvercommit(state, volume.policy, size_bytes - expected)
  const message = `${name} has grown from ${formatSize(expected)} to ${formatSize(size_bytes)}`
  const subject = `volume ${id}`
  return [
    { type: 'resize_volume', volume: id, size_bytes, expected },
    { type: 'record_event', severity: 'info', code: 'volume_grown', subject, message },
  ]
}

/** Returns the largest valid size of a volume that does not exceed `bytes`. */
function sizeWithin(bytes: number): number {
  return Math.floor(Math.min(bytes, sizeBytesMax) / 4096) * 4096
}
