// The volumes from which a clone with a key of its own has got its data. Their blocks are that clone's old
// blocks, so the disks overwrite them once such a volume is purged (docs/internals/encryption.md, rule K9).
import type { DocumentWrite } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import { type ClusterState, hasData, type VolumeRecord } from '../../data/state.ts'
import { parentOf, volumeWithId } from '../lookups.ts'
import { type DiskWipe, keyIdOf } from './wipes.ts'

/** The wipe that follows the purge of a volume. */
export interface SourceWipe {
  /** The name that the volume had when it was cloned. */
  name: string
  /** The progress of each disk that has begun, by its ID. */
  disks?: Record<string, DiskWipe>
}

/** The wipes by the decimal ID of their volume. A record outlives its volume, and ends with the wipe. */
export const sourceWipes = new Collection<SourceWipe>('source-wipe')

/**
 * Returns the writes that make a wipe follow the purge of `source` and of each of its ancestors, except for
 * those that have the key of the clone. `key` is the ID of that key.
 */
export function expectSourceWipes(
  state: ClusterState,
  source: VolumeRecord,
  key: string,
): DocumentWrite[] {
  const parent = parentOf(state, source)
  const inherited = parent ? expectSourceWipes(state, parent.volume, key) : []
  if (keyIdOf(source.encryption) === key || sourceWipes.get(state, `${source.id}`)) return inherited
  return [sourceWipes.write(state, `${source.id}`, { name: source.name }), ...inherited]
}

/** Returns the wipes whose volumes have been deleted permanently, each with the ID of its volume and task. */
export function dueSourceWipes(state: ClusterState): (SourceWipe & { id: number; task: string })[] {
  return [...sourceWipes.all(state)].flatMap(([key, wipe]) => {
    const volume = volumeWithId(state, Number(key))
    if (volume && hasData(volume)) return []
    return { ...wipe, id: Number(key), task: `convert-${wipe.name.split('~')[0]}~${key}` }
  })
}
