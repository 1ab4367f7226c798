// The operations on shares, NVMe exports and workloads that the API offers, bound to the cluster.

import type { ClusterPort } from '../../../data/cluster-port.ts'
import { holdTimeMs } from '../plan.ts'
import { Lifecycle } from './lifecycle.ts'
import { NvmeExports } from './nvme-exports.ts'
import type { PeerTrials } from './peer-trials.ts'
import { Shares } from './shares.ts'
import { Workloads } from './workloads.ts'

/** The services for shares, NVMe exports and workloads. */
export interface FloatingOperations {
  shares: Shares
  nvme: NvmeExports
  workloads: Workloads
  peerTrials: PeerTrials
  /** Lists the clients of a volume's service that are connected to this peer. */
  localSessions: (volume: string) => Promise<string[]>
}

/** Creates the services. `leaseMs` is the setting `data.lease`. */
export function floatingOperations(
  cluster: ClusterPort,
  selfId: () => number | null,
  leaseMs: number,
): FloatingOperations {
  const lifecycle = new Lifecycle(cluster, selfId, holdTimeMs(leaseMs))
  return {
    shares: new Shares(lifecycle),
    nvme: new NvmeExports(lifecycle),
    workloads: new Workloads(lifecycle),
    peerTrials: lifecycle.trials,
    localSessions: volume => lifecycle.localSessions(volume),
  }
}
