// A peer that was removed forgets its cluster, and is free to join one again.
import { ShoalError } from '../../common/errors.ts'
import type { ServedDevice } from '../../data/protocol.ts'
import type { ClusterState } from '../../data/state.ts'

export interface LeavingView {
  /** Its name. */
  cluster: string
  cluster_id: string
  /** Paths on this peer that still hold data of the cluster, which counts for nothing there. */
  disks: string[]
}

/** What is left behind. Refused as long as the cluster, or somebody here, counts on this peer. */
export function leavingView(
  state: ClusterState,
  self: number | null,
  served: readonly ServedDevice[],
): LeavingView {
  if (!state.removed) throw stillMember(state, self)
  const device = served.find(one => one.kind !== 'export')
  if (device) throw stillUsed(device)
  const disks = state.disks.filter(disk => disk.peer === self).map(disk => disk.path)
  return { cluster: state.name, cluster_id: state.cluster_id, disks }
}

function stillMember(state: ClusterState, self: number | null): ShoalError {
  const members = state.peers.filter(peer => peer.state !== 'out')
  const own = members.find(peer => peer.id === self)
  if (!own) return notYetRemoved(state)
  const message = `this peer is still a member of cluster ${state.name}`
  if (members.length === 1) {
    return new ShoalError('conflict', message, {
      why: 'it is the only one: the cluster and all its volumes would end with it',
      next:
        'let another peer join first: shoal cluster token; or give up the cluster and its data: ' +
        'stop shoal here, and start it with an empty directory',
    })
  }
  return new ShoalError('conflict', message, {
    why: 'the others count on it, and on the data on its disks',
    next:
      `on another peer: shoal peer drain ${own.name}, and once it is empty ` +
      `shoal peer remove ${own.name}; then repeat this`,
  })
}

/** Out, and not forgotten yet; or forgotten, and it has not heard of that. */
function notYetRemoved(state: ClusterState): ShoalError {
  return new ShoalError('conflict', `this peer is still being removed from ${state.name}`, {
    why: 'data rests on it until there are copies elsewhere; then another peer tells it that it is out',
    next:
      'repeat this once shoal peer list, on another peer, names it no more; if it is not there any ' +
      'more, let one of the others be reached from here',
  })
}

/** Without a cluster nobody could detach it. */
function stillUsed({ volume }: ServedDevice): ShoalError {
  return new ShoalError('busy', `${volume} is still attached on this peer`, {
    why: 'its device answers nothing any more, and could not be detached afterwards',
    next: `shoal detach ${volume} --force`,
  })
}
