// Measures the used space of many volumes, as for `shoal volume list`. Each measurement
// is one request to the data process, which queries the peers that hold the volume.

import type { Clock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import type { Used } from '../cluster/capacity/used-space.ts'
import { measuredUsage } from './volume-view.ts'

const concurrency = 16
/** No measurement starts after this time, so that a list stays fast while a peer is silent. */
const deadlineMs = 3_000

/** `measureVolumes`, bound to a cluster and a clock. */
export type MeasureVolumes = (
  state: ClusterState,
  volumes: readonly VolumeRecord[],
) => Promise<ReadonlyMap<number, Used>>

/** Returns the usage by volume ID. A volume that could not be measured in time is absent. */
export function measureVolumes(
  cluster: ClusterPort,
  clock: Clock,
  state: ClusterState,
  volumes: readonly VolumeRecord[],
): Promise<ReadonlyMap<number, Used>> {
  return measureEach(clock, volumes, async volume => {
    const usage = await cluster.data.request('volume.usage', { volume: volume.id })
    return measuredUsage(state, volume, usage)
  })
}

/** Returns the results of `measure` by volume ID, without those that failed or came too late. */
export async function measureEach<T>(
  clock: Clock,
  volumes: readonly VolumeRecord[],
  measure: (volume: VolumeRecord) => Promise<T | null>,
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
