// Brings this peer's devices, sockets and files in line with the cluster state, after each change.

import type { Loop } from '../common/loop.ts'
import type { PeerPaths } from '../common/paths.ts'
import type { ClusterState } from '../data/state.ts'
import type { ClusterLoopsInit } from './cluster-loops.ts'
import type { ServiceMark } from './directory/crash-evidence.ts'
import { DiskListRepair } from './directory/disk-list-repair.ts'
import type { DockerPlugin } from './docker-plugin.ts'
import { LocalMaintenance } from './reconcile/local-maintenance.ts'
import { addressesOf, PortAddresses, watchAddresses } from './self.ts'

/** Dependencies of the loop. */
export interface LocalLoopInit extends ClusterLoopsInit {
  paths: PeerPaths
  mark: ServiceMark
  plugin: DockerPlugin | undefined
}

/** Starts the loop, which also runs when the addresses of this machine change. */
export function startLocalLoop(init: LocalLoopInit): Loop {
  const { cluster, services, peer, config, paths, clock, log, loops } = init
  const { devices } = services
  const ports = new PortAddresses(paths.portsFile)
  const maintenance = new LocalMaintenance({
    cluster,
    devices,
    peer,
    log,
    addresses: registered => addressesOf(config, ports.withUnplugged(registered)),
    diskList: new DiskListRepair({ dir: paths.dir, cluster, clock, log }),
  })
  const pass = async (state: ClusterState) => {
    void loops.attempt('mark the peer as in service', () => init.mark.follow(state))
    // This waits for a quorum, which the other steps do not need.
    void loops.attempt('end the transient attachments', () =>
      services.releases.endTransientAttachments(),
    )
    await loops.attempt('share the NBD sockets', () => services.exports.sockets.shareAll())
    await init.plugin?.refresh()
    await maintenance.run().finally(() => services.transfers.sessions.sweep())
    return Infinity
  }
  const gapMs = config['reconcile.interval']
  const task = 'apply the cluster state locally'
  const loop = loops.follow(cluster, { task, on: 'member', pass, retryMs: gapMs, gapMs })
  watchAddresses({ loops, addresses: () => addressesOf(config), onChange: () => loop.wake() })
  return loop
}
