// Checks the paths of new disks, log devices and caches. It refuses to overwrite existing data, or to store
// a disk on something that the cluster needs. It changes nothing.

import type { Stats } from 'node:fs'
import { dirname } from 'node:path'
import { poll } from '../common/clock.ts'
import { checkDiskSize } from '../common/disk-size.ts'
import { ShoalError } from '../common/errors.ts'
import { findOverlap, layersOf } from '../common/os/device-stack.ts'
import { statDisk } from '../common/os/unresponsive.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import { formatSize } from '../common/units.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { DiskProbe, LocalDisk } from '../data/protocol.ts'
import type { ClusterState, DiskClass, DiskRecord } from '../data/state.ts'
import { countReplicas } from '../state/holdings.ts'
import { newKey } from '../state/keys.ts'
import { checkBacking, checkSectorSize } from './backing.ts'
import { describeData, readSignature, searchContents } from './contents.ts'
import { ownPartitionsOf } from './divided-drive.ts'
import {
  clusterDiskError,
  clusterLogError,
  findDisk,
  otherDivisionError,
  refuseRemovedDisk,
} from './known-disks.ts'
import { listBlockDevices } from './lsblk.ts'
import { plannedPartitions } from './partitioning.ts'
import { noSuchDisk, notADisk, requireAbsolute, requireDirectory } from './path-checks.ts'
import { ReleasedMedia } from './released-media.ts'
import { requireZone } from './zone-check.ts'

/** States in which a local store may be closed. Its disk may have reappeared under another path. */
const notServingStates = ['opening', 'failed', 'fenced', 'stalled']

/** What the data process reports for a medium whose ends have data, but no signature that it knows. */
const unrecognized = 'unrecognized data'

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

/** What the checks need to know about this peer. */
export interface NewDiskChecksInit {
  selfId: () => number | null
  /** Returns the ID of the disk at `path` in this peer's disk list. */
  listedAt: (path: string) => Promise<number | undefined>
  /** The path of the file of `ReleasedMedia`. */
  releasedFile: string
}

/** The checks of the paths on this peer. */
export class NewDiskChecks {
  readonly released: ReleasedMedia
  readonly #cluster: ClusterPort
  readonly #init: NewDiskChecksInit

  constructor(cluster: ClusterPort, init: NewDiskChecksInit) {
    this.#cluster = cluster
    this.#init = init
    this.released = new ReleasedMedia(init.releasedFile, path => this.probe(path))
  }

  /**
   * Checks that `DiskAdditions.add` would accept an empty disk at `path`. It works before this peer
   * is a member.
   * @throws ShoalError as `DiskAdditions.add` does.
   */
  async checkNew(path: string, size: number | null): Promise<null> {
    requireAbsolute(path)
    const stats = await statDisk(path)
    if (stats && !stats.isFile() && !stats.isBlockDevice()) throw notADisk(path, stats)
    if (!stats && size === null) throw noSuchDisk(path)
    if (!stats) await requireDirectory(dirname(path))
    await this.checkBacking(path)
    if (stats) refuseProbe({ path, size, class: null, wipe: false }, await this.search(path))
    if (!stats || stats.isFile()) checkDiskSize(Math.max(size ?? 0, stats?.size ?? 0))
    return null
  }

  /**
   * Checks that nothing of this cluster needs the block device or file at `path`, which is to become
   * a cache. Returns what it holds, or null if it is a file that can be created with `size` bytes.
   * With `wipe`, only its ends are read.
   * @throws ShoalError as `DiskAdditions.add` does.
   */
  async checkUnneeded(path: string, size: number | null, wipe: boolean): Promise<DiskProbe | null> {
    await this.#refuseOwnDisk(path)
    const stats = await statDisk(path)
    if (stats && !stats.isFile() && !stats.isBlockDevice()) throw notADisk(path, stats)
    if (!stats && size === null) throw noSuchDisk(path)
    await this.checkBacking(path)
    if (!stats) return null
    const probe = await (wipe ? this.probe(path) : this.search(path))
    await this.#refuseClusterData(path, probe)
    return probe
  }

  /** Returns the local disk that does not serve, if `wanted` asks to open it again or to rebuild it. */
  async closedDiskFor(wanted: NewDisk): Promise<LocalDisk | undefined> {
    if (!wanted.existing) await this.#awaitRelease(wanted.path)
    const own = (await this.#local()).find(disk => disk.path === wanted.path)
    return own && notServingStates.includes(own.state) && isPlain(wanted) ? own : undefined
  }

  /**
   * Returns the failed local disk whose file is missing, if `wanted` asks to create that file again.
   * @throws ShoalError as `checkNew` does, also if the request lacks the size.
   */
  async lostFileFor(wanted: NewDisk): Promise<LocalDisk | undefined> {
    const { path, size, existing } = wanted
    // A missing device must not become a file in /dev.
    if (existing || path.startsWith('/dev/')) return undefined
    const own = await this.closedDiskFor({ ...wanted, size: null })
    if (!own || (await statDisk(path))) return undefined
    refuseRemovedDisk(await this.#cluster.state(0), own)
    if (size === null) {
      throw new ShoalError('not_found', `${path} of disk ${own.disk_id} does not exist`, {
        next: 'mount its file system or insert the drive; to create an empty file instead, add --size',
      })
    }
    await this.checkNew(path, size)
    return own
  }

  /**
   * Checks a request to add a whole device or file as one disk. Returns what is at the path, or
   * undefined if a file is to be created there.
   */
  async checkUndivided(wanted: NewDisk): Promise<Stats | undefined> {
    const { path, size, existing } = wanted
    await this.#refuseOwnDisk(path)
    requireZone(await this.#cluster.state(0), this.#init.selfId())
    const stats = await statDisk(path)
    if (stats && !stats.isFile() && !stats.isBlockDevice()) throw notADisk(path, stats)
    await this.checkBacking(path)
    if (wanted.log !== undefined) await this.#checkLog(wanted.log, wanted)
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
  async checkDivided(wanted: NewDisk, count: number): Promise<LocalDisk[]> {
    const { path, size, log, existing } = wanted
    if (size !== null || log !== undefined || existing)
      throw new ShoalError('usage', '--stores cannot be combined with --size, --log or --existing')
    const state = await this.#cluster.state(0)
    requireZone(state, this.#init.selfId())
    await this.#awaitRelease(path)
    await this.#refuseOwnDisk(path)
    const paths = await plannedPartitions(path, count)
    for (const partition of paths) await this.#awaitRelease(partition)
    await this.checkBacking(path)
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

  /**
   * Refuses a drive if one of its partitions holds data of this cluster. Such a partition may be a
   * disk that is not open, or a disk of another peer.
   */
  async #refuseClusterPartitions(drive: string): Promise<void> {
    const { id } = (await layersOf(drive))[0]!
    for (const { path, type } of await listBlockDevices()) {
      if (type === 'part' && (await layersOf(path))[1]?.id === id)
        await this.#refuseClusterData(path, await this.probe(path))
    }
  }

  /**
   * Waits until this peer no longer lists a removed disk at `path`. A removed disk leaves the
   * cluster state before its peer has erased and unlisted it.
   */
  async #awaitRelease(path: string): Promise<void> {
    await poll(releaseMs, 50, async () => {
      const id = await this.#init.listedAt(path)
      if (id === undefined) return true
      return (await this.#cluster.state(0)).disks.some(one => one.id === id) || undefined
    })
    await this.released.settled()
  }

  async #refuseOwnDisk(path: string): Promise<void> {
    requireAbsolute(path)
    const own = (await this.#local()).find(disk => disk.path === path)
    if (own) throw ownDiskError(own)
  }

  /**
   * Checks what a new disk is stored on against the disks that this peer serves. It skips the other
   * disks, whose paths may hang or may lead to their replacements by now.
   */
  async checkBacking(path: string): Promise<void> {
    const serving = (await this.#local()).filter(disk => !notServingStates.includes(disk.state))
    const disks = serving.map(async one => {
      return { id: one.disk_id, path: one.path, layers: await layersOf(one.path) }
    })
    const layers = await layersOf(path)
    await checkSectorSize(path, layers)
    checkBacking(path, layers, await Promise.all(disks))
    const cache = await this.#cluster.data.request('cache.get', {})
    if (cache?.state === 'active' && findOverlap(layers, await layersOf(cache.path))) {
      throw new ShoalError('refused', `${path} overlaps the read cache ${cache.path}`, {
        next: 'choose another device, or first run: shoal cache remove',
      })
    }
  }

  /** Checks the path and the contents of a new log device. The data process checks its size. */
  async #checkLog(log: string, wanted: NewDisk): Promise<void> {
    const disk = wanted.path
    requireAbsolute(log)
    const stats = await statDisk(log)
    const next = 'choose a partition of an SSD: shoal disk scan'
    if (!stats) throw new ShoalError('not_found', `the log device ${log} does not exist`, { next })
    if (!stats.isFile() && !stats.isBlockDevice()) throw notADisk(log, stats)
    if (findOverlap(await layersOf(log), await layersOf(disk)))
      throw new ShoalError('bad_request', `the log device ${log} overlaps ${disk}`, { next })
    await this.checkBacking(log)
    const probe = await (wanted.wipe ? this.probe(log) : this.search(log))
    await this.#refuseClusterData(log, probe)
    if (probe.refusal === null || wanted.wipe) return
    throw new ShoalError('refused', `${log} cannot be the log device: ${probe.refusal}`, {
      next: `to destroy the contents of both devices, add: --wipe --confirm ${shellQuote(disk)}`,
    })
  }

  async #refuseExistingData(wanted: NewDisk, isDevice: boolean): Promise<void> {
    const probe = await (wanted.wipe ? this.probe(wanted.path) : this.search(wanted.path))
    if (isDevice) checkDiskSize(probe.size)
    await this.#refuseClusterData(wanted.path, probe)
    if (isDevice && probe.found !== null && (await this.isVacated(wanted))) return
    refuseProbe(wanted, probe)
  }

  /** Returns whether Shoal has divided a drive, and all of its partitions are blank again. */
  async isVacated({ path: drive, log }: NewDisk): Promise<boolean> {
    // The wipe that follows would apply to a log device too.
    if (log !== undefined) return false
    const partitions = await ownPartitionsOf(drive)
    for (const path of partitions ?? []) {
      await this.#awaitRelease(path)
      const probe = await this.search(path).catch(() => undefined)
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

  /**
   * Searches a whole medium for data. Only this may decide that one can be formatted without `--wipe`.
   * @throws ShoalError as `probe` and `searchContents` do.
   */
  async search(path: string): Promise<DiskProbe> {
    const probe = await this.probe(path)
    if (probe.found?.type === unrecognized)
      return holding(probe, (await readSignature(path)) ?? unrecognized)
    if (probe.found !== null) return probe
    const contents = await searchContents(path, probe.size)
    const data = describeData(contents)
    return data === null || (await this.released.isUnchanged(contents))
      ? probe
      : holding(probe, data)
  }

  /** Returns each medium of a request with `wipe`, and what it holds, such as `/dev/sdb, which holds xfs`. */
  async describeWiped({
    path,
    log,
    wipe,
  }: Pick<NewDisk, 'path' | 'log' | 'wipe'>): Promise<string[]> {
    const wiped: string[] = []
    for (const one of wipe ? [path, log] : []) {
      if (one === undefined || !(await statDisk(one))) continue
      // `wipe` also accepts a medium that cannot be searched.
      const probe = await this.search(one).catch(() => undefined)
      if (!probe) wiped.push(`${one}, which cannot be searched`)
      else if (probe.found) wiped.push(`${one}, which holds ${probe.found.type}`)
      else wiped.push(`${one}, on which no data was found`)
    }
    return wiped
  }

  /**
   * Inspects both ends of a disk. If it cannot be opened, the error names what is using it where
   * possible.
   */
  async probe(path: string): Promise<DiskProbe> {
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
export function ownDiskError({ disk_id: id, path, state }: LocalDisk): ShoalError {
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

/** Returns the disk of this cluster whose store a probe has `found`. */
export function diskOfStore(state: ClusterState, found: object): DiskRecord | undefined {
  const { cluster_id, disk_id, store_uuid } = found as Record<string, unknown>
  if (cluster_id !== state.cluster_id) return undefined
  return state.disks.find(disk => disk.id === disk_id && disk.store === store_uuid)
}

function holding(probe: DiskProbe, type: string): DiskProbe {
  const refusal = `it holds ${type}; '--wipe --confirm PATH' destroys that`
  return { ...probe, found: { type }, refusal }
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
