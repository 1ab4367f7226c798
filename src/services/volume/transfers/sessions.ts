// Owns the temporary exports of this peer's transfers. A transfer ends when its client ends it or
// disconnects; its exports are then deleted, and an incomplete receive is undone. The exports of an
// earlier control process are treated in the same way (docs/internals/formats/backup.md).

import type { Clock } from '../../../common/clock.ts'
import { repeatAdvised, ShoalError } from '../../../common/errors.ts'
import { invariant } from '../../../common/invariant.ts'
import type { Random } from '../../../common/random.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import type { ExportRecord, Undo } from '../../../data/state.ts'
import { openAttemptsMax } from '../../../state/exports/readers.ts'
import { transferOf } from '../../../state/exports/transfer-exports.ts'
import { beginStream, StreamUndo } from './stream-undo.ts'

/** Dependencies of `Sessions`. */
export interface SessionsInit {
  /** Path of the socket that NBD clients connect to. */
  socketPath: string
  /** Returns the ID of the local peer, or null while it belongs to no cluster. */
  selfId: () => number | null
  clock: Clock
  random: Random
}

interface Session {
  /** Runs before the exports are deleted, if the client has completed the transfer. */
  commit: () => Promise<void>
  cancelTimeout: () => void
  ended: PromiseWithResolvers<void>
}

/**
 * How long a transfer waits for its client to call `hold`. After that, the client is assumed to
 * have died.
 */
const holdTimeoutMs = 30_000

/** The running transfers of this peer. */
export class Sessions {
  readonly #cluster: ClusterPort
  readonly #init: SessionsInit
  readonly #streams: StreamUndo
  readonly #open = new Map<string, Session>()
  /** The transfers that are being set up or committed. `sweep` leaves them alone. */
  readonly #busy = new Set<string>()
  readonly #releases = new Map<string, Promise<void>>()

  constructor(cluster: ClusterPort, init: SessionsInit) {
    this.#cluster = cluster
    this.#init = init
    this.#streams = new StreamUndo(cluster, init.clock, init.selfId)
  }

  /**
   * Starts a transfer and returns its ID. `prepare` creates its exports, and may return the step
   * that commits it. If `prepare` throws or `signal` aborts, the transfer is released.
   */
  async begin(
    signal: AbortSignal,
    prepare: (id: string) => Promise<Session['commit'] | undefined>,
  ): Promise<string> {
    const id = this.#init.random.hex(8)
    await this.#whileBusy(id, async () => {
      const commit = (await prepare(id)) ?? (() => Promise.resolve())
      if (signal.aborted) throw endedError()
      const cancelTimeout = this.#init.clock.after(holdTimeoutMs, () => this.#abandon(id))
      this.#open.set(id, { commit, cancelTimeout, ended: Promise.withResolvers() })
    })
    return id
  }

  /** Runs `work` as a transfer of this process, and deletes its exports afterwards. */
  async run<T>(signal: AbortSignal, work: (id: string) => Promise<T>): Promise<T> {
    signal.throwIfAborted()
    const id = this.#init.random.hex(8)
    const result = await this.#whileBusy(id, () => work(id))
    await this.#release(id)
    return result
  }

  /** Resolves when a transfer has ended. */
  async ended(id: string): Promise<void> {
    await this.#open.get(id)?.ended.promise
  }

  /**
   * Keeps a transfer alive until `signal` aborts, and resolves when it has ended.
   * @throws ShoalError `not_found` if it has ended before.
   */
  async hold(id: string, signal: AbortSignal): Promise<void> {
    const session = this.#open.get(id)
    if (!session) throw endedError()
    session.cancelTimeout()
    signal.addEventListener('abort', () => this.#abandon(id))
    if (signal.aborted) this.#abandon(id)
    await session.ended.promise
  }

  /**
   * Ends a transfer, and commits it first if it `isComplete`.
   * @throws ShoalError `not_found` if it has ended before; the errors of the commit.
   */
  async end(id: string, isComplete: boolean): Promise<void> {
    const session = this.#open.get(id)
    if (!session) throw endedError()
    this.#open.delete(id)
    session.cancelTimeout()
    try {
      if (isComplete) await this.#whileBusy(id, session.commit)
      await this.#release(id)
    } finally {
      session.ended.resolve()
    }
  }

  /**
   * Releases the temporary exports of this peer that belong to no running transfer, and undoes
   * their streams.
   */
  async sweep(): Promise<void> {
    const ids = (await this.#records()).flatMap(one => transferOf(one) ?? [])
    const isOrphan = (id: string) => !this.#open.has(id) && !this.#busy.has(id)
    await Promise.all([
      ...this.#releases.values(),
      ...ids.filter(isOrphan).map(id => this.#release(id)),
    ])
    await this.#streams.sweep()
  }

  /**
   * Exports a volume or a reader for the transfer `id`, and returns the ID of the export. With `undo`,
   * the same commit marks the volume as incomplete.
   */
  async export(id: string, volume: number, undo: Undo | null = null): Promise<number> {
    const peer = this.#init.selfId()!
    const creation: Command = {
      type: 'create_export',
      volume,
      peer,
      endpoint: { type: 'nbd_unix', path: this.#init.socketPath },
      owner: { type: 'transfer', id, undo },
    }
    await this.#cluster.change(state => [
      ...(undo ? beginStream(state, volume, peer, undo) : []),
      creation,
    ])
    const found = (await this.#records()).findLast(
      one => one.volume === volume && transferOf(one) === id,
    )
    if (!found) throw endedError()
    return found.id
  }

  /** Exports a snapshot for the transfer `id`, which also prevents its deletion. */
  async exportSnapshot(id: string, volume: number, snapshot: number): Promise<void> {
    const peer = this.#init.selfId()!
    for (let attempt = 1; ; attempt++) {
      await this.#cluster.change(() => ({ type: 'open_snapshot', volume, snapshot, peer }))
      const { readers } = await this.#cluster.state()
      const reader = readers.find(one => one.reader === peer && one.parent?.snapshot === snapshot)
      if (reader && (await unlessNotFound(this.export(id, reader.id))) !== undefined) return
      if (attempt === openAttemptsMax) throw endedError()
    }
  }

  async #whileBusy<T>(id: string, work: () => Promise<T>): Promise<T> {
    invariant(!this.#busy.has(id), 'a transfer takes one step at a time')
    this.#busy.add(id)
    try {
      return await work()
    } catch (thrown) {
      // A release that fails is repeated by `sweep`.
      await this.#release(id).catch(() => undefined)
      throw thrown
    } finally {
      this.#busy.delete(id)
    }
  }

  #abandon(id: string): void {
    if (this.#open.has(id)) this.end(id, false).catch(() => undefined)
  }

  #release(id: string): Promise<void> {
    const running =
      this.#releases.get(id) ?? this.#deleteExports(id).finally(() => this.#releases.delete(id))
    this.#releases.set(id, running)
    return running
  }

  /**
   * Deletes the exports newest first. The export that describes the undo is thus the last one of
   * its volume, and the base snapshot stays exported until the rollback is done.
   */
  async #deleteExports(id: string): Promise<void> {
    const records = (await this.#records()).filter(one => transferOf(one) === id)
    for (const record of records.sort((one, other) => other.id - one.id)) {
      const { owner, volume, peer } = record
      const undo = owner.type === 'transfer' ? owner.undo : null
      const deletion = this.#cluster.change(state => [
        // Release 3.0 has recorded its undo only in the export.
        ...(undo ? beginStream(state, volume, peer, undo) : []),
        { type: 'delete_export', export: record.id } as const,
      ])
      await unlessNotFound(deletion)
      if (undo) await this.#streams.undo(volume)
    }
  }

  async #records(): Promise<ExportRecord[]> {
    const self = this.#init.selfId()
    return (await this.#cluster.state()).exports.filter(one => one.peer === self)
  }
}

async function unlessNotFound<T>(work: Promise<T>): Promise<T | undefined> {
  try {
    return await work
  } catch (thrown) {
    if (thrown instanceof ShoalError && thrown.code === 'not_found') return undefined
    throw thrown
  }
}

/** The error for a transfer that was ended by something other than its client. */
export function endedError(): ShoalError {
  return new ShoalError('not_found', 'the transfer was interrupted', {
    why: 'the daemon restarted, or another peer took the volume over',
    next: 'run the command again',
    data: repeatAdvised,
  })
}
