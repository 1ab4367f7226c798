// Implements `shoal disk add`: it formats a new disk, adopts an existing one, or rebuilds a failed one on a
// blank drive. `NewDiskChecks` checks the paths, and the data process does the formatting.

import type { Stats } from 'node:fs'
import { realpath, rm, stat, truncate, writeFile } from 'node:fs/promises'
import { dirname } from 'node:path'
import { type ErrorCode, ShoalError, toShoalError } from '../common/errors.ts'
import { layersOf } from '../common/os/device-stack.ts'
import { runBounded, statDisk } from '../common/os/unresponsive.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { availableDisks, type Observations } from '../data/presence.ts'
import type { LocalDisk } from '../data/protocol.ts'
import { type DiskClass, peerName } from '../data/state.ts'
import { hasDiverged } from '../state/documents/tie-break.ts'
import { newKey } from '../state/keys.ts'
import { defaultStores } from './default-stores.ts'
import type { DiskView } from './disk-view.ts'
import { removeDivision } from './divided-drive.ts'
import { type Drives, logLabelAt } from './drives.ts'
import { withGrants } from './grants.ts'
import {
  divergedDiskError,
  findDisk,
  refuseLastReplicas,
  refuseRemovedDisk,
  requireFormerOwner,
  servingDiskError,
} from './known-disks.ts'
import { diskOfStore, type NewDisk, type NewDiskChecks, ownDiskError } from './new-disk-checks.ts'
import { divideDrive } from './partitioning.ts'
import { classOfPath, requireAbsolute, requireDirectory } from './path-checks.ts'

/**
 * The codes of the errors after which it is certain that a disk has not been added. After other
 * errors it may still be added, and after `exists`, `busy` or `refused` the path may hold another
 * request's data.
 */
const definiteFailures: readonly ErrorCode[] = ['no_space', 'io', 'bad_request', 'conflict']

/** The time for allocating a file. Some file systems can only do that by writing to it. */
const allocationMs = 540_000

/** What `DiskAdditions.add` would do, in the form in which the placement service previews it. */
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
  /** `size` is that of the blank drive in bytes, unless it is to be divided. */
  | { type: 'disk_rebuild'; disks: number[]; size?: number }

/** Dependencies of `DiskAdditions`. */
export interface AdditionsInit {
  drives: Drives
  show: (id: number) => Promise<DiskView>
  /** The directory that names the files which the data process may create or overwrite as new disks. */
  grantDir: string
  seen: () => Promise<Observations>
  selfId: () => number | null
  /** Marks the local task `id` as failed, if there is one. */
  failTask: (id: string, message: string) => void
}

/** The service that adds disks to this peer. */
export class DiskAdditions {
  readonly #cluster: ClusterPort
  readonly #checks: NewDiskChecks
  readonly #init: AdditionsInit

  constructor(cluster: ClusterPort, checks: NewDiskChecks, init: AdditionsInit) {
    this.#cluster = cluster
    this.#checks = checks
    this.#init = init
  }

  /**
   * Returns the request with the number of stores that suits the drive, unless it has one. A failed
   * disk at the path is rebuilt as it was.
   */
  async withDefaultStores(wanted: NewDisk): Promise<NewDisk> {
    const { path, stores, size, log, existing } = wanted
    if (stores !== undefined || size !== null || log !== undefined || existing) return wanted
    requireAbsolute(path)
    const count = await defaultStores(path, wanted.class)
    if (count === 1 || (await this.#checks.closedDiskFor(wanted))) return wanted
    return { ...wanted, stores: count }
  }

  /**
   * Dry run of `add`: it changes nothing, and returns what `add` would do.
   * @throws ShoalError as `add` does, except that it needs no `from_peer`.
   */
  async plan(wanted: NewDisk): Promise<Addition> {
    const { path, stores = 1 } = wanted
    if (stores > 1) {
      const failed = await this.#checks.checkDivided(wanted, stores)
      return failed.length > 0 ? this.#planRebuild(failed) : this.#describeNew(wanted)
    }
    const lost = await this.#checks.lostFileFor(wanted)
    if (lost) return { ...(await this.#planRebuild([lost])), size: wanted.size! }
    const own = await this.#checks.closedDiskFor(wanted)
    if (own) return this.#planReopening(own, wanted)
    await this.#checks.checkUndivided(wanted)
    return wanted.existing ? this.#planAdoption(path) : this.#describeNew(wanted)
  }

  async #describeNew({ path, stores, ...wanted }: NewDisk): Promise<Addition> {
    await newKey(this.#cluster, wanted.encrypt)
    const stats = await statDisk(path)
    if (!stats) await requireDirectory(dirname(path))
    const size = stats?.isBlockDevice()
      ? ((await layersOf(path))[0]?.end ?? (await this.#checks.probe(path)).size)
      : Math.max(wanted.size ?? 0, stats?.size ?? 0)
    const drive = stats?.isBlockDevice() ? await this.#init.drives.labelAt(path) : null
    const kind = wanted.class ?? (await classOfPath(path))
    const log = wanted.log === undefined ? undefined : await logLabelAt(wanted.log)
    return { type: 'disk_add', peer: null, size, class: kind, drive, log, stores }
  }

  async #planReopening(own: LocalDisk, { existing }: NewDisk): Promise<Addition> {
    if (existing) return { type: 'disk_adopt', disk: own.disk_id }
    refuseRemovedDisk(await this.#cluster.state(0), own)
    if (!(await this.#isBlank(own))) throw ownDiskError(own)
    const { size } = await this.#checks.probe(own.path)
    return { ...(await this.#planRebuild([own])), size }
  }

  async #isBlank({ path }: LocalDisk): Promise<boolean> {
    const probe = await this.#checks.search(path).catch(() => undefined)
    return probe?.found === null
  }

  async #hasBlankEnds({ path }: LocalDisk): Promise<boolean> {
    const probe = await this.#checks.probe(path).catch(() => undefined)
    return probe?.found === null
  }

  async #planRebuild(failed: readonly LocalDisk[]): Promise<Addition & { type: 'disk_rebuild' }> {
    const disks = failed.map(one => one.disk_id)
    refuseLastReplicas(await this.#cluster.state(0), disks)
    return { type: 'disk_rebuild', disks }
  }

  async #planAdoption(path: string): Promise<Addition> {
    const { found } = await this.#checks.probe(path)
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

  /**
   * Formats a local block device or file and adds it to the cluster. At the path of a disk that does
   * not open, it repeats the attempt with `existing`, and otherwise rebuilds the disk on a blank drive, or
   * in a new file if the path is missing and the request has a size.
   * With `stores`, it returns the first of the disks.
   * @throws ShoalError `bad_request` or `not_found` for an unusable path or size; `exists` if it is
   *   already a disk of this peer; `refused` if it holds data, overlaps a disk or lies on a
   *   volume, or if this peer needs a zone; `busy` if it is in use.
   */
  async add(wanted: NewDisk): Promise<DiskView> {
    if ((wanted.stores ?? 1) > 1) return this.#addDivided(wanted, wanted.stores!)
    const lost = await this.#checks.lostFileFor(wanted)
    if (lost) return this.#rebuildInNewFile(lost, wanted.size!)
    const own = await this.#checks.closedDiskFor(wanted)
    if (own && !wanted.existing && (await this.#isBlank(own))) return this.#rebuild(own)
    // The data process would format any drive whose ends are blank.
    if (own && !wanted.existing && (await this.#hasBlankEnds(own))) throw ownDiskError(own)
    if (own) return this.#reopen(own, wanted)
    const stats = await this.#checks.checkUndivided(wanted)
    if (wanted.existing) return this.#adopt(wanted)
    const isVacated = stats?.isBlockDevice() === true && (await this.#checks.isVacated(wanted))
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
      await this.#undoAdd(wanted, stats, toShoalError(thrown)).catch(() => undefined)
      throw thrown
    })
    const label = wanted.log === undefined ? undefined : await logLabelAt(wanted.log)
    if (label !== undefined)
      await this.#cluster.change(({ disks }) => {
        const known = disks.find(disk => disk.id === added.disk_id)?.labels ?? []
        const labels = [...new Set([...known, label])].sort()
        return { type: 'set_disk_labels', disk: added.disk_id, labels }
      })
    this.#cluster.invalidate()
    // The disk has been added, and the peer's next check repeats this.
    await this.#init.drives.label().catch(() => undefined)
    return this.#init.show(added.disk_id)
  }

  async #addDivided(wanted: NewDisk, count: number): Promise<DiskView> {
    const failed = await this.#checks.checkDivided(wanted, count)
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
    return this.#init.show(added[0]!.id)
  }

  /** Creates the file of a failed disk again, with `size` bytes, and rebuilds the disk in it. */
  async #rebuildInNewFile(own: LocalDisk, size: number): Promise<DiskView> {
    await this.#planRebuild([own])
    await writeFile(own.path, '', { flag: 'wx', mode: 0o600 })
    // Unlike a new disk, a rebuilt one is not written in full, so its space must be reserved here.
    const ending = await runBounded(
      'fallocate',
      ['--posix', '-l', `${size}`, own.path],
      allocationMs,
    )
    if (typeof ending === 'string' || ending.status !== 0) {
      await rm(own.path)
      throw new ShoalError('io', `${own.path} could not be created`, {
        why: typeof ending === 'string' ? `fallocate is ${ending}` : ending.stderr.trim(),
        next: 'check the free space of its file system, or choose a smaller size',
      })
    }
    return this.#rebuild(own)
  }

  /**
   * Rebuilds a failed disk on a blank drive or partition. That takes two attempts: the first fails,
   * and shows the data process that the drive is blank, which it may not have noticed yet.
   */
  #rebuild(own: LocalDisk): Promise<DiskView> {
    const plain = { path: own.path, size: null, class: null, wipe: false }
    return this.#reopen(own, { ...plain, existing: true }).catch(() => this.#reopen(own, plain))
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
    if (!existing) await this.#checks.checkBacking(path)
    const consent = wanted.allow_data_loss && { allow_data_loss: true }
    const request = { path, size: null, class: diskClass, wipe: false, existing, ...consent }
    await this.#cluster.data.request('disk.add', request).catch(thrown => {
      const { code, message } = toShoalError(thrown)
      if (code === 'io') throw doesNotOpen(id, message)
      throw code === 'exists' ? ownDiskError(own) : thrown
    })
    this.#cluster.invalidate()
    return this.#init.show(id)
  }

  /**
   * Ends the task of a failed `add`, and removes or shortens the file that it created or extended.
   * `before` describes the path before the attempt.
   */
  async #undoAdd(
    { path, wipe }: NewDisk,
    before: Stats | undefined,
    error: ShoalError,
  ): Promise<void> {
    if (!definiteFailures.includes(error.code)) return
    this.#init.failTask(path, error.message)
    const [state, local] = await Promise.all([this.#cluster.state(0), this.#local()])
    const registered = state.disks.filter(disk => disk.peer === this.#init.selfId())
    if ([...registered, ...local].some(disk => disk.path === path)) return
    if (before === undefined) await rm(await realpath(path))
    else if (before.isFile() && (await stat(path)).size > before.size)
      await truncate(path, before.size)
    if (before !== undefined && !wipe) this.#checks.released.abandon(path)
  }

  /** Adopts an existing store: from another peer, after a restore from disks, or under a new path. */
  async #adopt({ path, from_peer, allow_data_loss }: NewDisk): Promise<DiskView> {
    // The probe fails for a disk that this peer is serving, which the data process then refuses.
    const found = (await this.#checks.probe(path).catch(() => undefined))?.found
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
    return this.#init.show(added.disk_id)
  }

  #local(): Promise<LocalDisk[]> {
    return this.#cluster.data.request('disk.list', {})
  }
}

function doesNotOpen(id: number, why: string): ShoalError {
  return new ShoalError('io', `disk ${id} does not open on this peer`, {
    why,
    next: `shoal disk show ${id}`,
  })
}
