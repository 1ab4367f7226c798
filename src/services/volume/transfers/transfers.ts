// Implements the daemon's side of `shoal snapshot diff`, `digest`, `send` and `receive`. It validates
// each request and prepares temporary exports. A stream passes through them in the command itself.

import type { Static } from 'typebox'
import { repeatAdvised, ShoalError } from '../../../common/errors.ts'
import { importLabel } from '../../../common/labels.ts'
import { checkName, parseSnapshotName } from '../../../common/names.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import {
  type ClusterState,
  isActive,
  isEncrypted,
  snapshotsOf,
  type VolumeRecord,
} from '../../../data/state.ts'
import { native, type Transfer, type TransferExport, unwrap } from '../../../native.ts'
import { countLosses } from '../../../state/documents/accepted-loss.ts'
import { refuseIfPeerRemoved } from '../../../state/exports/held-elsewhere.ts'
import { canonicalName } from '../../../state/exports/held-names.ts'
import { transferOf } from '../../../state/exports/transfer-exports.ts'
import { plaintextError } from '../../../state/keys.ts'
import { exportsOfVolume, findVolume, volumeWithId } from '../../../state/lookups.ts'
import { cutGroup, newIdentity } from '../snapshots/cut.ts'
import { readIndexUsage, refuseFullIndex } from '../snapshots/space.ts'
import type { Volumes } from '../volumes.ts'
import { completeImport, cutTimeoutMs, snapshotImport } from './partial-volume.ts'
import type { DiffSchema, DigestSchema } from './schemas.ts'
import { endedError, Sessions, type SessionsInit } from './sessions.ts'
import {
  chainOf,
  changedError,
  findSource,
  findTarget,
  findUnfinishedImport,
  type Identities,
  type Source,
  type Target,
} from './stream-ends.ts'
import { endStream } from './stream-undo.ts'

/** Dependencies of `Transfers`. */
export interface TransfersInit extends SessionsInit {
  volumes: Pick<Volumes, 'create' | 'resize'>
}

/** A transfer that waits for its client. */
export interface TransferView {
  id: string
  /** The NBD socket, and the name of the export on it. */
  socket: string
  export: string
}

/** The digest of a snapshot's content (docs/internals/formats/backup.md). `size` is in bytes. */
export type DigestView = Static<typeof DigestSchema>

/** One page of changed ranges. `next` is the offset of the next page, or null after the last. */
export type DiffView = Static<typeof DiffSchema>

/** The service that compares, sends and receives snapshots. */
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
    const found = unwrap(
      await this.#read(source, signal, (transfer, exported) =>
        transfer.changes(exported, source.from, page.offset, page.limit + 1),
      ),
    )
    return { size, ranges: found.slice(0, page.limit), next: found[page.limit]?.offset ?? null }
  }

  /**
   * Reads the snapshot `VOLUME@NAME` and returns its digest. `isRaw` selects the SHA-256 of the whole
   * image, whose cost follows the size and not the data. Throws like `send`.
   */
  async digest(name: string, isRaw: boolean, signal: AbortSignal): Promise<DigestView> {
    const { volume, snapshot } = parseSnapshotName(name)
    const source = { volume, from: null, to: snapshot }
    const { identity, size_bytes: size } = findSource(await this.#cluster.state(), source).to
    const { sha256 } = unwrap(
      await this.#read(source, signal, (transfer, exported) => transfer.digest(exported, isRaw)),
    )
    return { name, identity, size, algorithm: isRaw ? 'sha256' : 'sparse-sha256', digest: sha256 }
  }

  /**
   * Checks that a snapshot may be sent without `--decrypt`.
   * @throws ShoalError `refused` if the snapshot is encrypted, which its stream would not be.
   */
  async refuseEncrypted(source: Source): Promise<void> {
    const { volume } = findSource(await this.#cluster.state(), source)
    if (isEncrypted(volume)) throw plaintextError(volume.name, 'its stream')
  }

  /**
   * Returns the first byte from `offset` on that holds data in a volume that is not in use, or null,
   * and its first `startBytes`. The result stays true while the volume has the returned generation.
   * @throws ShoalError `busy` if the volume is attached or exported meanwhile.
   */
  findData(
    volume: number,
    offset: number,
    startBytes: number,
    signal: AbortSignal,
  ): Promise<{ offset: number | null; start: Buffer; generation: number }> {
    return this.sessions.run(signal, async id => {
      const lock = await this.sessions.export(id, volume)
      const locked = await this.#ownedVolume(id, lock)
      const exported = this.#exportOf(canonicalName(locked))
      const firstRange = (transfer: Transfer) => transfer.changes(exported, null, offset, 1)
      const [first] = unwrap(await withTransfer(signal, firstRange))
      const start = unwrap(await withTransfer(signal, one => one.readStart(exported, startBytes)))
      await this.#ownedVolume(id, lock)
      // The end of this attachment raises the generation once.
      return { offset: first?.offset ?? null, start, generation: locked.generation + 1 }
    })
  }

  /**
   * Returns whether a volume holds no data. Unlike `Volumes.isBlank`, it asks the head, because a
   * restricted client cannot ask the disks.
   */
  async isBlank(name: string, signal: AbortSignal): Promise<boolean> {
    const state = await this.#cluster.state()
    const volume = findVolume(state, name)
    const exported = this.#exportOf(canonicalName(volume))
    return this.sessions.run(signal, async id => {
      await this.sessions.export(id, volume.id)
      const firstRange = (transfer: Transfer) => transfer.changes(exported, null, 0, 1)
      return unwrap(await withTransfer(signal, firstRange)).length === 0
    })
  }

  /** Runs `work` on a temporary export of a snapshot. */
  async #read<T>(
    source: Source,
    signal: AbortSignal,
    work: (transfer: Transfer, exported: TransferExport) => Promise<T>,
  ): Promise<T> {
    const { id, export: name } = await this.send(source, signal)
    const held = this.sessions.hold(id, signal)
    try {
      return await withTransfer(signal, transfer => work(transfer, this.#exportOf(name)))
    } finally {
      await Promise.allSettled([this.sessions.end(id, true), held])
    }
  }

  /**
   * Exports a snapshot for reading. Neither it nor its base can be deleted until the transfer ends.
   * @throws ShoalError `not_found`; `conflict` unless the snapshot descends from the base.
   */
  async send(
    source: Source,
    signal: AbortSignal,
  ): Promise<TransferView & { identities: Identities; block_size: number }> {
    const state = await this.#cluster.state()
    refuseIfPeerRemoved(state, this.#init.selfId())
    const { volume, from, to } = findSource(state, source)
    const id = await this.sessions.begin(signal, async id => {
      for (const snapshot of new Set([from ?? to, to]))
        await this.sessions.exportSnapshot(id, volume.id, snapshot.id)
      return () => this.#refuseLossSince(state, volume)
    })
    return {
      id,
      socket: this.#init.socketPath,
      export: canonicalName({ name: `${volume.name}@${to.name}`, id: to.id }),
      identities: { from: from?.identity ?? null, to: to.identity },
      block_size: volume.block_size,
    }
  }

  /**
   * Exports a volume for a stream. Completing the transfer takes the end snapshot. The result
   * names the base, which a Shoal stream finds by its identity.
   * @throws ShoalError `exists` for the end snapshot, or the volume of a full stream; `not_found`
   *   for the volume or base of an incremental one; `conflict` if the volume differs from that
   *   base; `busy` if it is in use; `no_space` if an index is too full for the end snapshot.
   */
  async receive(
    target: Target,
    signal: AbortSignal,
  ): Promise<TransferView & { from: string | null }> {
    checkName('snapshot', target.to)
    if (target.identities && (target.identities.from === null) !== (target.from === null))
      throw new ShoalError('bad_request', 'from and identities.from must be given together')
    // A retry must not fail because the previous attempt is still being undone.
    await this.sessions.sweep()
    const state = await this.#cluster.state()
    refuseIfPeerRemoved(state, this.#init.selfId())
    const found = target.from === null ? null : findTarget(state, target, target.from)
    const blockSize = found?.volume.block_size ?? target.block_size
    const size = Math.ceil(target.size / blockSize) * blockSize
    if (found && target.encrypt && !isEncrypted(found.volume)) {
      throw new ShoalError('conflict', `${target.volume} is not encrypted`, {
        next: 'omit --encrypt, or receive a full stream into a new volume',
      })
    }
    let name = ''
    const id = await this.sessions.begin(signal, async id => {
      const prepared = await (found === null
        ? this.#createTarget(id, { ...target, size })
        : this.#lockTarget(id, { ...target, size }, found, signal))
      const volume = await this.#ownedVolume(id, prepared)
      name = canonicalName(volume)
      return async () => {
        await this.#refuseLossSince(state, volume)
        await this.#takeSnapshot(id, prepared, target)
        await this.#cluster.change(now => endStream(now, ownedVolume(now, id, prepared).id))
      }
    })
    return {
      id,
      socket: this.#init.socketPath,
      export: name,
      from: found?.base.name ?? null,
    }
  }

  /**
   * Exports the volume of an unfinished import for writing. Completing the transfer takes the `snapshot`,
   * and gives the volume its final name. Its content stays however the transfer ends.
   * @throws ShoalError `not_found`; `conflict` for any other volume; `busy` if it is in use.
   */
  async continueImport(
    { volume: name, snapshot }: { volume: string; snapshot?: string | undefined },
    signal: AbortSignal,
  ): Promise<TransferView & { size: number }> {
    await this.sessions.sweep()
    const state = await this.#cluster.state()
    refuseIfPeerRemoved(state, this.#init.selfId())
    const volume = findUnfinishedImport(state, name)
    if (snapshot !== undefined) checkName('snapshot', snapshot)
    const id = await this.sessions.begin(signal, async id => {
      const lock = await this.sessions.export(id, volume.id)
      await this.#ownedVolume(id, lock)
      return async () => {
        const context = { ...this.#init, cluster: this.#cluster }
        if (snapshot !== undefined)
          await snapshotImport(context, await this.#ownedVolume(id, lock), snapshot)
        await this.#cluster.change(async now =>
          completeImport(now, await this.#ownedVolume(id, lock)),
        )
      }
    })
    const exported = canonicalName(volume)
    return { id, socket: this.#init.socketPath, export: exported, size: volume.size_bytes }
  }

  /** Creates the volume of a full stream, and returns the ID of its export. */
  async #createTarget(id: string, target: Target): Promise<number> {
    const { volume: name, size, policy, block_size, encrypt, to } = target
    if ((await this.#cluster.state()).volumes.some(one => isActive(one) && one.name === name)) {
      throw new ShoalError('exists', `volume ${name} already exists`, {
        why: 'this is a full stream or an import, which creates its volume',
        next: 'choose another name; to update a received copy, send an incremental stream with --from',
      })
    }
    const labels = { [importLabel]: name }
    const wanted = { name, size, policy, block_size, encrypt, labels }
    const volume = await this.#init.volumes.create(wanted)
    const armed = await this.sessions.export(id, volume.id, { base: null, to })
    await this.#refuseFullIndex(await this.#ownedVolume(id, armed))
    return armed
  }

  /** Reserves and checks the volume of an incremental stream, and returns the ID of its export. */
  async #lockTarget(
    id: string,
    target: Target,
    { volume, base: from }: ReturnType<typeof findTarget>,
    signal: AbortSignal,
  ): Promise<number> {
    await this.#refuseFullIndex(volume)
    // The newest snapshot of the chain has the same content as the base, if the check below passes.
    const base = chainOf(volume, volume.tree.top).at(-1)!
    await this.sessions.exportSnapshot(id, volume.id, base.id)
    // The first export only keeps other users away. An undo before the check could destroy data.
    const lock = await this.sessions.export(id, volume.id)
    const locked = await this.#ownedVolume(id, lock)
    const isSameChain = chainOf(locked, locked.tree.top).some(one => one.id === base.id)
    // The comparison names its base, and until now another snapshot could have taken that name.
    const isSameBase = snapshotsOf(locked).some(one => one.id === from.id)
    const exported = this.#exportOf(canonicalName(locked))
    const firstChange = (transfer: Transfer) => transfer.changes(exported, from.name, 0, 1)
    if (!isSameChain || !isSameBase || unwrap(await withTransfer(signal, firstChange)).length > 0)
      throw changedError(volume.name, from.name)
    if (target.size > locked.size_bytes) await this.#init.volumes.resize(volume.name, target.size)
    await this.#ownedVolume(id, lock)
    const armed = await this.sessions.export(id, volume.id, { base: base.id, to: target.to })
    await this.#cluster.change(() => ({ type: 'delete_export', export: lock }))
    return armed
  }

  /** Fails a transfer if the operator has accepted a loss in its volume since the state `start`. */
  async #refuseLossSince(start: ClusterState, { id, name }: VolumeRecord): Promise<void> {
    if (countLosses(await this.#cluster.state(0), [id]) === countLosses(start, [id])) return
    throw new ShoalError('conflict', `${name} may have lost data during the transfer`, {
      why: 'a recovery has run meanwhile',
      next: 'discard this copy, and copy a new snapshot without --from',
    })
  }

  async #refuseFullIndex({ policy }: VolumeRecord): Promise<void> {
    refuseFullIndex(await this.#cluster.state(), policy, await readIndexUsage(this.#cluster))
  }

  async #takeSnapshot(id: string, exportId: number, { to, identities }: Target): Promise<void> {
    const identity = identities?.to ?? newIdentity(this.#init.random)
    const snapshots = [{ volume: (await this.#ownedVolume(id, exportId)).id, name: to, identity }]
    // Once the export has gone, the stream may have been undone, and the snapshot would have the base's content.
    const whileOwned = (state: ClusterState) => {
      ownedVolume(state, id, exportId)
      return []
    }
    await cutGroup(
      this.#cluster,
      { type: 'begin_snapshots', snapshots, keep_ms: null, lock_ms: null, schedule_ms: null },
      { clock: this.#init.clock, timeoutMs: cutTimeoutMs, signal: new AbortController().signal },
      whileOwned,
    )
  }

  async #ownedVolume(id: string, exportId: number): Promise<VolumeRecord> {
    return ownedVolume(await this.#cluster.state(0), id, exportId)
  }

  #exportOf(name: string): TransferExport {
    return { socket: this.#init.socketPath, name }
  }
}

/** Returns the volume of an export of the transfer `id`, if that is its only user. */
function ownedVolume(state: ClusterState, id: string, exportId: number): VolumeRecord {
  const own = state.exports.find(one => one.id === exportId)
  const volume = own && volumeWithId(state, own.volume)
  if (!volume) throw endedError()
  const isAlone = exportsOfVolume(state, volume.id).every(one => transferOf(one) === id)
  if (isAlone && volume.attachments.every(one => one.via === 'export')) return volume
  throw new ShoalError('busy', `${volume.name} was attached or exported meanwhile`, {
    next: 'release the volume, and run the command again',
    data: repeatAdvised,
  })
}

/** Runs `work` in the addon, and cancels it when `signal` aborts. */
function withTransfer<T>(
  signal: AbortSignal,
  work: (transfer: Transfer) => Promise<T>,
): Promise<T> {
  const transfer = new (native().Transfer)()
  signal.addEventListener('abort', () => transfer.close())
  if (signal.aborted) transfer.close()
  return work(transfer).finally(() => transfer.close())
}
