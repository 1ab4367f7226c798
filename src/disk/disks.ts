// Disks: found, added, shown, removed.
import type { Stats } from 'node:fs'
import { stat } from 'node:fs/promises'
import { isAbsolute } from 'node:path'
import { checkDiskSize } from '../common/disk-size.ts'
import { ShoalError } from '../common/errors.ts'
import { formatSize } from '../common/units.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { setDisk } from '../data/command.ts'
import { countReplicas, type ReplicaCounts } from '../data/holdings.ts'
import {
  availableDisks,
  availableDisksWithout,
  lastReplicaAdvice,
  type Observations,
} from '../data/presence.ts'
import type { DiskProbe, LocalDisk } from '../data/protocol.ts'
import { type ClusterState, type DiskClass, type DiskRecord, peerName } from '../data/state.ts'
import { type BlockDevice, listBlockDevices } from './lsblk.ts'
import { assessRemoval, type MaxReplicasQuery, type RemoveCheck, safeToRemove } from './removal.ts'

/** Of stores here that do not serve: their disk may be there under another name. */
const waitingStates = ['opening', 'failed', 'fenced']

export interface NewDisk {
  path: string
  /** Bytes; only for a file, which is made that long. */
  size: number | null
  class: DiskClass | null
  wipe: boolean
  /** It holds a store of this cluster, which is taken in as it is. */
  existing?: boolean | undefined
  /** Most of a new file is only allocated: made sooner, slower when it is first written. */
  reserve?: boolean | undefined
}

export interface RemovalOptions {
  /** With its data on it. */
  force: boolean
  /** Although some copies cannot be made anew. */
  allow_degraded: boolean
}

export interface DiskView {
  id: number
  peer: string
  path: string
  size: number
  /** Null when the peer that holds it has not told. */
  used: number | null
  class: string
  weight: number
  labels: string[]
  /** Bytes that are kept free. */
  reserve: number
  /** Correction of its share by how full it got; 1: none. */
  fill_factor: number
  state: string
  /** Why it does not serve, where this peer holds it and knows. */
  reason: string | null
  /** Median time of a small write, microseconds; null while not known. */
  write_us: number | null
  /** Placement groups that have a copy on it. */
  groups: number
  /** Of these, the ones of which no other copy is in sync. */
  only_copies: number
  stats: Record<string, number> | null
}

/** Of disks of other peers, as far as they told: used bytes, and the median time of a write. */
export interface Elsewhere {
  used: () => Iterable<[number, number]>
  writes: () => Iterable<[number, number]>
  seen: () => Promise<Observations>
  maxReplicasWithout: MaxReplicasQuery
  /** Of the peer that is asked. */
  selfId: () => number | null
  /** Why that one cannot read which disks it has; null: it can. */
  listFault: () => string | null
}

export class Disks {
  readonly #cluster: ClusterPort
  readonly #elsewhere: Elsewhere

  constructor(cluster: ClusterPort, elsewhere: Elsewhere) {
    this.#cluster = cluster
    this.#elsewhere = elsewhere
  }

  async scan(): Promise<BlockDevice[]> {
    const local = await this.#local()
    const found = await listBlockDevices()
    return found.map(one =>
      local.some(disk => disk.path === one.path)
        ? { ...one, refusal: 'it is a disk of this cluster' }
        : one,
    )
  }

  async list(): Promise<DiskView[]> {
    const [state, local] = await Promise.all([this.#cluster.state(), this.#local()])
    const known = this.#known(state, local)
    return state.disks.map(disk => diskView(known, disk))
  }

  async show(id: number): Promise<DiskView> {
    const [state, local] = await Promise.all([this.#cluster.state(), this.#local()])
    return diskView(this.#known(state, local), findDisk(state, id))
  }

  async add(wanted: NewDisk): Promise<DiskView> {
    if (!isAbsolute(wanted.path)) {
      throw new ShoalError('bad_request', `${wanted.path} is no absolute path`, {
        next: 'name the disk as the daemon sees it, for example /dev/nvme1n1',
      })
    }
    const own = (await this.#local()).find(disk => disk.path === wanted.path)
    if (own) {
      throw new ShoalError('exists', `${wanted.path} is a disk of this peer already`, {
        next: `shoal disk show ${own.disk_id}`,
      })
    }
    const there = await stat(wanted.path).catch(() => undefined)
    if (there && !there.isFile() && !there.isBlockDevice()) throw noDiskAtAll(wanted.path, there)
    const isThere = there !== undefined
    const isExisting = wanted.existing === true
    if (isThere && isExisting) return this.#bring(wanted.path)
    if (isThere) await this.#refuseWhatItHolds(wanted)
    else if (wanted.size === null || isExisting) throw noSuchDisk(wanted.path)
    // A file that is there is made longer, never shorter.
    if (!there || there.isFile()) checkDiskSize(Math.max(wanted.size ?? 0, there?.size ?? 0))
    const added = await this.#cluster.data.request('disk.add', {
      path: wanted.path,
      size: wanted.size,
      class: wanted.class ?? (await classOfPath(wanted.path)),
      wipe: wanted.wipe,
      existing: false,
      reserve: wanted.reserve === true,
    })
    this.#cluster.invalidate()
    return this.show(added.disk_id)
  }

  async #refuseWhatItHolds(wanted: NewDisk): Promise<void> {
    const probe = await this.#probe(wanted.path)
    const state = await this.#cluster.state()
    const known = probe.found && diskOfStore(state, probe.found)
    const here = (await this.#local()).find(one => one.disk_id === known?.id)
    const isCopy = here && !waitingStates.includes(here.state)
    if (!known || isCopy) return refuseProbe(wanted, probe)
    throw ownDisk(wanted.path, state, known, known.peer === this.#elsewhere.selfId())
  }

  /** After the cluster was restored from its disks, or where a disk of this peer has another path. */
  async #bring(path: string): Promise<DiskView> {
    const brought = { path, size: null, class: await classOfPath(path), wipe: false }
    const added = await this.#cluster.data.request('disk.add', { ...brought, existing: true })
    this.#cluster.invalidate()
    return this.show(added.disk_id)
  }

  async safeToRemove(id: number): Promise<RemoveCheck> {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#elsewhere.seen()])
    return safeToRemove(
      state,
      findDisk(state, id),
      availableDisks(state, seen),
      this.#elsewhere.maxReplicasWithout,
    )
  }

  /** Takes the disk out; its data is made anew elsewhere, and then the disk is forgotten. */
  async remove(id: number, how: RemovalOptions): Promise<DiskView> {
    const { state, disk } = await this.#removable(id, how)
    await this.#cluster.propose(setDisk(id, { state: 'out' }))
    return diskView(this.#known(state, await this.#local()), { ...disk, state: 'out' })
  }

  /** Refused as the removal itself would be; nothing is changed. */
  async checkRemoval(id: number, how: RemovalOptions): Promise<null> {
    await this.#removable(id, how)
    return null
  }

  async #removable(id: number, how: RemovalOptions) {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#elsewhere.seen()])
    const disk = findDisk(state, id)
    const there = availableDisks(state, seen)
    const left = availableDisksWithout([id], state, seen)
    const losses = assessRemoval(state, new Set([id]), left, this.#elsewhere.maxReplicasWithout)
    if (losses.lost > 0) {
      throw new ShoalError('would_lose_data', `disk ${id} holds the last copy of data`, {
        why: `${losses.lost} placement groups have no other copy that is in sync`,
        // As long as it serves, others can copy from it.
        next: there.has(id) ? `let it be left first: shoal disk drain ${id}` : lastReplicaAdvice,
        data: { ...losses },
      })
    }
    if (losses.stuck > 0 && !how.allow_degraded) {
      throw new ShoalError('would_lose_data', `without disk ${id} there are too few copies`, {
        why: `${losses.stuck} placement groups would stay short: no other disk may take their place`,
        next: `add a disk first, or accept it: shoal disk remove ${id} --allow-degraded`,
        data: { ...losses },
      })
    }
    if (losses.degraded > 0 && !how.force && !how.allow_degraded) {
      throw new ShoalError('busy', `disk ${id} holds data`, {
        why: `${losses.degraded} placement groups have a copy on it`,
        next:
          `let it be left first: shoal disk drain ${id}; ` +
          `or have the copies made anew: shoal disk remove ${id} --force`,
        data: { ...losses },
      })
    }
    return { state, disk }
  }

  #known(state: ClusterState, local: LocalDisk[]): Known {
    const used = new Map(this.#elsewhere.used())
    const writes = new Map(this.#elsewhere.writes())
    const { selfId, listFault } = this.#elsewhere
    const whyUnlisted = (peer: number) => (peer === selfId() ? listFault() : null)
    return { state, local, used, writes, held: countReplicas(state), whyUnlisted }
  }

  /** One that cannot be opened may be in use: by what, is said here. */
  async #probe(path: string): Promise<DiskProbe> {
    try {
      return await this.#cluster.data.request('disk.probe', { path })
    } catch (thrown) {
      const found = (await listBlockDevices().catch(() => [])).find(one => one.path === path)
      if (!found?.refusal) throw thrown
      throw new ShoalError('busy', `${path} cannot be added`, {
        why: found.refusal,
        next: 'choose another one: shoal disk scan',
      })
    }
  }

  #local(): Promise<LocalDisk[]> {
    return this.#cluster.data.request('disk.list', {})
  }
}

export function findDisk(state: ClusterState, id: number): DiskRecord {
  const disk = state.disks.find(one => one.id === id)
  if (disk) return disk
  throw new ShoalError('not_found', `there is no disk ${id}`, {
    next: 'shoal disk list names them all',
  })
}

interface Known {
  state: ClusterState
  local: LocalDisk[]
  /** Of disks of other peers. */
  used: ReadonlyMap<number, number>
  writes: ReadonlyMap<number, number>
  held: (disk: number) => ReplicaCounts
  whyUnlisted: (peer: number) => string | null
}

function diskView(known: Known, disk: DiskRecord): DiskView {
  const { state, local, used, writes, held } = known
  const here = local.find(one => one.disk_id === disk.id)
  const { pgs: groups, soleReplicas } = held(disk.id)
  return {
    id: disk.id,
    peer: peerName(state, disk.peer),
    path: disk.path,
    size: disk.size_bytes,
    used: here ? (here.stats.used_bytes ?? null) : (used.get(disk.id) ?? null),
    class: disk.class,
    weight: disk.weight,
    labels: disk.labels,
    reserve: disk.reserve_bytes,
    fill_factor: disk.fill_factor / 1024,
    state: stateOf(disk, here),
    reason: here ? (here.reason ?? null) : unlisted(known.whyUnlisted(disk.peer)),
    write_us: (here ? here.stats.write_us : writes.get(disk.id)) || null,
    groups,
    only_copies: soleReplicas,
    stats: here?.stats ?? null,
  }
}

function unlisted(why: string | null): string | null {
  return why && `its peer cannot read its list of disks (disks.json): ${why}`
}

/** Whoever holds the disk knows why it is down; what a person decided goes first. */
function stateOf(disk: DiskRecord, here: LocalDisk | undefined): string {
  const isOurs = disk.state === 'in' || disk.state === 'down'
  return isOurs && here && here.state !== 'open' ? here.state : disk.state
}

function diskOfStore(state: ClusterState, found: object): DiskRecord | undefined {
  const { cluster_id, disk_id, store_uuid } = found as Record<string, unknown>
  if (cluster_id !== state.cluster_id) return undefined
  return state.disks.find(disk => disk.id === disk_id && disk.store === store_uuid)
}

/** Its data may be all that is left: nobody is told how to destroy it before the cluster let go of it. */
function ownDisk(path: string, state: ClusterState, disk: DiskRecord, isOwn: boolean): ShoalError {
  const peer = peerName(state, disk.peer)
  const isAwaited = isOwn || state.missing?.includes(disk.id)
  return new ShoalError('refused', `${path} is disk ${disk.id} of this cluster`, {
    why: `it holds the data of disk ${disk.id}, which ${peer} had at ${disk.path}`,
    next: isAwaited
      ? `take it in as it is: shoal disk add ${path} --existing`
      : `put it back into ${peer}; if it is to be a new disk: shoal disk remove ${disk.id} first`,
  })
}

function refuseProbe(wanted: NewDisk, probe: DiskProbe): void {
  if (probe.refusal === null || (wanted.wipe && probe.found !== null)) return
  const isWipeable = probe.found !== null
  throw new ShoalError('refused', `${wanted.path} was not added`, {
    why: probe.refusal,
    next: isWipeable
      ? `to destroy what is on it: shoal disk add ${wanted.path} --wipe --confirm ${wanted.path}`
      : `choose another one (${formatSize(probe.size)} found here): shoal disk scan`,
    data: { found: probe.found },
  })
}

function noDiskAtAll(path: string, there: Stats): ShoalError {
  const what = there.isDirectory() ? 'a directory' : 'neither a block device nor a file'
  return new ShoalError('bad_request', `${path} is ${what}`, {
    next: 'shoal disk scan shows what is there; to make a file, say how large: --size 10GiB',
  })
}

function noSuchDisk(path: string): ShoalError {
  return new ShoalError('not_found', `there is no ${path} on this peer`, {
    next: 'shoal disk scan shows what is there; to make a file, say how large: --size 10GiB',
  })
}

async function classOfPath(path: string): Promise<DiskClass> {
  const found = await listBlockDevices().catch(() => [])
  return found.find(one => one.path === path)?.class ?? 'ssd'
}
