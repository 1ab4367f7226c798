// What a peer puts right about itself when the cluster state changed: links of devices, disks that were
// taken out, its list of disks, and where it can be reached.

import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { updatePeer } from '../../data/command.ts'
import type { Address } from '../../data/protocol.ts'
import type { Devices } from '../../ublk/devices.ts'
import type { DiskListRepair } from '../directory/disk-list-repair.ts'
import type { PeerState } from '../peer-state.ts'
import { unusedDisks } from './removals.ts'

export interface LocalMaintenanceInit {
  cluster: ClusterPort
  devices: Devices
  peer: PeerState
  log: Log
  /** Of this peer right now, as its settings and its host say. */
  addresses: () => readonly Address[]
  diskList: Pick<DiskListRepair, 'run'>
}

export class LocalMaintenance {
  readonly #cluster: ClusterPort
  readonly #devices: Devices
  readonly #peer: PeerState
  readonly #log: Log
  readonly #addresses: () => readonly Address[]
  readonly #diskList: Pick<DiskListRepair, 'run'>

  constructor(init: LocalMaintenanceInit) {
    this.#cluster = init.cluster
    this.#devices = init.devices
    this.#peer = init.peer
    this.#log = init.log
    this.#addresses = init.addresses
    this.#diskList = init.diskList
  }

  async run(): Promise<void> {
    if (this.#peer.peerId === null) return
    await this.#devices.syncLinks()
    if ((await this.#cluster.state()).removed) return
    await this.#tellAddresses()
    // In this order: without the list the data process knows no disk that it could let go of.
    await this.#diskList.run(this.#peer.peerId)
    await this.#letGoOfDisks()
  }

  /** They may have changed since the peer joined: others would dial the old ones for ever. */
  async #tellAddresses(): Promise<void> {
    const addresses = this.#addresses()
    // Started before its network: what the others know is right, or will be replaced soon.
    if (!addresses.some(one => one.role === 'data')) return
    const state = await this.#cluster.state()
    const own = state.peers.find(peer => peer.id === this.#peer.peerId)
    if (!own || isSame(own.addresses, addresses)) return
    await this.#cluster.propose(updatePeer(own.id, { addresses: [...addresses] }))
    this.#log.info({ addresses }, 'told the cluster new addresses of this peer')
  }

  /** Own disks that were taken out and hold nothing any more: marked as free, and forgotten. */
  async #letGoOfDisks(): Promise<void> {
    const state = await this.#cluster.state()
    for (const disk of unusedDisks(state)) {
      if (disk.peer !== this.#peer.peerId) continue
      await this.#letGoOf(disk.id, disk.path)
    }
  }

  async #letGoOf(disk: number, path: string): Promise<void> {
    try {
      await this.#cluster.data.request('disk.remove', { disk_id: disk })
      this.#log.info({ disk, path }, 'let go of a disk that was removed')
    } catch (thrown) {
      if (!(thrown instanceof ShoalError) || thrown.code !== 'io') throw thrown
      // Whoever removed it has an answer already, and would not hear of this.
      this.#log.warn({ disk, path, next: thrown.next }, thrown.message)
    }
  }
}

function isSame(some: readonly Address[], others: readonly Address[]): boolean {
  const sorted = (list: readonly Address[]) =>
    list.map(({ role, address }) => `${role} ${address}`).sort()
  return sorted(some).join() === sorted(others).join()
}
