// Keeps the cluster state informed of this peer's iSCSI logins, and passes the secrets of hosts on.
import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { SecretCopies } from '../services/volume/iscsi/host-secrets.ts'
import { LoginRecorder, recordLoginsMs } from '../services/volume/iscsi/logins.ts'
import type { PeerState } from './peer-state.ts'

/** The greatest age of the cached cluster state. Any change invalidates it earlier. */
const stateAgeMsMax = 60_000

/** Starts the loop that does both. It does nothing while the peer belongs to no cluster. */
export function watchHosts(loops: Loops, cluster: ClusterPort, peer: PeerState): Loop {
  const logins = new LoginRecorder(cluster)
  let spreadAt: number | undefined
  return loops.repeat('record the logins and secrets of hosts', recordLoginsMs, async () => {
    if (!peer.peerId) return
    await logins.record(peer.peerId)
    const state = await cluster.state(stateAgeMsMax)
    if (state.index !== spreadAt) await new SecretCopies(cluster, peer.peerId).spread(state)
    spreadAt = state.index
  })
}
