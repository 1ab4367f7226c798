// Measures the used space of many volumes, as for `shoal volume list`. The data process queries
// the other peers, once for each page of volumes.

import type { Clock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { DataPort } from '../../data/client.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { VolumeUsages } from '../../data/protocol.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import { afterCompression, type Used, usageEstimator } from '../cluster/capacity/used-space.ts'
import { usedBytes } from './volume-view.ts'

const concurrency = 16
/**
 * The most volumes that one request measures, because a store serves no I/O while it counts them.
 */
const pageVolumes = 1_000
/**
 * The time after which a list starts no further measurement of used space, so that it stays fast
 * while a peer is silent.
 */
const deadlineMs = 3_000

/**
 * A function that measures the used space of volumes: `measureVolumes`, bound to a cluster and a
 * clock.
 */
export type MeasureVolumes = (
  state: ClusterState,
  volumes: readonly VolumeRecord[],
) => Promise<ReadonlyMap<number, Used>>

/** Returns the usage by volume ID. A volume that could not be measured in time is absent. */
export async function measureVolumes(
  cluster: ClusterPort,
  clock: Clock,
  state: ClusterState,
  volumes: readonly VolumeRecord[],
): Promise<ReadonlyMap<number, Used>> {
  const results = new Map<number, Used>()
  const starts = Array.from({ length: Math.ceil(volumes.length / pageVolumes) }, (_, at) => ({
    id: at * pageVolumes,
  }))
  await measureEach(clock, starts, async ({ id: start }) => {
    const page = volumes.slice(start, start + pageVolumes)
    const usageOf = pageUsage(
      state,
      await cluster.data.request('volume.usages', { volumes: page.map(one => one.id) }),
    )
    for (const volume of page) {
      const used = usageOf(volume)
      if (used) results.set(volume.id, used)
    }
  })
  return results
}

/**
 * Returns a function that gives the used space of each volume in a list. It scans the PGs of each
 * policy only once.
 */
function pageUsage(
  state: ClusterState,
  { disks }: VolumeUsages,
): (volume: VolumeRecord) => Used | null {
  const hasReported = (disk: number) => disks[disk] !== undefined
  const estimators = new Map(
    state.policies.map(({ id }) => [id, usageEstimator(state, id, hasReported)]),
  )
  const reported = Object.keys(disks).map(Number)
  return volume => {
    const writtenOn = (disk: number) => disks[disk]![volume.id]?.[0] ?? 0
    const savedOn = (disk: number) => disks[disk]![volume.id]?.[1] ?? 0
    const estimate = estimators.get(volume.policy)
    if (!volume.conversion && !reported.some(savedOn)) return estimate?.(writtenOn) ?? null
    const written = Object.fromEntries(reported.map(disk => [disk, writtenOn(disk)]))
    const measure = (bytes: Readonly<Record<string, number>>) =>
      volume.conversion
        ? usedBytes(state, volume, bytes)
        : (estimate?.(disk => bytes[disk]!) ?? null)
    return afterCompression(measure, written, savedOn)
  }
}

/** Returns the results of `measure` by volume ID, without those that failed or came too late. */
export async function measureEach<V extends { id: number }, T>(
  clock: Clock,
  volumes: readonly V[],
  measure: (volume: V) => Promise<T | null>,
): Promise<ReadonlyMap<number, T>> {
  const results = new Map<number, T>()
  const endMs = clock.monotonicMs() + deadlineMs
  let next = 0
  const work = async () => {
    while (next < volumes.length && clock.monotonicMs() < endMs) {
      const volume = volumes[next++]!
      const result = await measure(volume).catch(thrown => {
        // The volume may have been deleted since the state was read.
        if (thrown instanceof ShoalError) return null
        throw thrown
      })
      if (result !== null) results.set(volume.id, result)
    }
  }
  await Promise.all(Array.from({ length: concurrency }, work))
  return results
}

/** Asks the disks for the usage of a volume. Returns null if it has been deleted meanwhile. */
export function usageOf(data: DataPort, volume: number) {
  return data.request('volume.usage', { volume }).catch(thrown => {
    if (thrown instanceof ShoalError && thrown.code === 'not_found') return null
    throw thrown
  })
}
