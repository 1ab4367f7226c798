// Has the stores compress a volume at once, and shows their progress. The API routes call this service.

import type { Static } from 'typebox'
import { sleep } from '../../common/clock.ts'
import { checkCompressible } from '../../common/compressible.ts'
import { untilCompressed } from '../../common/compression-wait.ts'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import {
  type ClusterState,
  isCompressed,
  isEncrypted,
  pgsOf,
  placementsOf,
} from '../../data/state.ts'
import type { Commit, Write } from '../../data/transaction.ts'
import { newTaskId, startTask } from '../../state/documents/tasks.ts'
import { findVolume, type VolumeInState } from '../../state/lookups.ts'
import { volumeById } from '../../state/sites.ts'
import { compressTask } from './compress-task.ts'
import type { Starter } from './rewrite-tasks.ts'
import type { CompressionSchema } from './schemas.ts'
import { usageOf } from './usage.ts'
import { measuredUsage } from './volume-view.ts'

const settlePollMs = 100
/** Limits the wait for the watermarks of a job's last writes. A store that misses them compresses later. */
const settlePollsMax = 50
/** The same limit for a command, whose volume may never stop being written. */
const commandPollsMax = 20

/** The output of `shoal volume compress`. Sizes are bytes, and null if no disk has replied. */
export type CompressionView = Static<typeof CompressionSchema>

/** The compression service. Its methods throw `not_found` for an unknown name. */
export class Compression {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /**
   * Makes the stores compress the volume's data without waiting for it to be cold.
   * @throws ShoalError `usage` for a thick or encrypted volume; `conflict` if compression is off.
   */
  async start(name: string, starter: Starter): Promise<CompressionView> {
    await this.#settle(findVolume(await this.#cluster.state(), name).id, commandPollsMax)
    const id = newTaskId(`compress-${name}`)
    const task = {
      id,
      kind: compressTask,
      title: `the compression of ${name}`,
      destinations: [],
      ...starter,
    }
    const view = await this.#request(name, (state, volume) => [
      startTask(state, { ...task, data: { volume } }),
    ])
    return { ...view, task: id }
  }

  async #request(
    name: string,
    more: (state: ClusterState, volume: number) => Write[] = () => [],
  ): Promise<CompressionView> {
    const requested = await this.#cluster.change(state => {
      const volume = findVolume(state, name)
      checkCompressible({ compress: true, encrypt: isEncrypted(volume), thick: volume.is_thick })
      if (!isCompressed(volume)) throw notCompressed(name)
      return {
        writes: [{ type: 'pack_volume', volume: volume.id } as const, ...more(state, volume.id)],
        reply: ({ state }: Commit) => ({ state, volume: findVolume(state, name) }),
      }
    })
    return this.#view(requested)
  }

  /**
   * Returns once the stores have compressed the volume, except for the writes of about the last second, or at
   * once if it is not compressed. A job that fills a volume calls this, so that it needs little more than
   * the final space.
   */
  async catchUp(id: number, signal: AbortSignal): Promise<void> {
    const volume = volumeById(await this.#cluster.state(), id)
    if (!isCompressed(volume)) return
    const { name } = volume
    await untilCompressed(await this.#request(name), () => {
      signal.throwIfAborted()
      return this.show(name)
    })
  }

  /** Like `catchUp`, but includes the latest writes. A job calls this after its last write. */
  async finish(id: number, signal: AbortSignal): Promise<void> {
    if (!isCompressed(volumeById(await this.#cluster.state(), id))) return
    await this.#settle(id, settlePollsMax, signal)
    await this.catchUp(id, signal)
  }

  /** Waits for the watermarks of the latest writes, without which a store does not compress them. */
  async #settle(id: number, pollsMax: number, signal?: AbortSignal): Promise<void> {
    for (let poll = 0; poll < pollsMax; poll++) {
      const { compression = {} } = await this.#cluster.data.request('volume.usage', { volume: id })
      if (!Object.values(compression).some(disk => disk.has_unsettled_writes)) break
      await sleep(settlePollMs)
      signal?.throwIfAborted()
    }
  }

  async show(name: string): Promise<CompressionView> {
    const state = await this.#cluster.state()
    return this.#view({ state, volume: findVolume(state, name) })
  }

  async #view({ state, volume }: VolumeInState): Promise<CompressionView> {
    const usage = await usageOf(this.#cluster.data, volume.id)
    const used = usage && measuredUsage(state, volume, usage)
    const pgs = placementsOf(volume).flatMap(one => pgsOf(state, one.policy))
    const disks = [...new Set(pgs.flatMap(pg => pg.in_sync))].sort((a, b) => a - b)
    const finished = (disk: number) => usage?.compression?.[disk]?.finished_requests
    const isPending = (disk: number) => (finished(disk) ?? Infinity) < volume.pack_requests
    return {
      volume: volume.name,
      compressed: isCompressed(volume),
      used: used?.bytes ?? null,
      logical: used && (used.logical ?? used.bytes),
      pending_disks: isCompressed(volume) ? disks.filter(isPending) : [],
      silent_disks: disks.filter(disk => finished(disk) === undefined),
    }
  }
}

function notCompressed(name: string): ShoalError {
  return new ShoalError('conflict', `compression is off for ${name}`, {
    next: `switch it on: shoal volume set ${name} --compress`,
  })
}
