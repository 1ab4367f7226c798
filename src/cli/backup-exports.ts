// The part of the commands `shoal export` and `shoal backup status` that concerns exported backups.
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { parseBackupName } from './parse/site-flags.ts'

type BackupExport = Reply<'backup_export.list'>[number]

/** Returns whether an argument that may name a volume has the form `TARGET/VOLUME` of a backup. */
export function isBackupName(text: string): boolean {
  return text.includes('/')
}

/** The exported backups of a cluster. */
export class ExportedBackups {
  readonly #api: ApiClient

  constructor(api: ApiClient) {
    this.#api = api
  }

  /** Exports the backup `TARGET/VOLUME[@SNAPSHOT]`. */
  async create(name: string): Promise<Reply<'backup_export.create'>> {
    const created = await this.#api.call('backup_export.create', { body: parseBackupName(name) })
    return { ...created, changed: created.changed }
  }

  /**
   * Returns the exported backups. The list is empty for a token with a name prefix, which may not
   * list them.
   */
  visible(): Promise<BackupExport[]> {
    return this.#api.call('backup_export.list').catch(thrown => {
      if (toShoalError(thrown).code === 'denied') return []
      throw thrown
    })
  }

  /**
   * Deletes the exports of a backup on all peers, or without a snapshot those of all backups of a volume.
   * @throws ShoalError `not_found`; `busy` without `force` if one has clients.
   */
  async delete(name: string, force: boolean): Promise<BackupExport[]> {
    const all = await this.#api.call('backup_export.list')
    const named = all.filter(({ backup }) => backup === name || backup.startsWith(`${name}@`))
    const selected = named.length > 0 ? named : await this.#underFormerNames(name, all)
    if (selected.length === 0)
      throw new ShoalError('not_found', `${name} is not exported`, { next: 'shoal export list' })
    for (const { id, peer, socket } of selected) {
      // Only the peer that serves an export knows whether it has clients.
      const client = force || socket !== null ? this.#api : this.#api.onPeer(peer)
      await client.call('backup_export.delete', { params: { id }, query: { force } })
    }
    return selected
  }

  /** Returns those of `exports` that are of the backup `name`, if its volume has been renamed since. */
  async #underFormerNames(name: string, exports: BackupExport[]): Promise<BackupExport[]> {
    const { target, volume, snapshot } = parseBackupName(name)
    if (!exports.some(one => one.backup.startsWith(`${target}/`))) return []
    const own = await this.#api.call('backup.list', { params: { name: target }, query: { volume } })
    const meant = own.filter(one => snapshot === null || one.snapshot === snapshot)
    return exports.filter(({ backup }) => meant.some(one => one.name === backup))
  }
}
