// Obtains from the stores the space of each snapshot, and the fill of their indexes. Every layer
// needs index entries of its own, and a store with a full index rejects new blocks of all volumes.

import { usageEstimator } from '../../cluster/capacity/used-space.ts'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { DataMethods } from '../../data/protocol.ts'
import { type ClusterState, peerName, pgsOf, type VolumeRecord } from '../../data/state.ts'
import { ownLayers } from './snapshot-view.ts'

/** The reports of the stores that responded, by disk ID. */
export type StoreUsages = DataMethods['store.usage']['result']['disks']

/** The share of a store's index budget above which no snapshot or clone is created. */
const indexFillMax = 0.75

/** Returns each snapshot's own bytes without redundancy, by snapshot ID; none if no disk responded. */
export async function measureSnapshots(
  cluster: ClusterPort,
  state: ClusterState,
  volume: VolumeRecord,
): Promise<[number, number][]> {
  const bytesOf = await measureLayers(cluster, state, volume)
  if (!bytesOf) return []
  return [...ownLayers(volume)].map(([snapshot, layers]) => [snapshot, bytesOf(layers)])
}

/**
 * Returns a function that gives the bytes of some layers of the volume, without redundancy; null if
 * no disk responded.
 */
export async function measureLayers(
  cluster: ClusterPort,
  state: ClusterState,
  volume: VolumeRecord,
): Promise<((layers: readonly number[]) => number) | null> {
  const { disks } = await cluster.data.request('store.usage', { volume: volume.id })
  const estimate = usageEstimator(state, volume.policy, disk => disks[disk] !== undefined)
  if (!estimate) return null
  return layers =>
    estimate(disk => layers.reduce((sum, id) => sum + (disks[disk]!.layer_bytes[id] ?? 0), 0)).bytes
}

/** Asks all stores for the size of their index. */
export async function readIndexUsage(cluster: ClusterPort): Promise<StoreUsages> {
  return (await cluster.data.request('store.usage', { volume: null })).disks
}

/**
 * Checks that the disks of a policy have room for another layer. A disk that did not respond is not
 * an obstacle, so that a degraded pool can still take snapshots.
 * @throws ShoalError `no_space`.
 */
export function refuseFullIndex(state: ClusterState, policy: number, usages: StoreUsages): void {
  const fillOf = (disk: number) => {
    const usage = usages[disk]
    return usage?.index_bytes_max ? usage.index_bytes / usage.index_bytes_max : 0
  }
  const isMember = (disk: number) => pgsOf(state, policy).some(pg => pg.members.includes(disk))
  const full = state.disks.find(({ id }) => fillOf(id) > indexFillMax && isMember(id))
  if (!full) return
  const peer = peerName(state, full.peer)
  const percent = Math.floor(100 * fillOf(full.id))
  throw new ShoalError('no_space', `the index of disk ${full.id} on ${peer} is ${percent} % full`, {
    why: `snapshots and clones are refused above ${100 * indexFillMax} %, because a disk with a full index rejects new data of all volumes`,
    next: `raise data.memory in the shoal.toml of ${peer} and restart it, add disks, or delete snapshots: shoal snapshot list`,
    data: { disk: full.id },
  })
}
