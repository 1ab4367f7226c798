// Words a rejected command for the operator. The state machine knows volumes, peers, policies and
// snapshots by their IDs, whereas the operator knows them by name. `ClusterPort` calls it.
import { formatSize } from '../common/units.ts'
import type { Rejection, RejectionSubject } from './command.ts'
import type { ClusterState } from './state.ts'

/** Returns the message of `rejection`, with the names that `state` has for its objects. */
export function describeRejection(rejection: Rejection, state: ClusterState): string {
  const named = (what: RejectionSubject, id: number) => `${what} ${nameOf(state, what, id) ?? id}`
  switch (rejection.code) {
    case 'not_found':
      return `${named(rejection.what, rejection.id)} does not exist`
    case 'exists':
      return `already taken by ${named(rejection.what, rejection.id)}`
    case 'in_use':
      return `${named(rejection.what, rejection.id)} is in use by ${named(rejection.by, rejection.by_id)}`
    case 'attached':
      return `${named('volume', rejection.volume)} is attached by ${named('peer', rejection.peer)}`
    case 'not_attached':
      return `${named('volume', rejection.volume)} has no such attachment`
    case 'head_held':
      return `${named('peer', rejection.peer)} may still serve ${named('volume', rejection.volume)}`
    case 'token_used':
      return `the token was used by ${named('peer', rejection.peer)}`
    case 'served':
      return `disk ${rejection.disk} has an in-sync replica, which ${named('peer', rejection.peer)} can serve`
    case 'behind':
      return `cluster level ${rejection.level} needs every peer to run a version that supports it, unlike ${rejection.peers.map(id => named('peer', id)).join(', ')}`
    case 'locked':
      return `${named('snapshot', rejection.snapshot)} is locked`
    case 'quota':
      return `the volumes named ${rejection.prefix}* would exceed their quota: ${formatSize(rejection.used_bytes)} of ${formatSize(rejection.quota_bytes)} are provisioned`
    default:
      return rejection.message
  }
}

function nameOf(state: ClusterState, what: RejectionSubject, id: number): string | undefined {
  const find = (all: { id: number; name: string }[]) => all.find(one => one.id === id)?.name
  if (what === 'peer') return find(state.peers)
  if (what === 'policy') return find(state.policies)
  if (what === 'volume') return find(state.volumes) ?? find(state.readers)
  if (what !== 'snapshot') return undefined
  const owner = state.volumes.find(one => find(one.tree.snapshots) !== undefined)
  return owner && `${owner.name}@${find(owner.tree.snapshots)}`
}
