// The part of reconciliation that every peer performs for itself after a change of the cluster
// state. It updates the device links, the networks and the registered addresses, repairs the disk list, and
// releases removed disks. `Control` runs it in a loop.

import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { updatePeer } from '../../data/command.ts'
import type { Address, PeerRecord } from '../../data/state.ts'
import { networksFor } from '../../services/cluster/network/networks.ts'
import type { Devices } from '../../ublk/devices.ts'
import type { DiskListRepair } from '../directory/disk-list-repair.ts'
import type { PeerState } from '../peer-state.ts'
import { ownHosts } from '../self.ts'
import { unusedDisks } from './removals.ts'

/** Dependencies of `LocalMaintenance`. */
export interface LocalMaintenanceInit {
  cluster: ClusterPort
  devices: Devices
  peer: PeerState
  log: Log
  /** Returns the current addresses of the local peer, given those in the cluster state. */
  addresses: (registered: readonly Address[]) => readonly Address[]
  diskList: Pick<DiskListRepair, 'run'>
}

/** Brings the local peer in line with the cluster state. */
export class LocalMaintenance {
  readonly #cluster: ClusterPort
  readonly #devices: Devices
  readonly #peer: PeerState
  readonly #log: Log
  readonly #addresses: LocalMaintenanceInit['addresses']
  readonly #diskList: Pick<DiskListRepair, 'run'>

  constructor(init: LocalMaintenanceInit) {
    this.#cluster = init.cluster
    this.#devices = init.devices
    this.#peer = init.peer
    this.#log = init.log
    this.#addresses = init.addresses
    this.#diskList = init.diskList
  }

  /** Runs one pass. It is idempotent, so the caller retries after any error. */
  async run(): Promise<void> {
    if (this.#peer.peerId === null) return
    await this.#devices.syncLinks()
    const state = await this.#cluster.state()
    if (state.removed || state.duplicate) return
    const own = state.peers.find(peer => peer.id === this.#peer.peerId)
    const addresses = this.#addresses(own?.addresses ?? [])
    // The networks come first, because this peer may need them to reach the leader.
    await this.#cluster.data.request('net.set_networks', networksFor(state, addresses, ownHosts))
    // No peer dials a restricted client, and it has no disks.
    if (own?.grants) return
    await this.#updateAddresses(own, addresses)
    // The list comes first: without it, the data process has no disks that it could release.
    await this.#diskList.run(this.#peer.peerId)
    await this.#releaseRemovedDisks()
  }

  /** Registers changed addresses, since other peers would keep dialing the old ones. */
  async #updateAddresses(
    own: PeerRecord | undefined,
    addresses: readonly Address[],
  ): Promise<void> {
    // The network is not up yet. The registered addresses are either still right or will be
    // replaced once it is.
    if (!addresses.some(one => one.role === 'data')) return
    if (!own || isSame(own.addresses, addresses)) return
    await this.#cluster.change(() => updatePeer(own.id, { addresses: [...addresses] }))
    this.#log.info({ addresses }, 'registered the new addresses of this peer')
  }

  /** Marks the local disks that are `out` and empty as free, and removes them from the cluster. */
  async #releaseRemovedDisks(): Promise<void> {
    const state = await this.#cluster.state()
    for (const disk of unusedDisks(state)) {
      if (disk.peer !== this.#peer.peerId) continue
      await this.#releaseDisk(disk.id, disk.path)
    }
  }

  async #releaseDisk(disk: number, path: string): Promise<void> {
    try {
      const remove = () => this.#cluster.data.request('disk.remove', { disk_id: disk })
      await this.#peer.releasedMedia.release(path, remove)
      this.#log.info({ disk, path }, 'released a removed disk')
    } catch (thrown) {
      if (!(thrown instanceof ShoalError) || thrown.code !== 'io') throw thrown
      // The operator's command has already returned, so the log is the only place to report this.
      this.#log.warn({ disk, path, next: thrown.next }, thrown.message)
    }
  }
}

function isSame(some: readonly Address[], others: readonly Address[]): boolean {
  const sorted = (list: readonly Address[]) =>
    list.map(({ role, address }) => `${role} ${address}`).sort()
  return sorted(some).join() === sorted(others).join()
}
