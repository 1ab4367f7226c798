// Exports backups read-only over NBD (docs/internals/backups.md). The commands write the documents, and a
// loop gives each export of this peer its socket, also after a restart of the daemon.

import { join } from 'node:path'
import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import type { Loop, Loops } from '../../../common/loop.ts'
import { currentBoot } from '../../../common/os/boot.ts'
import { deletionCheckMs } from '../../../common/os/unix-socket.ts'
import { systemRandom } from '../../../common/random.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import { type BackupExport, backupExports } from '../../../state/documents/backup-exports.ts'
import { nbdUri } from '../../volume/nbd-uri.ts'
import { type Archive, type Chain, linksOf } from '../backups/format/archive.ts'
import { type BackupId, fullName, idOf } from '../backups/format/layout.ts'
import { DamageLog } from '../backups/history/damage.ts'
import type { BackupSelector } from '../backups/history/selection.ts'
import {
  damagedError,
  describeDamage,
  refuseWrongContent,
} from '../backups/restoring/restore-steps.ts'
import type { StoredBackups } from '../backups/stored-backups.ts'
import type { Targets } from '../backups/targets/targets.ts'
import type { SiteContext } from '../jobs/job.ts'
import { BackupImage } from './image.ts'
import type { BackupExportSchema } from './schemas.ts'
import { BackupSocket } from './socket.ts'

/** The most backups that one peer exports at a time. Each export can take 256 MiB of memory. */
const exportsPerPeerMax = 8
const errorLengthMax = 400
const retryMs = 5_000

/** An exported backup. */
export type BackupExportView = Static<typeof BackupExportSchema>

/** Where the sockets of exported backups are created. */
export interface BackupSockets {
  backupSocketDir: string
  /** Gives a socket to the group of the users who may read exports. */
  shareSocket: (path: string) => Promise<void>
}

/** A backup to export. With `mounted_at`, the export belongs to the mount at that directory. */
export interface NewBackupExport extends BackupSelector {
  mounted_at?: string
}

/** The exports of backups, and the sockets of those on this peer. */
export class BackupExports {
  readonly #context: SiteContext & BackupSockets
  readonly #targets: Targets
  readonly #backups: StoredBackups
  readonly #sockets = new Map<string, { socket: BackupSocket; isReady: Promise<void> }>()
  /** Why a read of each export has failed. The loop copies that into its document. */
  readonly #errors = new Map<string, string>()
  #loop: Loop | undefined

  constructor(context: SiteContext & BackupSockets, targets: Targets, backups: StoredBackups) {
    this.#context = context
    this.#targets = targets
    this.#backups = backups
  }

  /**
   * Exports a backup on this peer, unless it has done so already. It chooses the backup as a restore does.
   * @throws ShoalError `not_found`; `unavailable` on a peer that is no voter; `would_lose_data` if a manifest
   *   is lost or a test restore has failed; `busy` if this peer has too many exports.
   */
  async create(
    wanted: NewBackupExport,
  ): Promise<BackupExportView & { changed: boolean; warning?: string }> {
    const { cluster, selfId } = this.#context
    const { archive, id: entry, warning } = await this.#backups.choose(wanted)
    const chain = await readableChain(archive, entry, new DamageLog(cluster, archive))
    const record: BackupExport = {
      source: { target: wanted.target, ...idOf(entry) },
      peer: selfId()!,
      size: chain.size,
      block_size: chain.links.at(-1)!.manifest!.block_size,
      ...(wanted.mounted_at && { mount: { dir: wanted.mounted_at, boot: currentBoot() } }),
    }
    const [existing] = this.#own(await cluster.state()).find(([, one]) => isSame(one, record)) ?? []
    const id = existing ?? systemRandom.hex(4)
    if (!existing) await this.#add(id, record)
    const gaps = !chain.isComplete && `some reads will fail: ${describeDamage(chain)}`
    const warnings = [warning, gaps].filter(Boolean).join('; ')
    const view = this.#view(await cluster.state(), id, record)
    return { ...view, changed: !existing, ...(warnings && { warning: warnings }) }
  }

  async list(): Promise<BackupExportView[]> {
    const state = await this.#context.cluster.state()
    return [...backupExports.all(state)].map(([id, record]) => this.#view(state, id, record))
  }

  /**
   * Ends an export. Only its own peer knows its clients, so any other needs `force`.
   * @throws ShoalError `not_found`; `busy` without `force` if it may have clients.
   */
  async remove(id: string, force: boolean): Promise<void> {
    const { cluster, selfId } = this.#context
    const state = await cluster.state()
    const record = backupExports.get(state, id)
    if (!record)
      throw new ShoalError('not_found', `no export of a backup has the ID ${id}`, {
        next: 'list the exports: shoal backup status',
      })
    const mayHaveClients = record.peer !== selfId() || this.#sockets.get(id)?.socket.hasClients
    if (mayHaveClients && !force) throw inUseError(state, record)
    await cluster.change(backupExports.edit(id, () => undefined))
    this.#close(id)
  }

  start(loops: Loops): void {
    this.#loop = loops.create({
      task: 'serve the exported backups',
      pass: () => this.#pass(),
      retryMs,
      followsChanges: true,
    })
    this.#loop.wake()
    loops.onStop(() => {
      for (const id of this.#sockets.keys()) this.#close(id)
    })
  }

  /**
   * Records a new export, and opens its socket. If the socket cannot be created, the record is
   * removed again.
   */
  async #add(id: string, record: BackupExport): Promise<void> {
    const { cluster } = this.#context
    await cluster.change(
      backupExports.edit(id, (_, state) => {
        if (this.#own(state).length < exportsPerPeerMax) return record
        throw new ShoalError('busy', `this peer already exports ${exportsPerPeerMax} backups`, {
          next: 'remove one of those in "shoal backup status", or use another voter',
        })
      }),
    )
    await this.#serve(id, record).catch(async thrown => {
      await cluster.change(backupExports.edit(id, () => undefined))
      throw thrown
    })
  }

  async #pass(): Promise<number> {
    const { cluster, selfId } = this.#context
    if (selfId() === null) return Infinity
    // A socket that is created while the state is fetched may not have its document in that.
    const served = [...this.#sockets.keys()]
    const state = await cluster.state()
    const all = backupExports.all(state)
    for (const id of served) if (!all.has(id)) this.#close(id)
    for (const [id, record] of all) {
      const isOwn = record.peer === selfId()
      const hasLostPeer = state.peers.every(one => one.id !== record.peer)
      const hasLostMount = isOwn && record.mount && record.mount.boot !== currentBoot()
      if (hasLostPeer || hasLostMount) await cluster.change(backupExports.edit(id, () => undefined))
      else if (isOwn) await this.#serve(id, record)
    }
    for (const [id, record] of this.#own(state)) {
      const error = this.#errors.get(id)
      if (error !== record.error)
        await cluster.change(backupExports.edit(id, known => known && withError(known, error)))
    }
    return this.#sockets.size > 0 ? deletionCheckMs : Infinity
  }

  /** Creates the socket of an export, unless it has one. */
  #serve(id: string, { source, size }: BackupExport): Promise<void> {
    const known = this.#sockets.get(id)
    const path = this.#pathOf(id)
    if (known) {
      known.isReady = known.isReady
        .then(async () => {
          if (await known.socket.listenIfMissing()) await this.#context.shareSocket(path)
        })
        .catch(thrown => this.#failToListen(id, thrown))
      return known.isReady
    }
    const socket = new BackupSocket({
      path,
      name: id,
      size,
      openImage: () => this.#openImage(id, source),
      onFailure: message => this.#setError(id, message.slice(0, errorLengthMax).toWellFormed()),
    })
    const listen = async () => {
      await socket.listen()
      await this.#context.shareSocket(path)
    }
    const isReady = listen().catch(thrown => this.#failToListen(id, thrown))
    this.#sockets.set(id, { socket, isReady })
    return isReady
  }

  #failToListen(id: string, thrown: Error): never {
    this.#close(id)
    if (thrown instanceof ShoalError) throw thrown
    throw new ShoalError('io', `cannot create the socket ${this.#pathOf(id)}`, {
      why: thrown.message,
    })
  }

  async #openImage(id: string, source: BackupExport['source']): Promise<BackupImage> {
    const { cluster, clock } = this.#context
    const archive = await this.#targets.open(source.target)
    const damage = new DamageLog(cluster, archive)
    const chain = await readableChain(archive, source, damage)
    const onDownload = () => this.#setError(id, undefined)
    return BackupImage.open({ archive, id: source, chain, damage, clock, onDownload })
  }

  #setError(id: string, message: string | undefined): void {
    if (!this.#sockets.has(id) || this.#errors.get(id) === message) return
    if (message === undefined) this.#errors.delete(id)
    else this.#errors.set(id, message)
    this.#loop?.wake()
  }

  #close(id: string): void {
    this.#sockets.get(id)?.socket.close()
    this.#sockets.delete(id)
    this.#errors.delete(id)
  }

  #own(state: ClusterState): [string, BackupExport][] {
    return [...backupExports.all(state)].filter(([, one]) => one.peer === this.#context.selfId())
  }

  #pathOf(id: string): string {
    return join(this.#context.backupSocketDir, `${id}.sock`)
  }

  #view(state: ClusterState, id: string, record: BackupExport): BackupExportView {
    const socket = record.peer === this.#context.selfId() ? this.#pathOf(id) : null
    return {
      id,
      backup: fullName(record.source.target, record.source),
      peer: peerName(state, record.peer),
      socket,
      uri: socket && nbdUri(id, socket),
      size: record.size,
      block_size: record.block_size,
      mounted_at: record.mount?.dir ?? null,
      error: record.error ?? null,
    }
  }
}

/**
 * Returns the chain of a backup, provided that all of its manifests are readable. A missing part
 * fails only the reads that need it, but without a manifest no read can be trusted.
 */
async function readableChain(archive: Archive, id: BackupId, damage: DamageLog): Promise<Chain> {
  const chain = await archive.chain(id)
  await damage.addGaps(id, chain)
  const name = fullName(archive.name, id)
  if (linksOf(chain).some(link => !link.manifest)) throw damagedError(name, describeDamage(chain))
  await refuseWrongContent(archive, id, chain)
  return chain
}

function isSame(one: BackupExport, other: BackupExport): boolean {
  return JSON.stringify([one.source, one.mount]) === JSON.stringify([other.source, other.mount])
}

function withError({ error: _, ...record }: BackupExport, error: string | undefined): BackupExport {
  return { ...record, ...(error !== undefined && { error }) }
}

function inUseError(state: ClusterState, { source, peer, mount }: BackupExport): ShoalError {
  const release = mount ? `run "shoal umount ${mount.dir}"` : 'stop its clients, and repeat this'
  return new ShoalError('busy', `the export of ${fullName(source.target, source)} is in use`, {
    next: `${release} on ${peerName(state, peer)}; or add --force, after which their reads fail`,
  })
}
