// Implements the daemon's side of `shoal snapshot diff`, `send` and `receive`. It validates each
// request and prepares temporary exports. The command itself moves the data through them.
import { formatInterval } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { checkName } from '../../common/names.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { refuseIfAttached, refuseIfPeerRemoved } from '../../data/held-elsewhere.ts'
import { findSnapshot, findVolume } from '../../data/lookups.ts'
import {
  type ClusterState,
  isActive,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../data/state.ts'
import { refuseIfReceiving, transferOf } from '../../data/transfer-exports.ts'
import { type ChangedRange, native, unwrap } from '../../native.ts'
import { cutGroup } from '../snapshots/cut.ts'
import { scheduledPrefix } from '../snapshots/housekeeping.ts'
import { readIndexUsage, refuseFullIndex } from '../snapshots/space.ts'
import type { Volumes } from '../volumes.ts'
import { endedError, Sessions, type SessionsInit } from './sessions.ts'

/** Dependencies of `Transfers`. */
export interface TransfersInit extends SessionsInit {
  volumes: Pick<Volumes, 'create' | 'resize'>
}

/** A snapshot, and the earlier one of the same volume with which it is compared, if any. */
export interface Source {
  volume: string
  from: string | null
  to: string
}

/** The header of a stream, and the volume that receives it. `size` is in bytes. */
export interface Target extends Source {
  size: number
  /** The policy and block size apply only to a volume that a full stream creates. */
  policy: string | null
  block_size: 512 | 4096
}

/** A transfer that waits for its client. */
export interface TransferView {
  id: string
  /** The NBD socket, and the name of the export on it. */
  socket: string
  export: string
}

/** One page of changed ranges. `next` is the offset of the next page, or null after the last. */
export interface DiffView {
  size: number
  ranges: ChangedRange[]
  next: number | null
}

const blockBytes = 4096
/** A failure to take the end snapshot discards the whole stream, so it is worth a long wait. */
const cutTimeoutMs = 120_000

/** The transfer service. */
export class Transfers {
  readonly sessions: Sessions
  readonly #cluster: ClusterPort
  readonly #init: TransfersInit

  constructor(cluster: ClusterPort, init: TransfersInit) {
    this.#cluster = cluster
    this.#init = init
    this.sessions = new Sessions(cluster, init)
  }

  /**
   * Lists at most `page.limit` changed ranges, from the byte `page.offset` on. Without a base, they
   * are the ranges that hold data. Throws like `send`.
   */
  async diff(
    source: Source,
    page: { offset: number; limit: number },
    signal: AbortSignal,
  ): Promise<DiffView> {
    const size = findSource(await this.#cluster.state(), source).to.size_bytes
    const { id, export: name } = await this.send(source, signal)
    const held = this.sessions.hold(id, signal)
    try {
      const found = await this.#changes(name, source.from, page.offset, page.limit + 1, signal)
      return { size, ranges: found.slice(0, page.limit), next: found[page.limit]?.offset ?? null }
    } finally {
      await Promise.allSettled([this.sessions.end(id, true), held])
    }
  }

  /**
   * Exports a snapshot for reading. Neither it nor its base can be deleted until the transfer ends.
   * @throws ShoalError `not_found`; `conflict` unless the snapshot descends from the base.
   */
  async send(source: Source, signal: AbortSignal): Promise<TransferView> {
    const state = await this.#cluster.state()
    refuseIfPeerRemoved(state, this.#init.selfId())
    const { volume, from, to } = findSource(state, source)
    const id = await this.sessions.begin(signal, async id => {
      for (const snapshot of new Set([from ?? to, to]))
        await this.sessions.exportSnapshot(id, volume.id, snapshot.id)
      return undefined
    })
    return { id, socket: this.#init.socketPath, export: `${volume.name}@${to.name}` }
  }

  /**
   * Exports a volume for a stream. Completing the transfer takes the end snapshot.
   * @throws ShoalError `exists` for the end snapshot, or the volume of a full stream; `not_found`
   *   for the volume or base of an incremental one; `conflict` if the volume differs from that
   *   base; `busy` if it is in use; `no_space` if an index is too full for the end snapshot.
   */
  async receive(target: Target, signal: AbortSignal): Promise<TransferView> {
    checkName('snapshot', target.to)
    // A retry must not fail because the previous attempt is still being undone.
    await this.sessions.sweep()
    refuseIfPeerRemoved(await this.#cluster.state(), this.#init.selfId())
    const size = Math.ceil(target.size / blockBytes) * blockBytes
    const id = await this.sessions.begin(signal, async id => {
      const prepared = await (target.from === null
        ? this.#createTarget(id, { ...target, size })
        : this.#lockTarget(id, { ...target, size }, target.from, signal))
      return () => this.#takeSnapshot(id, prepared, target.to)
    })
    return { id, socket: this.#init.socketPath, export: target.volume }
  }

  /** Creates the volume of a full stream, and returns the ID of its export. */
  async #createTarget(id: string, target: Target): Promise<number> {
    const { volume: name, size, policy, block_size, to } = target
    if ((await this.#cluster.state()).volumes.some(one => isActive(one) && one.name === name)) {
      throw new ShoalError('exists', `volume ${name} already exists`, {
        why: 'this is a full stream, which creates its volume',
        next: 'receive it under another name, or send an incremental stream with --from',
      })
    }
    const volume = await this.#init.volumes.create({ name, size, policy, block_size })
    const armed = await this.sessions.export(id, volume.id, { base: null, to })
    await this.#refuseFullIndex(await this.#ownedVolume(id, armed))
    return armed
  }

  /** Reserves and checks the volume of an incremental stream, and returns the ID of its export. */
  async #lockTarget(
    id: string,
    target: Target,
    from: string,
    signal: AbortSignal,
  ): Promise<number> {
    const state = await this.#cluster.state()
    const volume = findTarget(state, target, from)
    await this.#refuseFullIndex(volume)
    // The newest snapshot of the chain has the same content as the base, if the check below passes.
    const base = chainOf(volume, volume.tree.top).at(-1)!
    await this.sessions.exportSnapshot(id, volume.id, base.id)
    // The first export only keeps other users away. An undo before the check could destroy data.
    const lock = await this.sessions.export(id, volume.id)
    const locked = await this.#ownedVolume(id, lock)
    const isSameChain = chainOf(locked, locked.tree.top).some(one => one.id === base.id)
    if (!isSameChain || (await this.#changes(volume.name, from, 0, 1, signal)).length > 0)
      throw changedError(volume.name, from)
    if (target.size > locked.size_bytes) await this.#init.volumes.resize(volume.name, target.size)
    await this.#ownedVolume(id, lock)
    const armed = await this.sessions.export(id, volume.id, { base: base.id, to: target.to })
    await this.#cluster.propose({ type: 'delete_export', export: lock })
    return armed
  }

  async #refuseFullIndex({ policy }: VolumeRecord): Promise<void> {
    refuseFullIndex(await this.#cluster.state(), policy, await readIndexUsage(this.#cluster))
  }

  async #takeSnapshot(id: string, exportId: number, name: string): Promise<void> {
    const snapshots = [{ volume: (await this.#ownedVolume(id, exportId)).id, name }]
    await cutGroup(
      this.#cluster,
      { type: 'begin_snapshots', snapshots, keep_ms: null, lock_ms: null, schedule_ms: null },
      { clock: this.#init.clock, timeoutMs: cutTimeoutMs, signal: new AbortController().signal },
    )
  }

  /** Returns the volume of an export of the transfer `id`, if that is its only user. */
  async #ownedVolume(id: string, exportId: number): Promise<VolumeRecord> {
    const state = await this.#cluster.state(0)
    const own = state.exports.find(one => one.id === exportId)
    const volume = state.volumes.find(one => one.id === own?.volume)
    if (!volume) throw endedError()
    const all = state.exports.filter(one => one.volume === volume.id)
    const isAlone = all.every(one => transferOf(one) === id)
    if (isAlone && volume.attachments.every(one => one.via === 'export')) return volume
    throw new ShoalError('busy', `${volume.name} was attached or exported during the receive`, {
      next: 'release the volume, and run the command again',
    })
  }

  async #changes(
    name: string,
    base: string | null,
    offset: number,
    limit: number,
    signal: AbortSignal,
  ): Promise<ChangedRange[]> {
    const transfer = new (native().Transfer)()
    signal.addEventListener('abort', () => transfer.close())
    if (signal.aborted) transfer.close()
    const changes = transfer.changes({ socket: this.#init.socketPath, name }, base, offset, limit)
    return unwrap(await changes.finally(() => transfer.close()))
  }
}

/** Returns the snapshots whose content lies beneath `layer` or in it, oldest first. */
function chainOf(volume: VolumeRecord, layer: number): SnapshotRecord[] {
  const chain = new Set([layer])
  for (const { id, base } of volume.tree.layers.toReversed())
    if (chain.has(id) && base !== null) chain.add(base)
  return snapshotsOf(volume).filter(one => chain.has(one.layer))
}

function findSource(state: ClusterState, source: Source) {
  const volume = findVolume(state, source.volume)
  const find = (name: string) => findSnapshot(state, `${volume.name}@${name}`).snapshot
  const from = source.from === null ? null : find(source.from)
  const to = find(source.to)
  if (from === null || chainOf(volume, to.layer).includes(from)) return { volume, from, to }
  throw new ShoalError('conflict', `${volume.name}@${to.name} does not descend from ${from.name}`, {
    why:
      from.id > to.id
        ? `${from.name} is the newer snapshot`
        : `the volume was rolled back to a snapshot before ${from.name}`,
    next: `choose an earlier snapshot as the base: shoal snapshot list ${volume.name}`,
  })
}

function findTarget(state: ClusterState, target: Target, from: string): VolumeRecord {
  const volume = state.volumes.find(one => isActive(one) && one.name === target.volume)
  if (!volume) {
    throw new ShoalError('not_found', `volume ${target.volume} does not exist`, {
      why: `this is an incremental stream, which applies to the snapshot ${from}`,
      next: 'receive the full stream first',
    })
  }
  refuseScheduledName(volume, target.to)
  if (snapshotsOf(volume).some(one => one.name === target.to)) {
    throw new ShoalError('exists', `snapshot ${volume.name}@${target.to} already exists`, {
      next: 'continue with the next stream, or give the end snapshot another name with VOLUME@NAME',
    })
  }
  const base = snapshotsOf(volume).find(one => one.name === from)
  if (!base) {
    throw new ShoalError('not_found', `snapshot ${volume.name}@${from} does not exist`, {
      why: 'it is the base of this incremental stream',
      next: 'receive the earlier streams first; if the base has another name here, add --from NAME',
    })
  }
  refuseIfReceiving(state, volume)
  refuseIfAttached(state, volume)
  if (!chainOf(volume, volume.tree.top).includes(base)) throw changedError(volume.name, from)
  return volume
}

/** A snapshot that the target's own schedule took would pass for the base of the next stream. */
function refuseScheduledName(volume: VolumeRecord, to: string): void {
  const { name, schedules } = volume
  const why = "it would be mistaken for the sender's snapshot of that name, which has other content"
  const schedule = schedules.find(one => to.startsWith(scheduledPrefix(one.every_ms)))
  if (schedule) {
    throw new ShoalError('conflict', `a schedule of ${name} also takes a snapshot named ${to}`, {
      why,
      next: `shoal snapshot schedule remove ${name} --every ${formatInterval(schedule.every_ms)}`,
    })
  }
  if (!snapshotsOf(volume).some(one => one.name === to && one.schedule_ms !== null)) return
  throw new ShoalError('conflict', `${name}@${to} was taken by a schedule, and not received`, {
    why,
    next: `unless the stream was sent from this volume: shoal snapshot delete ${name}@${to}`,
  })
}

function changedError(volume: string, base: string): ShoalError {
  return new ShoalError('conflict', `${volume} has changed since the snapshot ${base}`, {
    why: 'an incremental stream applies only to the exact content of its base',
    next: `to discard those changes: shoal snapshot rollback ${volume}@${base}`,
  })
}
