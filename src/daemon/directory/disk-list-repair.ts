// Handles an unreadable `disks.json`. It records an event so that the fault is visible on all
// peers, and rebuilds a corrupt file from the cluster state. `LocalMaintenance` runs it after each
// change.
import { basename } from 'node:path'
import type { Clock } from '../../common/clock.ts'
import type { Log } from '../../common/log.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { setDisk } from '../../data/command.ts'
import { type DiskRecord, peerName } from '../../data/state.ts'
import { type DiskListFault, diskListFault, replaceDiskList } from './disk-list.ts'

/** Dependencies of `DiskListRepair`. */
export interface DiskListRepairInit {
  /** The peer directory. */
  dir: string
  cluster: ClusterPort
  clock: Clock
  log: Log
}

/** Reports and repairs faults of the local disk list. */
export class DiskListRepair {
  readonly #init: DiskListRepairInit
  /** The fault that was reported last, so that it is not reported twice. */
  #lastReported = ''

  constructor(init: DiskListRepairInit) {
    this.#init = init
  }

  /** Checks the list once. If it cannot be rebuilt, the disks of peer `self` are marked down. */
  async run(self: number): Promise<void> {
    const { dir, cluster } = this.#init
    const fault = await diskListFault(dir)
    if (!fault) return
    const { why } = fault
    // Propose before reading the state. Once the proposal is applied here, the local state is
    // current and includes every disk that was in the list.
    if (why !== this.#lastReported)
      await this.#report(self, 'disk_list_unread', `cannot read its disks.json: ${why}`)
    this.#lastReported = why
    const state = await cluster.state()
    const own = state.disks.filter(disk => disk.peer === self)
    if (!fault.isCorrupt) return this.#markDown(own)
    const kept = await this.#replace(fault, own)
    this.#lastReported = ''
    // This change of the cluster state also makes the data process reread the list.
    const text = `rebuilt its disk list from the cluster state; the corrupt file is kept as ${kept}`
    await this.#report(self, 'disk_list_made_anew', text)
  }

  /** Rebuilds the list and returns the file name under which the corrupt one is kept. */
  async #replace({ path }: DiskListFault, own: readonly DiskRecord[]): Promise<string> {
    const lines = own.map(disk => ({ disk_id: disk.id, path: disk.path }))
    try {
      return basename(await replaceDiskList(path, lines, this.#init.clock.nowMs()))
    } catch (thrown) {
      // The file system may be full, for example. The caller retries.
      await this.#markDown(own)
      throw thrown
    }
  }

  /** Marks the local disks that are not being served as down, so that the cluster avoids them. */
  async #markDown(own: readonly DiskRecord[]): Promise<void> {
    const { cluster } = this.#init
    const local = await cluster.data.request('disk.list', {})
    const served = new Set(local.map(disk => disk.disk_id))
    const unserved = own.filter(disk => disk.state === 'in' && !served.has(disk.id))
    const closed = new Set(unserved.map(disk => disk.id))
    if (closed.size === 0) return
    await cluster.change(({ disks }) =>
      disks
        .filter(disk => closed.has(disk.id) && disk.state === 'in')
        .map(disk => setDisk(disk.id, { state: 'down' })),
    )
  }

  async #report(self: number, code: string, what: string): Promise<void> {
    const { cluster, log } = this.#init
    const name = peerName(await cluster.state(), self)
    const message = `${name} ${what}`
    await cluster.recordEvent({
      severity: code === 'disk_list_unread' ? 'error' : 'info',
      code,
      message,
      subject: `peer ${name}`,
    })
    log.warn({ code }, message)
  }
}
