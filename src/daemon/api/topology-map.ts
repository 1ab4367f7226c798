// Renders the topology map as the JSON document of `shoal cluster map`. It shows the peers, disks,
// policies and PG tables of one map epoch.

import { hasShards } from '../../common/shards.ts'
import { type ClusterState, erasureCodeOf, peerName, width } from '../../data/state.ts'
import { classRuleOf } from '../../state/documents/policy-classes.ts'

/** Returns the topology map of `state`. Sizes are bytes, and PG members are disk IDs. */
export function topologyMap(state: ClusterState): object {
  return {
    epoch: state.map_epoch,
    cluster: { id: state.cluster_id, name: state.name, incarnation: state.incarnation },
    peers: state.peers.map(peer => ({
      id: peer.id,
      name: peer.name,
      state: peer.state,
      rack: peer.domains.rack,
      zone: peer.domains.zone,
      addresses: peer.addresses,
    })),
    disks: state.disks.map(disk => ({
      id: disk.id,
      peer: peerName(state, disk.peer),
      size: disk.size_bytes,
      weight: disk.weight,
      class: disk.class,
      state: disk.state,
    })),
    policies: state.policies.map(policy => ({
      id: policy.id,
      name: policy.name,
      copies: erasureCodeOf(policy) === null ? width(policy) : null,
      ec: erasureCodeOf(policy),
      min_in_sync: policy.min_in_sync,
      failure_domain: policy.failure_domain,
      class: classRuleOf(state, policy),
      pg_count: policy.pg_count,
      algorithm_version: policy.algorithm_version,
      pgs: policy.pgs.map(({ index, epoch, members, positions, in_sync, joining }) => ({
        index,
        epoch,
        members,
        ...(hasShards({ positions }) && { positions }),
        in_sync,
        joining: joining?.disk ?? null,
      })),
    })),
  }
}
