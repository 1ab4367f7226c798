// Starts the two parts of the control process that keep the floating services served: the agent,
// which runs them on this peer, and the coordinator, which assigns them while this peer is the leader.
import { ApiClient } from '../api/client.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import type { Log } from '../common/log.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { PeerPaths } from '../common/paths.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { Mounter } from '../drivers/mount/mounter.ts'
import { ServiceAgent, serviceLoop } from '../services/failover/agent.ts'
import { Coordinator } from '../services/failover/coordinator.ts'
import { connectionsOf } from '../services/failover/operations/lifecycle.ts'
import { holdTimeMs } from '../services/failover/plan.ts'
import { SourcePortWatch, sourcePortCheckMs } from '../services/failover/source-ports.ts'
import type { Exports } from '../services/volume/exports.ts'
import type { Devices } from '../ublk/devices.ts'
import type { PeerState } from './peer-state.ts'

/** Dependencies of the floating services. */
export interface FloatingServicesInit {
  config: Config
  paths: PeerPaths
  cluster: ClusterPort
  devices: Devices
  exports: Exports
  /** Returns which file system of the volumes with these IDs is full, or null. */
  whyFull?: (volumes: readonly number[]) => string | null
  peer: PeerState
  apiSocket: string
  clock: Clock
  log: Log
  loops: Loops
}

/**
 * The time that services get to move away when the daemon stops. `TimeoutStopSec` in the systemd
 * unit must exceed this, plus the time for unmounting devices.
 */
const handOverMs = 20_000

/**
 * Starts the parts of the daemon that run shares and other floating services. Returns the function
 * that hands this peer's services over to others.
 */
export function startFloatingServices(init: FloatingServicesInit): () => Promise<void> {
  const { config, peer, log } = init
  const holdMs = holdTimeMs(config['data.lease'])
  const mounter = new Mounter(new ApiClient(init.apiSocket), message => log.warn(message))
  const agent = new ServiceAgent({ ...init, mounter, holdMs, selfId: () => peer.peerId })
  const coordination = startCoordination(init)
  // A failover cannot wait for the batches in which `Loops` wakes the followers of a large cluster.
  const unsubscribe = peer.onChange(() => {
    agent.wake()
    for (const loop of coordination) loop.wake()
  })
  return async () => {
    await agent.stop(handOverMs)
    unsubscribe()
  }
}

/** Starts the loops that assign the services and change their settings. They touch no machine. */
export function startCoordination(
  init: Pick<FloatingServicesInit, 'config' | 'cluster' | 'peer' | 'clock' | 'log' | 'loops'>,
): Loop[] {
  const { config, cluster, peer, clock, log } = init
  const holdMs = holdTimeMs(config['data.lease'])
  const isSilent = (id: number) => peer.presenceOf(id) === 'down'
  const coordinator = new Coordinator({ cluster, clock, log, holdMs, isSilent })
  const assign = async () => peer.peerId !== null && coordinator.pass()
  const loop = serviceLoop(init.loops, 'assign the services', holdMs / 20, assign)
  const ports = new SourcePortWatch(cluster, share => connectionsOf(share, peer.peerId))
  const checkPorts = async () =>
    peer.peerId !== null && ports.check(peer.peerId, clock.monotonicMs())
  const portLoop = serviceLoop(init.loops, 'watch the source ports', sourcePortCheckMs, checkPorts)
  return [loop, portLoop]
}
