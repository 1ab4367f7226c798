// Keeps the pins of a volume's backups twice. The note in the target informs every cluster, but an
// intruder can remove it. The document in the cluster state is what this cluster's retention relies on.

import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import { backupPins } from '../../state/documents/backup-records.ts'
import type { Archive } from './archive.ts'
import type { Entry } from './catalog.ts'
import { damagedIn } from './damage.ts'
import type { Position } from './layout.ts'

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

/** Pins a backup and extends its locks, or removes its pin. Idempotent. */
export async function setPin(
  cluster: ClusterPort,
  archive: Archive,
  backup: Position,
  isPinned: boolean,
): Promise<void> {
  if (isPinned) {
    await archive.extendLocks(backup)
    await archive.notes.add(backup, 'pinned')
  } else {
    await archive.notes.remove(backup, text => text === 'pinned')
  }
  await recordPin(cluster, archive.name, backup, isPinned)
}

/** Records the pins that only a note states, such as those of release 1.1 or of another cluster. */
export async function adoptPins(
  cluster: ClusterPort,
  target: string,
  entries: readonly Entry[],
): Promise<void> {
  const state = await cluster.state()
  if (state.level < 2) return
  for (const one of entries) {
    if (!one.isPinned || !one.manifest) continue
    const isKnown = backupPins.get(state, `${target}/${one.volume}`)?.includes(pinOf(one))
    if (!isKnown) await recordPin(cluster, target, one, true)
  }
}

async function recordPin(cluster: ClusterPort, target: string, at: Position, isPinned: boolean) {
  await backupPins.update(cluster, `${target}/${at.volume}`, (known = []) => {
    const pins = [...known.filter(one => one !== pinOf(at)), ...(isPinned ? [pinOf(at)] : [])]
    return pins.length > 0 ? pins.sort() : undefined
  })
}
