// Presents the merges that follow the deletion of snapshots, the flattening of clones and changes of
// policy as tasks. The heads do this work by themselves and record their progress in the cluster
// state.
import { fullName, parentOf } from '../../data/lookups.ts'
import {
  type ClusterState,
  conversionOf,
  headPeer,
  isActive,
  type LayerTree,
  peerName,
  policyName,
  type SweepStall,
  type VolumeRecord,
} from '../../data/state.ts'
import type { TaskView } from './task-view.ts'

const stallReasons: Record<SweepStall, (volume: string) => string> = {
  no_space: () => 'a disk is full; free some space or add a disk: shoal df',
  unreadable: volume => `a block is corrupt on every replica: shoal volume show ${volume} --damage`,
  degraded: () => 'too few replicas or shards are in sync to accept writes: shoal status',
}

/** Returns one task for each volume that changes its policy, is being flattened or has layers to merge. */
export function layerTasks(state: ClusterState): TaskView[] {
  return state.volumes.filter(isActive).flatMap(volume => {
    const ids = conversionOf(volume)
    if (ids) {
      const what = `moving from policy ${policyName(state, ids.from)} to ${policyName(state, ids.to)}`
      return [taskOf(state, volume, 'convert', what)]
    }
    const parent = volume.parent?.is_flattening ? parentOf(state, volume) : null
    if (parent) return [taskOf(state, volume, 'flatten', `copying the data of ${fullName(parent)}`)]
    const count = countMerges(volume.tree)
    const what = `${count} layer${count === 1 ? '' : 's'} of deleted snapshots left to merge`
    return count > 0 ? [taskOf(state, volume, 'merge', what)] : []
  })
}

/** A layer absorbs its child if it has only one, and no snapshot. */
function countMerges({ layers, snapshots }: LayerTree): number {
  if (layers.length < 2) return 0
  const named = new Set(snapshots.map(one => one.layer))
  const children = Map.groupBy(layers, layer => layer.base)
  return layers.filter(({ id }) => !named.has(id) && children.get(id)?.length === 1).length
}

function taskOf(state: ClusterState, volume: VolumeRecord, kind: string, what: string): TaskView {
  const stall = describeStall(state, volume)
  return {
    id: `${kind}-${volume.name}`,
    kind,
    state: stall ? 'blocked' : 'running',
    done: volume.sweep?.percent ?? 0,
    total: 100,
    unit: 'percent',
    message: `${volume.name}: ${what}${stall ? `; stalled because ${stall}` : ''}`,
    rate: null,
    eta_seconds: null,
    members_left: null,
  }
}

function describeStall(state: ClusterState, volume: VolumeRecord) {
  const { name, sweep } = volume
  const holder = headPeer(volume)
  if (holder === null) return 'no peer is available to do the work'
  if (state.peers.some(peer => peer.id === holder && peer.state === 'down'))
    return `the volume is attached on ${peerName(state, holder)}, which is down`
  return sweep?.stall ? stallReasons[sweep.stall](name) : null
}
