// Peers that alone cannot reach a disk, as the leader's events name them (docs/decisions/0011).
import { type ClusterState, isActive, peerName, type VolumeRecord } from '../../data/state.ts'
import type { Finding } from './status.ts'

const namedMax = 3

export interface CutOff {
  peer: number
  /** Peers whose disks it does not reach. */
  from: number[]
  /** Those that it has, of policies with copies there. */
  volumes: VolumeRecord[]
}

export function cutOffPeers(state: ClusterState): CutOff[] {
  const all = [...unreachedDisks(state)].map(([peer, disks]) => {
    const policies = state.policies.filter(({ pgs }) =>
      pgs.some(pg => pg.members.some(disk => disks.has(disk))),
    )
    const volumes = state.volumes
      .filter(volume => isActive(volume) && volume.attachment?.peer === peer)
      .filter(volume => policies.some(policy => policy.id === volume.policy))
    const owners = state.disks.filter(disk => disks.has(disk.id)).map(disk => disk.peer)
    return { peer, from: [...new Set(owners)], volumes }
  })
  return all.filter(one => one.volumes.length > 0)
}

/** Ids of the volumes whose writes wait for that reason. */
export function cutOffVolumes(state: ClusterState): Set<number> {
  return new Set(cutOffPeers(state).flatMap(one => one.volumes.map(volume => volume.id)))
}

export function cutOffFindings(state: ClusterState): Finding[] {
  return cutOffPeers(state).map(({ peer, from, volumes }) => {
    const name = peerName(state, peer)
    const others = from.map(id => peerName(state, id)).join(', ')
    const named = volumes.slice(0, namedMax).map(volume => volume.name)
    const more = volumes.length > namedMax ? ` and ${volumes.length - namedMax} more` : ''
    return {
      health: 'error',
      code: 'peer_cut_off',
      message: `${name} does not reach ${others}, and others do: writes of ${named.join(', ')}${more} wait`,
      next:
        `mend the network between ${name} and ${others}; or attach or export these volumes on a ` +
        `peer that reaches both, which fences them on ${name}`,
    }
  })
}

function unreachedDisks(state: ClusterState): Map<number, Set<number>> {
  const byPeer = new Map<number, Set<number>>()
  for (const { code, subject } of state.events) {
    const way = code.startsWith('peer_cut_off') && /^peer:(\d+) disk:(\d+)$/.exec(subject)
    if (!way) continue
    const [peer, disk] = [Number(way[1]), Number(way[2])]
    if (code === 'peer_cut_off') byPeer.set(peer, (byPeer.get(peer) ?? new Set<number>()).add(disk))
    else if (byPeer.get(peer)?.delete(disk) && byPeer.get(peer)?.size === 0) byPeer.delete(peer)
  }
  return byPeer
}
