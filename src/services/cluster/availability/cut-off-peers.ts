// Finds peers that cannot reach a disk that other peers can reach (docs/internals/protocol.md), and those
// that are excluded because of their links. The leader records both in the cluster state, and this
// module explains them in the status and volume views.

import type { Finding } from '../../../common/finding.ts'
import {
  type ClusterState,
  headPeer,
  isActive,
  isAttached,
  type PolicyRecord,
  peerName,
  usesPolicy,
  type VolumeRecord,
} from '../../../data/state.ts'
import { isDisposable } from '../../../state/documents/disposable.ts'

const namesShownMax = 3

/** A peer whose volumes cannot write because of a partial network partition. */
export interface CutOff {
  peer: number
  /** IDs of the peers whose disks it cannot reach. */
  from: number[]
  /** Volumes that are attached on it and whose policy has replicas on those disks. */
  volumes: VolumeRecord[]
}

/** Returns the cut-off peers that have at least one affected volume. */
export function cutOffPeers(state: ClusterState): CutOff[] {
  const reported = unreachableDisksByPeer(state)
  const severed = severedDisksByPeer(state)
  const all = [...new Set([...reported.keys(), ...severed.keys()])].map(peer => {
    // The leader records a report only if it reaches the disk itself, which it may not across a partition.
    const neededIn = ({ pgs }: PolicyRecord) =>
      pgs.flatMap(pg => [
        ...pg.members.filter(disk => reported.get(peer)?.has(disk)),
        ...pg.in_sync.filter(disk => severed.get(peer)?.has(disk)),
      ])
    const policies = state.policies.filter(policy => neededIn(policy).length > 0)
    const disks = new Set(policies.flatMap(neededIn))
    const volumes = state.volumes
      .filter(volume => isActive(volume) && isAttached(volume) && headPeer(volume) === peer)
      .filter(volume => policies.some(policy => usesPolicy(volume, policy.id)))
    const owners = state.disks.filter(disk => disks.has(disk.id)).map(disk => disk.peer)
    return { peer, from: [...new Set(owners)], volumes }
  })
  return all.filter(one => one.volumes.length > 0)
}

/** Returns the IDs of the volumes whose writes are blocked because their peer is cut off. */
export function cutOffVolumes(state: ClusterState): Set<number> {
  return new Set(cutOffPeers(state).flatMap(one => one.volumes.map(volume => volume.id)))
}

/** Returns one `peer_cut_off` error for each cut-off peer, or a warning if its volumes are disposable. */
export function cutOffFindings(state: ClusterState): Finding[] {
  return cutOffPeers(state).map(({ peer, from, volumes }) => {
    const name = peerName(state, peer)
    const others = from.map(id => peerName(state, id)).join(', ')
    const named = volumes.slice(0, namesShownMax).map(volume => volume.name)
    const more = volumes.length > namesShownMax ? ` and ${volumes.length - namesShownMax} more` : ''
    const isPartition = [peer, ...from].some(id => isPartitioned(state, id))
    const contrast = state.peers.length > 2 && !isPartition ? ', although other peers can' : ''
    const repair = `repair the network between ${name} and ${others}`
    return {
      health: volumes.every(one => isDisposable(state, one)) ? 'warn' : 'error',
      code: 'peer_cut_off',
      message: `${name} cannot reach ${others}${contrast}: writes to ${named.join(', ')}${more} are blocked`,
      next: `${repair}; ${alternative(state, peer, isPartition)}`,
      about: [peer, ...from.filter(id => isPartitioned(state, id))].map(
        id => `peer ${id}` as const,
      ),
    }
  })
}

/**
 * Returns the advice on where the volumes of a cut-off peer can go. No peer with disks reaches both
 * sides of a partition, or it would relay.
 */
function alternative(state: ClusterState, peer: number, isPartition: boolean): string {
  if (isPartition && !isPartitioned(state, peer)) return 'these volumes need replicas on both sides'
  const target = isPartition ? 'is not excluded' : 'can reach both'
  return `or attach or export these volumes on a peer that ${target}, which fences them on ${peerName(state, peer)}`
}

function isPartitioned(state: ClusterState, peer: number): boolean {
  return state.faults.exclusions.some(one => one.peer === peer && one.cause === 'partition')
}

/** Returns one `peer_excluded` warning for each excluded peer, unless it is down as well. */
export function exclusionFindings(state: ClusterState): Finding[] {
  const isUp = (id: number) => state.peers.some(peer => peer.id === id && peer.state !== 'down')
  return state.faults.exclusions
    .filter(({ peer }) => isUp(peer))
    .map(({ peer, cause, others }) => {
      const name = peerName(state, peer)
      const names = others.map(id => peerName(state, id)).join(', ')
      const why =
        cause === 'partition'
          ? `its link to ${names} has failed, and no peer relays it`
          : `its links to ${names} are lossy, slow or intermittent`
      return {
        health: 'warn',
        code: 'peer_excluded',
        message: `${name} is excluded from replication: ${why}`,
        next: `repair the network: shoal peer links ${name}; it is resynced once its links have been good for 10 s`,
        about: [`peer ${peer}`],
      }
    })
}

function unreachableDisksByPeer(state: ClusterState): Map<number, Set<number>> {
  const byPeer = new Map<number, Set<number>>()
  for (const [peer, disk] of state.faults.cut_offs)
    byPeer.set(peer, (byPeer.get(peer) ?? new Set<number>()).add(disk))
  return byPeer
}

/** Returns the disks of excluded peers that are beyond a failed link, by the peer at its other end. */
function severedDisksByPeer(state: ClusterState): Map<number, Set<number>> {
  const byPeer = new Map<number, Set<number>>()
  for (const { peer, cause, others } of state.faults.exclusions) {
    const isDown = state.peers.some(one => one.id === peer && one.state === 'down')
    if (cause !== 'partition' || isDown) continue
    const disks = state.disks.filter(disk => disk.peer === peer).map(disk => disk.id)
    for (const other of others) byPeer.set(other, new Set([...(byPeer.get(other) ?? []), ...disks]))
  }
  return byPeer
}
