// The iSCSI operations that the API offers, bound to the cluster.

import type { ClusterPort } from '../../../data/cluster-port.ts'
import { hasSecret } from './host-secrets.ts'
import { createHost, deleteHost, setHost } from './hosts.ts'
import { removePortal, setPortal } from './portals.ts'
import {
  clearReservations,
  createTarget,
  setTarget,
  showReservations,
  showTarget,
} from './targets.ts'

/** The iSCSI service. */
export type IscsiService = ReturnType<typeof iscsiService>

/** Creates the iSCSI service, which has no state of its own. */
export function iscsiService(cluster: ClusterPort, selfId: () => number | null) {
  return {
    setPortal: setPortal.bind(null, cluster),
    removePortal: removePortal.bind(null, cluster),
    createHost: createHost.bind(null, cluster, selfId),
    setHost: setHost.bind(null, cluster, selfId),
    hasSecret: hasSecret.bind(null, cluster),
    deleteHost: deleteHost.bind(null, cluster),
    createTarget: createTarget.bind(null, cluster),
    showTarget: showTarget.bind(null, cluster),
    setTarget: setTarget.bind(null, cluster),
    showReservations: showReservations.bind(null, cluster),
    clearReservations: clearReservations.bind(null, cluster),
  }
}
