// What a peer does when it cannot read which disks it has: all others hear of it, and a damaged list is
// made anew from what the cluster knows.
import { basename } from 'node:path'
import type { Clock } from '../../common/clock.ts'
import type { Log } from '../../common/log.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { type Command, setDisk } from '../../data/command.ts'
import { type DiskRecord, peerName } from '../../data/state.ts'
import { type DiskListFault, diskListFault, replaceDiskList } from './disk-list.ts'

export interface DiskListRepairInit {
  /** Of the peer. */
  dir: string
  cluster: ClusterPort
  clock: Clock
  log: Log
}

export class DiskListRepair {
  readonly #init: DiskListRepairInit
  /** What the cluster was told last: once is enough. */
  #told = ''

  constructor(init: DiskListRepairInit) {
    this.#init = init
  }

  async run(self: number): Promise<void> {
    const { dir, cluster } = this.#init
    const fault = diskListFault(dir)
    if (!fault) return
    const { why } = fault
    // PROPOSED BEFORE THE STATE IS READ: once that is applied here, the state has every disk that was listed.
    if (why !== this.#told)
      await this.#tell(self, 'disk_list_unread', `cannot read its disks.json: ${why}`)
    this.#told = why
    const state = await cluster.state()
    const own = state.disks.filter(disk => disk.peer === self)
    if (!fault.isDamaged) return this.#callDown(own)
    const kept = await this.#replace(fault, own)
    this.#told = ''
    // A change of the cluster state also has the data process read the list again.
    const found = `has its list of disks from the cluster again; the damaged one is kept as ${kept}`
    await this.#tell(self, 'disk_list_made_anew', found)
  }

  /** Gives the name of the damaged one. */
  async #replace({ path }: DiskListFault, own: readonly DiskRecord[]): Promise<string> {
    const lines = own.map(disk => ({ disk_id: disk.id, path: disk.path }))
    try {
      return basename(replaceDiskList(path, lines, this.#init.clock.nowMs()))
    } catch (thrown) {
      // As on a full file system: whoever called tries again.
      await this.#callDown(own)
      throw thrown
    }
  }

  /** As long as they are not served, nobody shall count on them. */
  async #callDown(own: readonly DiskRecord[]): Promise<void> {
    const { cluster } = this.#init
    const local = await cluster.data.request('disk.list', {})
    const served = new Set(local.map(disk => disk.disk_id))
    for (const disk of own) {
      if (disk.state !== 'in' || served.has(disk.id)) continue
      await cluster.propose(setDisk(disk.id, { state: 'down' }))
    }
  }

  async #tell(self: number, code: string, what: string): Promise<void> {
    const { cluster, log } = this.#init
    const name = peerName(await cluster.state(), self)
    const message = `${name} ${what}`
    const event: Command = {
      type: 'record_event',
      severity: code === 'disk_list_unread' ? 'error' : 'info',
      ...{ code, message, subject: `peer ${name}` },
    }
    await cluster.propose(event)
    log.warn({ code }, message)
  }
}
