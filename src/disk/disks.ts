// Implements the `shoal disk` operations: scanning, adding, listing and removing disks. It refuses
// to overwrite existing data, and to remove a disk whose data would be lost. The API routes call
// it, and the data process does the formatting.

import type { Stats } from 'node:fs'
import { realpath, rm, stat, truncate } from 'node:fs/promises'
import { dirname } from 'node:path'
import { poll } from '../common/clock.ts'
import { type DiskHealth, unknownHealth, wearOutDate } from '../common/disk-health.ts'
import { checkDiskSize } from '../common/disk-size.ts'
import { disksOnDriveOf } from '../common/drive-labels.ts'
import { type ErrorCode, ShoalError, toShoalError } from '../common/errors.ts'
import { findOverlap, layersOf } from '../common/os/device-stack.ts'
import { statDisk } from '../common/os/unresponsive.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import { formatSize } from '../common/units.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { setDisk } from '../data/command.ts'
import {
  availableDisks,
  availableDisksWithout,
  lastReplicaAdvice,
  type Observations,
} from '../data/presence.ts'
import type { DiskProbe, LocalDisk } from '../data/protocol.ts'
import { type ClusterState, type DiskClass, type DiskRecord, peerName } from '../data/state.ts'
import { lastScrubs } from '../state/documents/scrub-records.ts'
import { hasDiverged } from '../state/documents/tie-break.ts'
import { countReplicas, describeLoss } from '../state/holdings.ts'
import { newKey } from '../state/keys.ts'
import { refuseLockedReplicas } from '../state/locks.ts'
import { checkBacking } from './backing.ts'
import { type DiskView, diskView, type ViewContext } from './disk-view.ts'
import { growPartition, growthOf, ownPartitionsOf, removeDivision } from './divided-drive.ts'
import { Drives, logLabelAt } from './drives.ts'
import { withGrants } from './grants.ts'
import { grownSize } from './grown-size.ts'
import {
  clusterDiskError,
  clusterLogError,
  divergedDiskError,
  otherDivisionError,
  refuseLastReplicas,
  refuseRemovedDisk,
  requireFormerOwner,
  servingDiskError,
} from './known-disks.ts'
import { type BlockDevice, listBlockDevices } from './lsblk.ts'
import { divideDrive, plannedPartitions } from './partitioning.ts'
import {
  classOfPath,
  noSuchDisk,
  notADisk,
  requireAbsolute,
  requireDirectory,
} from './path-checks.ts'
import { assessRemoval, type MaxReplicasQuery, type RemoveCheck, safeToRemove } from './removal.ts'
import { requireZone } from './zone-check.ts'

/** States in which a local store may be closed. Its disk may have reappeared under another path. */
const notServingStates = ['opening', 'failed', 'fenced', 'stalled']

/**
 * The codes of the errors after which it is certain that a disk has not been added. After other
 * errors it may still be added, and after `exists`, `busy` or `refused` the path may hold another
 * request's data.
 */
const definiteFailures: readonly ErrorCode[] = ['no_space', 'io', 'bad_request', 'conflict']

/** How long `resize` waits for the cluster to record the new size. */
const resizeRecordedMs = 10_000
/** How long `add` waits for the end of a removal. The data process allows 10 s to close the store. */
const releaseMs = 15_000

/** Parameters of `shoal disk add`. A null `class` is detected from the device. */
export interface NewDisk {
  path: string
  /**
   * The size in bytes with which a file is created, or to which it is extended; null for a device.
   */
  size: number | null
  class: DiskClass | null
  /** The path of a faster device for the store's logs and index. `wipe` applies to it too. */
  log?: string | undefined
  encrypt?: boolean | undefined
  wipe: boolean
  /** The disk already holds a store of this cluster, which is adopted unchanged. */
  existing?: boolean | undefined
  /** Discard the data of an existing disk that a recovery of the cluster has missed. */
  allow_data_loss?: boolean | undefined
  /** The name of the peer from which an existing disk is taken over. */
  from_peer?: string | undefined
  /**
   * Allocate most of a new file without writing it. Creation is faster, first writes are slower.
   */
  reserve?: boolean | undefined
  /** Divide the drive into this many partitions, and add each. */
  stores?: number | undefined
}

/** What `Disks.add` would do, in the form in which the placement service previews it. */
export type Addition =
  | {
      type: 'disk_add'
      peer: null
      /** The size of the new disk in bytes. */
      size: number
      class: DiskClass
      /** The label of the drive, if other disks are on it. */
      drive: string | null
      /** The label of the drive that holds its log device. */
      log: string | undefined
      stores: number | undefined
    }
  | { type: 'disk_adopt'; disk: number }
  | { type: 'disk_rebuild'; disks: number[] }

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
export interface DisksInit {
  /** The directory that names the files which the data process may create or overwrite as new disks. */
  grantDir: string
  used: () => Iterable<[number, number]>
  writes: () => Iterable<[number, number]>
  /** Returns the SMART data of all disks that have any, and the wall-clock time. */
  smart: () => { disks: ReadonlyMap<number, DiskHealth>; nowMs: number }
  whyHealthUnknown: (disk: number) => string | null
  seen: () => Promise<Observations>
  maxReplicasWithout: MaxReplicasQuery
  /** Returns the ID of the local peer. */
  selfId: () => number | null
  /** Returns why the local peer cannot read its disk list, or null if it can. */
  listFault: () => string | null
  /** Returns the ID of the disk at `path` in that list. */
  listedAt: (path: string) => number | undefined
  /** Marks the local task `id` as failed, if there is one. */
  failTask: (id: string, message: string) => void
}

/** The disk service. Methods that take an ID throw `not_found` for an unknown disk. */
export class Disks {
  readonly drives: Drives
  readonly #cluster: ClusterPort
  readonly #init: DisksInit

  constructor(cluster: ClusterPort, init: DisksInit) {
    this.#cluster = cluster
    this.#init = init
    this.drives = new Drives(cluster)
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
    const known = this.#viewContext(state, local)
    return state.disks.map(disk => diskView(known, disk))
  }

  async show(id: number): Promise<DiskView> {
    const [state, local] = await Promise.all([this.#cluster.state(), this.#local()])
    return diskView(this.#viewContext(state, local), findDisk(state, id))
  }

  /**
   * Checks that `add` would accept an empty disk at `path`. It works before this peer is a member.
   * @throws ShoalError as `add` does.
   */
  async checkNew(path: string, size: number | null): Promise<null> {
    requireAbsolute(path)
    const stats = await statDisk(path)
    if (stats && !stats.isFile() && !stats.isBlockDevice()) throw notADisk(path, stats)
    if (!stats && size === null) throw noSuchDisk(path)
    if (!stats) await requireDirectory(dirname(path))
    await this.#checkBacking(path)
    if (stats) refuseProbe({ path, size, class: null, wipe: false }, await this.#probe(path))
    if (!stats || stats.isFile()) checkDiskSize(Math.max(size ?? 0, stats?.size ?? 0))
    return null
  }

  /**
   * Checks that nothing of this cluster needs the block device or file at `path`, which is to become
   * a cache. Returns what it holds, or null if it is a file that can be created with `size` bytes.
   * @throws ShoalError as `add` does.
   */
  async checkUnneeded(path: string, size: number | null): Promise<DiskProbe | null> {
    await this.#refuseOwnDisk(path)
    const stats = await statDisk(path)
    if (stats && !stats.isFile() && !stats.isBlockDevice()) throw notADisk(path, stats)
    if (!stats && size === null) throw noSuchDisk(path)
    await this.#checkBacking(path)
    if (!stats) return null
    const probe = await this.#probe(path)
    await this.#refuseClusterData(path, probe)
    return probe
  }

  /**
   * Dry run of `add`: it changes nothing, and returns what `add` would do.
   * @throws ShoalError as `add` does, except that it needs no `from_peer`.
   */
  async planAddition(wanted: NewDisk): Promise<Addition> {
    const { path, stores = 1 } = wanted
    if (stores > 1) {
      const failed = await this.#checkDivided(wanted, stores)
      return failed.length > 0 ? this.#planRebuild(failed) : this.#describeNew(wanted)
    }
    const own = await this.#closedDiskFor(wanted)
    if (own) return this.#planReopening(own, wanted)
    await this.#checkUndivided(wanted)
    return wanted.existing ? this.#planAdoption(path) : this.#describeNew(wanted)
  }

  async #describeNew({ path, stores, ...wanted }: NewDisk): Promise<Addition> {
    await newKey(this.#cluster, wanted.encrypt)
    const stats = await statDisk(path)
    if (!stats) await requireDirectory(dirname(path))
    const size = stats?.isBlockDevice()
      ? ((await layersOf(path))[0]?.end ?? (await this.#probe(path)).size)
      : Math.max(wanted.size ?? 0, stats?.size ?? 0)
    const drive = stats?.isBlockDevice() ? await this.drives.labelAt(path) : null
    const kind = wanted.class ?? (await classOfPath(path))
    const log = wanted.log === undefined ? undefined : await logLabelAt(wanted.log)
    return { type: 'disk_add', peer: null, size, class: kind, drive, log, stores }
  }

  async #planReopening(own: LocalDisk, { existing }: NewDisk): Promise<Addition> {
    if (existing) return { type: 'disk_adopt', disk: own.disk_id }
    refuseRemovedDisk(await this.#cluster.state(0), own)
    const probe = await this.#probe(own.path).catch(() => undefined)
    if (probe?.found !== null) throw ownDiskError(own)
    return this.#planRebuild([own])
  }

  async #planRebuild(failed: readonly LocalDisk[]): Promise<Addition> {
    const disks = failed.map(one => one.disk_id)
    refuseLastReplicas(await this.#cluster.state(0), disks)
    return { type: 'disk_rebuild', disks }
  }

  async #planAdoption(path: string): Promise<Addition> {
    const { found } = await this.#probe(path)
    const [state, seen] = await Promise.all([this.#cluster.state(0), this.#init.seen()])
    const known = found && diskOfStore(state, found)
    if (!known) {
      throw new ShoalError('refused', `${path} holds no disk of this cluster`, {
        next: 'to add it as a new disk, omit --existing',
      })
    }
    if (hasDiverged(state, known.peer)) throw divergedDiskError(path, state, known)
    if (availableDisks(state, seen).has(known.id))
      throw servingDiskError(`disk ${known.id} is in service on ${peerName(state, known.peer)}`)
    return { type: 'disk_adopt', disk: known.id }
  }

  async #refuseOwnDisk(path: string): Promise<void> {
    requireAbsolute(path)
    const own = (await this.#local()).find(disk => disk.path === path)
    if (own) throw ownDiskError(own)
  }

  /**
   * Formats a local block device or file and adds it to the cluster. At the path of a disk that does
   * not open, it repeats the attempt with `existing`, and otherwise rebuilds the disk on a blank drive.
   * With `stores`, it returns the first of the disks.
   * @throws ShoalError `bad_request` or `not_found` for an unusable path or size; `exists` if it is
   *   already a disk of this peer; `refused` if it holds data, overlaps a disk or lies on a
   *   volume, or if this peer needs a zone; `busy` if it is in use.
   */
  async add(wanted: NewDisk): Promise<DiskView> {
    if ((wanted.stores ?? 1) > 1) return this.#addDivided(wanted, wanted.stores!)
    const own = await this.#closedDiskFor(wanted)
    if (own) return this.#reopen(own, wanted)
    const stats = await this.#checkUndivided(wanted)
    if (wanted.existing) return this.#adopt(wanted)
    const isVacated = stats?.isBlockDevice() === true && (await this.#isVacated(wanted))
    if (isVacated) await removeDivision(wanted.path)
    const request = {
      path: wanted.path,
      size: wanted.size,
      ...(wanted.log !== undefined && { log: wanted.log }),
      class: wanted.class ?? (await classOfPath(wanted.path)),
      ...(await newKey(this.#cluster, wanted.encrypt)),
      wipe: wanted.wipe || isVacated,
      existing: false,
      reserve: wanted.reserve === true,
    }
    const paths = [wanted.path, wanted.log].filter(path => path !== undefined)
    const send = () => this.#cluster.data.request('disk.add', request)
    // Only files need a grant, so a device can be added even if the peer directory is full.
    const isDevice = stats?.isBlockDevice() && wanted.log === undefined
    const adding = isDevice ? send() : withGrants(this.#init.grantDir, paths, send)
    const added = await adding.catch(async thrown => {
      // The caller needs the original error, not that of the cleanup.
      await this.#undoAdd(wanted.path, stats, toShoalError(thrown)).catch(() => undefined)
      throw thrown
    })
    const label = wanted.log === undefined ? undefined : await logLabelAt(wanted.log)
    if (label !== undefined)
      await this.#cluster.change({ type: 'set_disk_labels', disk: added.disk_id, labels: [label] })
    this.#cluster.invalidate()
    // The disk has been added, and the peer's next check repeats this.
    await this.drives.label().catch(() => undefined)
    return this.show(added.disk_id)
  }

  /** Returns the local disk that does not serve, if `wanted` asks to open it again or to rebuild it. */
  async #closedDiskFor(wanted: NewDisk): Promise<LocalDisk | undefined> {
    if (!wanted.existing) await this.#awaitRelease(wanted.path)
    const own = (await this.#local()).find(disk => disk.path === wanted.path)
    return own && notServingStates.includes(own.state) && isPlain(wanted) ? own : undefined
  }

  /**
   * Checks a request to add a whole device or file as one disk. Returns what is at the path, or
   * undefined if a file is to be created there.
   */
  async #checkUndivided(wanted: NewDisk): Promise<Stats | undefined> {
    const { path, size, existing } = wanted
    await this.#refuseOwnDisk(path)
    requireZone(await this.#cluster.state(0), this.#init.selfId())
    const stats = await statDisk(path)
    if (stats && !stats.isFile() && !stats.isBlockDevice()) throw notADisk(path, stats)
    await this.#checkBacking(path)
    if (wanted.log !== undefined) await this.#checkLog(wanted.log, path)
    if (stats && existing) return stats
    if (stats) await this.#refuseExistingData(wanted, stats.isBlockDevice())
    else if (size === null || existing) throw noSuchDisk(path)
    // An existing file may be extended, but is never truncated.
    if (!stats || stats.isFile()) checkDiskSize(Math.max(size ?? 0, stats?.size ?? 0))
    return stats
  }

  /**
   * Checks a request to divide a drive into `count` disks. Returns the failed disks whose paths the
   * partitions will have: either one for each, or none.
   */
  async #checkDivided(wanted: NewDisk, count: number): Promise<LocalDisk[]> {
    const { path, size, log, existing } = wanted
    if (size !== null || log !== undefined || existing)
      throw new ShoalError('usage', '--stores cannot be combined with --size, --log or --existing')
    const state = await this.#cluster.state(0)
    requireZone(state, this.#init.selfId())
    await this.#awaitRelease(path)
    await this.#refuseOwnDisk(path)
    const paths = await plannedPartitions(path, count)
    for (const partition of paths) await this.#awaitRelease(partition)
    await this.#checkBacking(path)
    await this.#refuseExistingData(wanted, true)
    await this.#refuseClusterPartitions(path)
    await newKey(this.#cluster, wanted.encrypt)
    const local = await this.#local()
    const failed = paths.flatMap(partition => local.find(disk => disk.path === partition) ?? [])
    for (const disk of failed) refuseRemovedDisk(state, disk)
    const keepsSettings = ({ class: kind, key }: DiskRecord) =>
      kind === (wanted.class ?? kind) && (key !== null || !wanted.encrypt)
    const isAlike =
      failed.length === count && failed.every(one => keepsSettings(findDisk(state, one.disk_id)))
    if (failed.length > 0 && !isAlike) throw otherDivisionError(path, failed)
    return failed
  }

  async #addDivided(wanted: NewDisk, count: number): Promise<DiskView> {
    const failed = await this.#checkDivided(wanted, count)
    const paths = await divideDrive(wanted.path, count)
    const added: DiskView[] = []
    for (const [at, path] of paths.entries()) {
      const own = failed[at]
      const adding = own ? this.#rebuild(own) : this.add({ ...wanted, path, stores: 1, wipe: true })
      added.push(
        await adding.catch(thrown => {
          const { code, message, why } = toShoalError(thrown)
          const next = `${wanted.path} is partitioned; add each of these with shoal disk add: ${paths.slice(at).join(' ')}`
          throw new ShoalError(code, message, { why, next })
        }),
      )
    }
    return this.show(added[0]!.id)
  }

  /**
   * Rebuilds a failed disk on a new partition. That takes two attempts: the first fails, and shows
   * the data process that the partition is blank.
   */
  #rebuild(own: LocalDisk): Promise<DiskView> {
    const plain = { path: own.path, size: null, class: null, wipe: false }
    return this.#reopen(own, { ...plain, existing: true }).catch(() => this.#reopen(own, plain))
  }

  /**
   * Refuses a drive if one of its partitions holds data of this cluster. Such a partition may be a
   * disk that is not open, or a disk of another peer.
   */
  async #refuseClusterPartitions(drive: string): Promise<void> {
    const { id } = (await layersOf(drive))[0]!
    for (const { path, type } of await listBlockDevices()) {
      if (type === 'part' && (await layersOf(path))[1]?.id === id)
        await this.#refuseClusterData(path, await this.#probe(path))
    }
  }

  /**
   * Waits until this peer no longer lists a removed disk at `path`. A removed disk leaves the
   * cluster state before its peer has erased and unlisted it.
   */
  async #awaitRelease(path: string): Promise<void> {
    await poll(releaseMs, 50, async () => {
      const id = this.#init.listedAt(path)
      if (id === undefined) return true
      return (await this.#cluster.state(0)).disks.some(one => one.id === id) || undefined
    })
  }

  /**
   * Opens a disk of this peer again. The data process formats the drive only if it is blank, and
   * the request does not have `existing`.
   */
  async #reopen(own: LocalDisk, wanted: NewDisk): Promise<DiskView> {
    const { disk_id: id, path } = own
    const existing = wanted.existing === true
    const state = await this.#cluster.state(0)
    const { class: diskClass } = findDisk(state, id)
    if (!existing) refuseRemovedDisk(state, own)
    if (!existing) await this.#checkBacking(path)
    const consent = wanted.allow_data_loss && { allow_data_loss: true }
    const request = { path, size: null, class: diskClass, wipe: false, existing, ...consent }
    await this.#cluster.data.request('disk.add', request).catch(thrown => {
      const { code, message } = toShoalError(thrown)
      if (code === 'io') throw doesNotOpen(id, message)
      throw code === 'exists' ? ownDiskError(own) : thrown
    })
    this.#cluster.invalidate()
    return this.show(id)
  }

  /**
   * Ends the task of a failed `add`, and removes or shortens the file that it created or extended.
   * `before` describes the path before the attempt.
   */
  async #undoAdd(path: string, before: Stats | undefined, error: ShoalError): Promise<void> {
    if (!definiteFailures.includes(error.code)) return
    this.#init.failTask(path, error.message)
    const [state, local] = await Promise.all([this.#cluster.state(0), this.#local()])
    const registered = state.disks.filter(disk => disk.peer === this.#init.selfId())
    if ([...registered, ...local].some(disk => disk.path === path)) return
    if (before === undefined) await rm(await realpath(path))
    else if (before.isFile() && (await stat(path)).size > before.size)
      await truncate(path, before.size)
  }

  /**
   * Checks what a new disk is stored on against the disks that this peer serves. It skips the other
   * disks, whose paths may hang or may lead to their replacements by now.
   */
  async #checkBacking(path: string): Promise<void> {
    const serving = (await this.#local()).filter(disk => !notServingStates.includes(disk.state))
    const disks = serving.map(async one => {
      return { id: one.disk_id, path: one.path, layers: await layersOf(one.path) }
    })
    const layers = await layersOf(path)
    checkBacking(path, layers, await Promise.all(disks))
    const cache = await this.#cluster.data.request('cache.get', {})
    if (cache?.state === 'active' && findOverlap(layers, await layersOf(cache.path))) {
      throw new ShoalError('refused', `${path} overlaps the read cache ${cache.path}`, {
        next: 'choose another device, or first run: shoal cache remove',
      })
    }
  }

  /**
   * Checks the path of a new log device. The data process checks its size, and any contents that
   * are not of this cluster.
   */
  async #checkLog(log: string, disk: string): Promise<void> {
    requireAbsolute(log)
    const stats = await statDisk(log)
    const next = 'choose a partition of an SSD: shoal disk scan'
    if (!stats) throw new ShoalError('not_found', `the log device ${log} does not exist`, { next })
    if (!stats.isFile() && !stats.isBlockDevice()) throw notADisk(log, stats)
    if (findOverlap(await layersOf(log), await layersOf(disk)))
      throw new ShoalError('bad_request', `the log device ${log} overlaps ${disk}`, { next })
    await this.#checkBacking(log)
    await this.#refuseClusterData(log, await this.#probe(log))
  }

  async #refuseExistingData(wanted: NewDisk, isDevice: boolean): Promise<void> {
    const probe = await this.#probe(wanted.path)
    if (isDevice) checkDiskSize(probe.size)
    await this.#refuseClusterData(wanted.path, probe)
    if (isDevice && probe.found !== null && (await this.#isVacated(wanted))) return
    refuseProbe(wanted, probe)
  }

  /** Returns whether Shoal has divided a drive, and all of its partitions are blank again. */
  async #isVacated({ path: drive, log }: NewDisk): Promise<boolean> {
    // The wipe that follows would apply to a log device too.
    if (log !== undefined) return false
    const partitions = await ownPartitionsOf(drive)
    for (const path of partitions ?? []) {
      await this.#awaitRelease(path)
      const probe = await this.#probe(path).catch(() => undefined)
      if (probe?.found !== null) return false
    }
    return partitions !== null
  }

  /** Refuses a device that a disk of this cluster needs. `--wipe` does not override this. */
  async #refuseClusterData(path: string, { found }: DiskProbe): Promise<void> {
    const state = await this.#cluster.state()
    const known = found && diskOfStore(state, found)
    if (!known) return
    const here = (await this.#local()).find(one => one.disk_id === known.id)
    if (found.is_log) {
      const isLeftover = here?.stats.log_device_bytes === 0
      const isRemoved = known.state === 'out' && countReplicas(state)(known.id).soleReplicas === 0
      if (isLeftover || isRemoved) return
      throw clusterLogError(path, state, known)
    }
    // The probe has failed unless this is a different medium than the one that serves.
    const isDuplicate = here && !notServingStates.includes(here.state)
    if (isDuplicate) return
    throw clusterDiskError(path, state, known, known.peer === this.#init.selfId())
  }

  /** Adopts an existing store: from another peer, after a restore from disks, or under a new path. */
  async #adopt({ path, from_peer, allow_data_loss }: NewDisk): Promise<DiskView> {
    // The probe fails for a disk that this peer is serving, which the data process then refuses.
    const found = (await this.#probe(path).catch(() => undefined))?.found
    const state = await this.#cluster.state(0)
    const known = found && diskOfStore(state, found)
    if (known && hasDiverged(state, known.peer)) throw divergedDiskError(path, state, known)
    if (known && known.peer !== this.#init.selfId() && !state.missing.includes(known.id))
      requireFormerOwner(path, known, peerName(state, known.peer), from_peer)
    const request = { path, size: null, class: await classOfPath(path), wipe: false }
    const adding = this.#cluster.data.request('disk.add', {
      ...request,
      existing: true,
      ...(allow_data_loss && { allow_data_loss }),
    })
    const added = await adding.catch(thrown => {
      if (known && thrown instanceof ShoalError && thrown.code === 'io')
        throw doesNotOpen(known.id, thrown.message)
      if (!(thrown instanceof ShoalError) || thrown.data?.code !== 'in_use') throw thrown
      throw servingDiskError(thrown.message, thrown.data)
    })
    this.#cluster.invalidate()
    return this.show(added.disk_id)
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
    return diskView(this.#viewContext(state, await this.#local()), { ...disk, state: 'out' })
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

  #viewContext(state: ClusterState, local: LocalDisk[]): ViewContext {
    const used = new Map(this.#init.used())
    const writes = new Map(this.#init.writes())
    const { selfId, listFault } = this.#init
    const whyUnlisted = (peer: number) => (peer === selfId() ? listFault() : null)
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

  /** Inspects a disk. If it cannot be opened, the error names what is using it where possible. */
  async #probe(path: string): Promise<DiskProbe> {
    try {
      return await this.#cluster.data.request('disk.probe', { path })
    } catch (thrown) {
      const found = (await listBlockDevices().catch(() => [])).find(one => one.path === path)
      if (!found?.refusal) throw thrown
      throw new ShoalError('busy', `${path} cannot be added`, {
        why: found.refusal,
        next: 'choose another disk: shoal disk scan',
      })
    }
  }

  #local(): Promise<LocalDisk[]> {
    return this.#cluster.data.request('disk.list', {})
  }
}

/**
 * Looks up a disk by ID.
 * @throws ShoalError `not_found`.
 */
export function findDisk(state: ClusterState, id: number): DiskRecord {
  const disk = state.disks.find(one => one.id === id)
  if (disk) return disk
  throw new ShoalError('not_found', `disk ${id} does not exist`, {
    next: 'list the disks: shoal disk list',
  })
}

/**
 * Returns whether a request to add a disk has no options. A disk keeps its class, its log device
 * and its encryption when it is opened again or rebuilt.
 */
function isPlain({ size, class: diskClass, log, encrypt, wipe }: NewDisk): boolean {
  return size === null && diskClass === null && log === undefined && !encrypt && !wipe
}

/**
 * Returns the error for a path that already belongs to a disk of this peer. If that disk does not
 * serve, the path may now lead to its replacement, so the error covers that case too.
 */
function ownDiskError({ disk_id: id, path, state }: LocalDisk): ShoalError {
  const add = `shoal disk add ${shellQuote(path)}`
  const steps = [`shoal disk show ${id}`]
  if (notServingStates.includes(state)) {
    steps.push(
      `to open it again now: ${add} --existing`,
      `to rebuild it on a blank drive, with its settings: ${add}`,
      'to add a used drive or change the settings, use its name in /dev/disk/by-id',
    )
  }
  const next = steps.join('; ')
  return new ShoalError('exists', `${path} is already a disk of this peer`, { next })
}

function doesNotOpen(id: number, why: string): ShoalError {
  return new ShoalError('io', `disk ${id} does not open on this peer`, {
    why,
    next: `shoal disk show ${id}`,
  })
}

function diskOfStore(state: ClusterState, found: object): DiskRecord | undefined {
  const { cluster_id, disk_id, store_uuid } = found as Record<string, unknown>
  if (cluster_id !== state.cluster_id) return undefined
  return state.disks.find(disk => disk.id === disk_id && disk.store === store_uuid)
}

function refuseProbe(wanted: NewDisk, probe: DiskProbe): void {
  if (probe.refusal === null || (wanted.wipe && probe.found !== null)) return
  const isWipeable = probe.found !== null
  const path = shellQuote(wanted.path)
  const flags =
    (wanted.size === null ? '' : ` --size ${wanted.size}`) +
    (wanted.class === null ? '' : ` --class ${wanted.class}`) +
    (wanted.log === undefined ? '' : ` --log ${shellQuote(wanted.log)}`) +
    (wanted.stores === undefined ? '' : ` --stores ${wanted.stores}`) +
    (wanted.encrypt ? ' --encrypt' : '')
  const contents = wanted.log === undefined ? 'its contents' : 'the contents of both devices'
  throw new ShoalError('refused', `${wanted.path} was not added`, {
    why: probe.refusal,
    next: isWipeable
      ? `to destroy ${contents}: shoal disk add ${path}${flags} --wipe --confirm ${path}`
      : `choose another disk (this one has ${formatSize(probe.size)}): shoal disk scan`,
    data: { found: probe.found },
  })
}
