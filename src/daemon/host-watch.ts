// Passes the secrets of hosts on to the peers that need them.
import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { SecretCopies } from '../services/volume/iscsi/host-secrets.ts'
import type { PeerState } from './peer-state.ts'

/** The greatest age of the cached cluster state. Any change invalidates it earlier. */
const stateAgeMsMax = 60_000
const intervalMs = 500

/** Starts the loop that does so. It does nothing while the peer belongs to no cluster. */
export function watchHosts(loops: Loops, cluster: ClusterPort, peer: PeerState): Loop {
  let spreadAt: number | undefined
  return loops.repeat('pass the secrets of hosts on', intervalMs, async () => {
    if (!peer.peerId) return
    const state = await cluster.state(stateAgeMsMax)
    if (state.index !== spreadAt) await new SecretCopies(cluster, peer.peerId).spread(state)
    spreadAt = state.index
  })
}
