// Lists the sweeps of volumes, which are the merges, flattens and changes of policy that their heads run
// in the background, and explains why one has stalled. These are pure functions of the cluster state.

import {
  type ClusterState,
  conversionOf,
  hasData,
  headPeer,
  isActive,
  peerName,
  policyName,
  type SweepStatus,
  type VolumeRecord,
} from '../../data/state.ts'
import { volumeSubset } from '../../data/state-delta.ts'
import { reversalObstacle } from '../../state/conversion.ts'
import { fullName, parentOf } from '../../state/lookups.ts'
import { movementFullRatio } from './capacity/disk-space.ts'
import { disputeObstacle } from './disputed-pgs.ts'

const sweepingVolumes = volumeSubset(one => maySweep(one) && hasData(one) && !one.recycled)

/**
 * A background rewrite (sweep) that a volume still needs, such as a flatten, a merge of layers or a
 * change of policy.
 */
export interface Sweep {
  /** The ID of its task. */
  id: string
  kind: 'merge' | 'flatten' | 'convert'
  volume: VolumeRecord
  status: SweepStatus
  description: string
}

/** Returns the sweeps of all volumes, including retained ones. None runs in the recycle bin. */
export function allSweeps(state: ClusterState): Sweep[] {
  return sweepingVolumes(state).flatMap(volume => sweepsOf(state, volume))
}

/**
 * Returns the next step for an operator who needs the volume's first sweep to finish. It advises to
 * wait only if the sweep is making progress.
 */
export function sweepAdvice(state: ClusterState, volume: VolumeRecord): string {
  if (volume.recycled) return 'restore or purge the volume first: shoal volume list --deleted'
  const [sweep] = sweepsOf(state, volume)
  if (!sweep) return 'retry the command'
  if (sweep.status.is_paused) return `resume that task: shoal task resume ${sweep.id}`
  const stall = describeStall(state, sweep)
  if (stall) return `the task ${sweep.id} is stalled because ${stall}`
  return `wait until that has finished: shoal task show ${sweep.id}`
}

function maySweep({ tree, conversion, parent }: VolumeRecord): boolean {
  return tree.layers.length > 1 || Boolean(conversion || parent?.is_flattening)
}

/** Returns the volume's sweeps in the order in which its head runs them. */
export function sweepsOf(state: ClusterState, volume: VolumeRecord): Sweep[] {
  const sweeps: Sweep[] = []
  const add = (kind: Sweep['kind'], status: SweepStatus, description: string) => {
    // The name of a deleted volume may have been reused.
    const id = isActive(volume) ? `${kind}-${volume.name}` : `reclaim-${volume.id}`
    sweeps.push({ id, kind, volume, status, description })
  }
  const { merge, copy } = volume.sweeps
  const count = countMerges(volume)
  if (count > 0)
    add(
      'merge',
      merge,
      `${count} layer${count === 1 ? '' : 's'} of deleted snapshots left to merge`,
    )
  if (volume.conversion) add('convert', copy, describeConversion(state, volume))
  const parent = volume.parent?.is_flattening ? parentOf(state, volume) : null
  if (parent) add('flatten', copy, `copying the data of ${fullName(parent)}`)
  return sweeps
}

function describeConversion(state: ClusterState, volume: VolumeRecord): string {
  const { conversion, rekey } = volume
  const ids = conversionOf(volume)!
  const from = policyName(state, ids.from)
  const to = policyName(state, ids.to)
  if (conversion?.phase !== 'reversing')
    return rekey ? 'encrypting with a new key' : `moving from policy ${from} to ${to}`
  const step = conversion.step === 'writing_back' ? '2 of 2' : '1 of 2'
  return `${rekey ? 'giving up the new key' : `returning from policy ${from} to ${to}`}, step ${step}`
}

/**
 * Returns the number of merges that a volume still needs. A layer absorbs its child if the layer
 * has only one child, and no snapshot.
 */
export function countMerges({ tree: { layers, snapshots }, conversion }: VolumeRecord): number {
  if (layers.length < 2 || conversion?.phase === 'reversing') return 0
  const named = new Set(snapshots.map(one => one.layer))
  const children = Map.groupBy(layers, layer => layer.base)
  return layers.filter(({ id }) => !named.has(id) && children.get(id)?.length === 1).length
}

/** Returns why the sweep makes no progress, or null if it does. */
export function describeStall(state: ClusterState, sweep: Sweep): string | null {
  const obstacle =
    sweep.volume.conversion?.phase === 'reversing' && reversalObstacle(state, sweep.volume)
  if (obstacle) return `${obstacle.why}; ${obstacle.next}`
  const holder = headPeer(sweep.volume)
  if (holder === null) return 'no peer is available to do the work: shoal status'
  if (state.peers.some(peer => peer.id === holder && peer.state === 'down'))
    return `the volume is attached on ${peerName(state, holder)}, which is down; start it, or take the volume over`
  switch (sweep.status.progress.stall) {
    case 'no_space':
      return describeLackOfSpace(sweep)
    case 'unreadable':
      if (hasDisputes(state, sweep.volume)) return disputeObstacle
      return 'a block is corrupt on every replica in sync; it is given up once all replicas are in sync: shoal status'
    case 'degraded':
      return 'too few replicas or shards are in sync to accept writes: shoal status'
    case null:
      return null
  }
}

/** Returns whether the replicas differ in blocks of the volume or of one of its ancestors. */
function hasDisputes(state: ClusterState, { id, parent }: VolumeRecord): boolean {
  if (state.damage.some(one => one.volume === id && one.disputed?.length)) return true
  const source = state.volumes.find(one => one.id === parent?.volume)
  return source !== undefined && hasDisputes(state, source)
}

function describeLackOfSpace({ id, kind, volume }: Sweep): string {
  const remedy = 'free some space or add a disk: shoal df'
  if (kind === 'merge') return `a disk is full, including its reserve; ${remedy}`
  if (volume.conversion?.phase === 'reversing')
    return `a disk is full, and the blocks that were added during the move do not fit; ${remedy}`
  return `a disk is ${100 * movementFullRatio} % full, and the rest is left to clients; ${remedy}; or give up: shoal task cancel ${id}`
}
