// Notes on the leader which snapshots are older than a recovery of the cluster. Backups, mirrors and streams
// can build on the later ones again (src/state/documents/accepted-loss.ts). It also disables the shares
// and the NVMe exports (src/services/failover/recovery.ts).

import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { ClusterState } from '../data/state.ts'
import { nextRecoveryStep } from '../services/failover/recovery.ts'
import { hasUnrecordedRecovery, LossRecorder } from '../state/documents/accepted-loss.ts'
import { hasUnsettledRecovery } from '../state/documents/recovered-access.ts'

/** Starts the loop that records a recovery. */
export function startRecoveryRecord(loops: Loops, cluster: ClusterPort): Loop {
  const pass = async (state: ClusterState) => {
    if (hasUnrecordedRecovery(state)) await new LossRecorder(cluster).recordRecovery()
    if (!hasUnsettledRecovery(state)) return Infinity
    await cluster.change(nextRecoveryStep)
    return 0
  }
  return loops.follow(cluster, { task: 'record the recovery of the cluster', on: 'leader', pass })
}
