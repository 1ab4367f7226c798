// Keeps the pins of a volume's backups twice. The note in the target informs every cluster, but an
// intruder can remove it. The document in the cluster state is what this cluster's retention relies on.

import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { ClusterState } from '../../../../data/state.ts'
import { backupPins } from '../../../../state/documents/backup-records.ts'
import type { Archive } from '../format/archive.ts'
import type { Entry } from '../format/catalog.ts'
import type { Position } from '../format/layout.ts'
import { damagedIn } from './damage.ts'

const pinOf = ({ chain, sequence }: Position) => `${chain}/${sequence}`

/** Returns the catalog of one volume or of all, with the damage and the pins that the cluster knows. */
export async function knownCatalog(
  state: ClusterState,
  archive: Archive,
  volume: string | null,
): Promise<Entry[]> {
  const pins = backupPins.all(state)
  const isPinned = (one: Entry) => pins.get(`${archive.name}/${one.volume}`)?.includes(pinOf(one))
  const all = await archive.catalog(volume, damagedIn(state, archive.name))
  return all.map(one => (isPinned(one) ? { ...one, isPinned: true } : one))
}

/** Changes the pins of the backups in one target. */
export class Pins {
  readonly #cluster: ClusterPort
  readonly #archive: Archive

  constructor(cluster: ClusterPort, archive: Archive) {
    this.#cluster = cluster
    this.#archive = archive
  }

  /** Pins a backup and extends its locks, or removes its pin. Idempotent. */
  async set(backup: Position, isPinned: boolean): Promise<void> {
    if (isPinned) {
      await this.#archive.extendLocks(backup)
      await this.#archive.notes.add(backup, 'pinned')
      await this.#archive.refuseIfDeleting(backup)
    } else {
      await this.#archive.notes.remove(backup, text => text === 'pinned')
    }
    await this.#record(backup, isPinned)
  }

  /** Records the pins that only a note states, such as those of release 1.1 or of another cluster. */
  async adopt(entries: readonly Entry[]): Promise<void> {
    const state = await this.#cluster.state()
    for (const one of entries) {
      if (!one.isPinned || !one.manifest) continue
      const isKnown = backupPins.get(state, this.#keyOf(one))?.includes(pinOf(one))
      if (!isKnown) await this.#record(one, true)
    }
  }

  async #record(at: Position, isPinned: boolean): Promise<void> {
    await this.#cluster.change(
      backupPins.edit(this.#keyOf(at), (known = []) => {
        const pins = [...known.filter(one => one !== pinOf(at)), ...(isPinned ? [pinOf(at)] : [])]
        return pins.length > 0 ? pins.sort() : undefined
      }),
    )
  }

  #keyOf({ volume }: Position): string {
    return `${this.#archive.name}/${volume}`
  }
}
