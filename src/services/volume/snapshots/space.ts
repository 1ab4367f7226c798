// Obtains from the stores the space of each snapshot, and the fill of their metadata tables. Every
// layer adds to them, and a store whose tables are full rejects new blocks of all volumes.

import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { DataMethods } from '../../../data/protocol.ts'
import { type ClusterState, peerName, pgsOf, type VolumeRecord } from '../../../data/state.ts'
import { usageEstimator } from '../../cluster/capacity/used-space.ts'
import { ownLayers } from './snapshot-view.ts'

/** The reports of the stores that responded, by disk ID. */
export type StoreUsages = DataMethods['store.usage']['result']['disks']

/** The share of a store's metadata tables above which no snapshot or clone is created. */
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

/** Asks all stores for the size of their metadata tables. */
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
    return usage?.root_bytes_max ? usage.root_bytes / usage.root_bytes_max : 0
  }
  const isMember = (disk: number) => pgsOf(state, policy).some(pg => pg.members.includes(disk))
  const full = state.disks.find(({ id }) => fillOf(id) > indexFillMax && isMember(id))
  if (!full) return
  const peer = peerName(state, full.peer)
  const percent = Math.floor(100 * fillOf(full.id))
  throw new ShoalError(
    'no_space',
    `the metadata of disk ${full.id} on ${peer} is ${percent} % full`,
    {
      why: `snapshots and clones are refused above ${100 * indexFillMax} %, because a disk with full metadata tables rejects new data of all volumes`,
      next: 'add disks, or delete snapshots: shoal snapshot list',
      data: { disk: full.id },
    },
  )
}
