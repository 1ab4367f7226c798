// Passes the secrets of hosts on to the peers that need them.
import type { Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { ClusterState } from '../data/state.ts'
import { SecretCopies } from '../services/volume/iscsi/host-secrets.ts'
import type { PeerState } from './peer-state.ts'

const everyMs = 500

/** Starts the loop that does so. It does nothing while the peer belongs to no cluster. */
export function watchHosts(loops: Loops, cluster: ClusterPort, peer: PeerState): void {
  let spreadAt: number | undefined
  const pass = async (state: ClusterState) => {
    if (!peer.peerId) return
    if (state.index !== spreadAt) await new SecretCopies(cluster, peer.peerId).spread(state)
    spreadAt = state.index
  }
  loops.poll(cluster, { task: 'pass the secrets of hosts on', on: 'member', everyMs, pass })
}
