// Notes on the leader which snapshots are older than a recovery of the cluster. Backups, mirrors and streams
// can build on the later ones again (src/state/documents/accepted-loss.ts). It also disables the shares
// and the NVMe exports (src/services/failover/recovery.ts).

import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { hasUnsettledRecovery, nextRecoveryStep } from '../services/failover/recovery.ts'
import { hasUnrecordedRecovery, LossRecorder } from '../state/documents/accepted-loss.ts'

/** Maximum age of the cached cluster state. Events invalidate it earlier on any change. */
const stateAgeMsMax = 10_000
const retryMs = 2_000

/** Returns the loop that records a recovery. Wake it after every change of the cluster state. */
export function createRecoveryRecord(cluster: ClusterPort, loops: Loops): Loop {
  const pass = async () => {
    const state = await cluster.state(stateAgeMsMax)
    if (state.is_leader && hasUnrecordedRecovery(state))
      await new LossRecorder(cluster).recordRecovery()
    if (!state.is_leader || !hasUnsettledRecovery(state)) return Infinity
    await cluster.change(nextRecoveryStep)
    return 0
  }
  return loops.create({ task: 'record the recovery of the cluster', pass, retryMs })
}
