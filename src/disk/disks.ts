// Implements the `shoal disk` operations on existing disks: listing, resizing and removing them. It refuses
// to remove a disk whose data would be lost. The API routes call it.

import { type DiskHealth, unknownHealth, wearOutDate } from '../common/disk-health.ts'
import { disksOnDriveOf } from '../common/drive-labels.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { setDisk } from '../data/command.ts'
import { availableDisks, availableDisksWithout, lastReplicaAdvice } from '../data/presence.ts'
import type { LocalDisk } from '../data/protocol.ts'
import { type ClusterState, type DiskRecord, peerName } from '../data/state.ts'
import { lastScrubs } from '../state/documents/scrub-records.ts'
import { countReplicas, describeLoss } from '../state/holdings.ts'
import { refuseLockedReplicas } from '../state/locks.ts'
import { refuseUnverifiedSurvivors } from '../state/unverified-survivors.ts'
import { type AdditionsInit, DiskAdditions } from './additions.ts'
import { type DiskView, diskView, type ViewContext } from './disk-view.ts'
import { growPartition, growthOf } from './divided-drive.ts'
import { Drives } from './drives.ts'
import { grownSize } from './grown-size.ts'
import { findDisk } from './known-disks.ts'
import { type BlockDevice, listBlockDevices } from './lsblk.ts'
import { NewDiskChecks, type NewDiskChecksInit } from './new-disk-checks.ts'
import { assessRemoval, type MaxReplicasQuery, type RemoveCheck, safeToRemove } from './removal.ts'

/** How long `resize` waits for the cluster to record the new size. */
const resizeRecordedMs = 10_000
/** Safety checks that the operator overrides for a removal. */
export interface RemovalOptions {
  /** Remove the disk although it holds data. */
  force: boolean
  /** Remove the disk although some of its replicas cannot be rebuilt. */
  allow_degraded: boolean
  /** Remove all disks on the same drive. */
  drive?: boolean | undefined
}

/**
 * Dependencies of `Disks`. `used` and `writes` yield the used bytes and the median write latency of
 * remote disks, by disk ID.
 */
export interface DisksInit extends NewDiskChecksInit, Omit<AdditionsInit, 'drives' | 'show'> {
  used: () => Iterable<[number, number]>
  writes: () => Iterable<[number, number]>
  /** Returns the SMART data of all disks that have any, and the wall-clock time. */
  smart: () => { disks: ReadonlyMap<number, DiskHealth>; nowMs: number }
  whyHealthUnknown: (disk: number) => string | null
  maxReplicasWithout: MaxReplicasQuery
  /** Returns why the local peer cannot read its disk list, or null if it can. */
  listFault: () => Promise<string | null>
}

/** The disk service. Methods that take an ID throw `not_found` for an unknown disk. */
export class Disks {
  readonly drives: Drives
  readonly checks: NewDiskChecks
  readonly additions: DiskAdditions
  readonly #cluster: ClusterPort
  readonly #init: DisksInit

  constructor(cluster: ClusterPort, init: DisksInit) {
    this.#cluster = cluster
    this.#init = init
    this.drives = new Drives(cluster)
    this.checks = new NewDiskChecks(cluster, init)
    const own = { drives: this.drives, show: (id: number) => this.show(id) }
    this.additions = new DiskAdditions(cluster, this.checks, { ...init, ...own })
  }

  /** Lists the host's block devices, each with the reason why it cannot be added, if any. */
  async scan(): Promise<BlockDevice[]> {
    const local = await this.#local()
    const found = await listBlockDevices()
    return found.map(one =>
      local.some(disk => disk.path === one.path)
        ? { ...one, refusal: 'it is already a disk of this cluster' }
        : one,
    )
  }

  async list(): Promise<DiskView[]> {
    const [state, local] = await Promise.all([this.#cluster.state(), this.#local()])
    const known = await this.#viewContext(state, local)
    return state.disks.map(disk => diskView(known, disk))
  }

  async show(id: number): Promise<DiskView> {
    const [state, local] = await Promise.all([this.#cluster.state(), this.#local()])
    return diskView(await this.#viewContext(state, local), findDisk(state, id))
  }

  /**
   * Grows a local disk into its enlarged device or file. `size` first extends a file to that many
   * bytes. The result has `previous_size` equal to `size` if there was nothing to grow into.
   * @throws ShoalError `bad_request` for a remote disk or an unusable size; `no_space` if the file
   *   does not fit; `refused` beyond the limit of the store; `conflict` if it is not in service.
   */
  async resize(id: number, size: number | null): Promise<DiskView & { previous_size: number }> {
    const { path } = await this.#resizable(id)
    const growth = size === null && (await growthOf(path))
    if (growth) await growPartition(growth)
    const resizing = this.#cluster.data.request('disk.resize', { disk_id: id, size })
    const resized = await resizing.catch(thrown => {
      const { code, message } = toShoalError(thrown)
      if (code === 'io' || code === 'no_space') this.#init.failTask(path, message)
      throw thrown
    })
    if (growth) await this.drives.measure()
    // Without a leader this times out, and the data process keeps proposing the size.
    await this.#cluster.until(resizeRecordedMs, async () => {
      return findDisk(await this.#cluster.state(0), id).size_bytes === resized.size || undefined
    })
    return { ...(await this.show(id)), ...resized }
  }

  /**
   * Returns the size in bytes that `resize` would give a local disk.
   * @throws ShoalError `bad_request` for a remote disk or an unusable size.
   */
  async sizeAfterResize(id: number, size: number | null): Promise<number> {
    const disk = await this.#resizable(id)
    const reported = (await this.#local()).find(one => one.disk_id === id)?.enlarged_size
    return grownSize(disk, size, reported)
  }

  async #resizable(id: number): Promise<DiskRecord> {
    const state = await this.#cluster.state()
    const disk = findDisk(state, id)
    if (disk.peer === this.#init.selfId()) return disk
    throw new ShoalError('bad_request', `disk ${id} is not on this peer`, {
      next: `on ${peerName(state, disk.peer)}: shoal disk resize ${id}`,
    })
  }

  /** Checks whether the disk can be removed permanently without reducing redundancy. */
  async safeToRemove(id: number): Promise<RemoveCheck> {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#init.seen()])
    return safeToRemove(
      state,
      findDisk(state, id),
      availableDisks(state, seen),
      this.#init.maxReplicasWithout,
    )
  }

  /**
   * Marks the disk as `out`. Its replicas are rebuilt elsewhere, and then its record is deleted.
   * @throws ShoalError `would_lose_data` if data or redundancy would be lost; `busy` if the disk
   *   holds data and the removal is not forced.
   */
  async remove(id: number, options: RemovalOptions): Promise<DiskView> {
    const { state, disk } = await this.#cluster.change(async () => {
      const { state, disk, ids } = await this.#removable(id, options)
      return {
        writes: ids.map(one => setDisk(one, { state: 'out' })),
        reply: () => ({ state, disk }),
      }
    })
    return diskView(await this.#viewContext(state, await this.#local()), { ...disk, state: 'out' })
  }

  /** Dry run of `remove`: it throws the same errors but changes nothing. */
  async checkRemoval(id: number, options: RemovalOptions): Promise<null> {
    await this.#removable(id, options)
    return null
  }

  async #removable(id: number, options: RemovalOptions) {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#init.seen()])
    const disk = findDisk(state, id)
    const available = availableDisks(state, seen)
    const ids = options.drive ? disksOnDriveOf(state.disks, disk).map(one => one.id) : [id]
    const target = `${id}${options.drive ? ' --drive' : ''}`
    const left = availableDisksWithout(ids, state, seen)
    const losses = assessRemoval(state, new Set(ids), left, this.#init.maxReplicasWithout)
    if (losses.lost > 0) {
      throw new ShoalError('would_lose_data', `disk ${id} holds the last replica of some data`, {
        why: describeLoss(losses),
        // While the disk is serving, its data can still be copied elsewhere.
        next: available.has(id) ? `drain it first: shoal disk drain ${target}` : lastReplicaAdvice,
        data: { ...losses },
      })
    }
    refuseUnverifiedSurvivors(state, new Set(ids), seen)
    if (losses.stuck > 0 && ids.some(one => available.has(one))) {
      const context = { nowMs: await this.#cluster.nowMs(), drain: `shoal disk drain ${target}` }
      refuseLockedReplicas(state, new Set(ids), context)
    }
    if (losses.stuck > 0 && !options.allow_degraded) {
      throw new ShoalError('would_lose_data', `removing disk ${id} would leave too few replicas`, {
        why: `${losses.stuck} placement groups would stay degraded: no other disk can take their replicas`,
        next: `add a disk first or lower the replicas (shoal policy set POLICY --replicas N), or accept it: shoal disk remove ${target} --allow-degraded`,
        data: { ...losses },
      })
    }
    if (losses.degraded > 0 && !options.force && !options.allow_degraded) {
      throw new ShoalError('busy', `disk ${id} holds data`, {
        why: `${losses.degraded} placement groups have a replica on it`,
        next:
          `drain it first: shoal disk drain ${target}; ` +
          `or rebuild its replicas elsewhere: shoal disk remove ${target} --force`,
        data: { ...losses },
      })
    }
    return { state, disk, ids }
  }

  async #viewContext(state: ClusterState, local: LocalDisk[]): Promise<ViewContext> {
    const used = new Map(this.#init.used())
    const writes = new Map(this.#init.writes())
    const { selfId, listFault } = this.#init
    const listed = new Set(local.map(disk => disk.disk_id))
    const isComplete = state.disks.every(disk => disk.peer !== selfId() || listed.has(disk.id))
    const fault = isComplete ? null : await listFault()
    const whyUnlisted = (peer: number) => (peer === selfId() ? fault : null)
    const smart = this.#init.smart()
    const healthOf = (disk: number) => {
      const health = smart.disks.get(disk) ?? unknownHealth
      const wear_out_date = wearOutDate(health, smart.nowMs)
      return { ...health, wear_out_date, why_unknown: this.#init.whyHealthUnknown(disk) }
    }
    return {
      state,
      local,
      used,
      writes,
      held: countReplicas(state),
      whyUnlisted,
      healthOf,
      lastScrub: lastScrubs(state),
    }
  }

  #local(): Promise<LocalDisk[]> {
    return this.#cluster.data.request('disk.list', {})
  }
}
