// Which volumes still have old blocks on the disks, after they have got a new key
// (docs/internals/encryption.md, rule K9). `DiskWiper` does the work on each peer.

import { Collection } from '../../data/documents.ts'
import { type ClusterState, hasData, type VolumeRecord } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import { volumeWithId } from '../lookups.ts'

/** The wipe of the blocks that a volume had before it got `key`. One is due whenever its key is another. */
export interface Wipe {
  /** The ID of the key, or null if the volume was not encrypted. */
  key: string | null
  state: 'running' | 'done' | 'cancelled'
  /** The progress of each disk that has begun, by its ID. */
  disks?: Record<string, DiskWipe>
}

/** The progress of one disk. */
export interface DiskWipe {
  percent: number
  lacks_space: boolean
}

/** The wipe of each volume for which a new key was ever requested, by the decimal ID of the volume. */
export const wipes = new Collection<Wipe>('wipe')

/** Returns the wipe for the volume's present key, or undefined if it needs none or is being rewritten. */
export function wipeOf(state: ClusterState, volume: VolumeRecord): Wipe | undefined {
  const [wipe, key] = [wipes.get(state, `${volume.id}`), keyIdOf(volume)]
  if (!wipe || key === null || volume.conversion || !hasData(volume)) return undefined
  return wipe.key === key ? wipe : { key, state: 'running' }
}

/** Returns the volumes whose old blocks are being overwritten. */
export function wipingVolumes(state: ClusterState): VolumeRecord[] {
  return [...wipes.all(state).keys()]
    .flatMap(id => volumeWithId(state, Number(id)) ?? [])
    .filter(volume => wipeOf(state, volume)?.state === 'running')
}

/**
 * Returns the write that makes a wipe follow the next change of the volume's key. If that change is
 * cancelled, the key is the same, and no wipe becomes due.
 */
export function expectWipe(state: ClusterState, volume: VolumeRecord): Write {
  const unchanged: Wipe = { key: keyIdOf(volume), state: 'done' }
  return wipes.edit(`${volume.id}`, old => old ?? unchanged, volume.id)(state)
}

/** Returns the write that cancels the wipe of a volume, or starts it again. One that is done stays so. */
export function orderWipe(
  state: ClusterState,
  id: number,
  wanted: 'running' | 'cancelled',
): Write[] {
  const volume = volumeWithId(state, id)
  const wipe = volume && wipeOf(state, volume)
  return wipe && wipe.state !== 'done'
    ? [wipes.write(state, `${id}`, { ...wipe, state: wanted }, id)]
    : []
}

function keyIdOf({ encryption }: VolumeRecord): string | null {
  return encryption.kind === 'encrypted' ? encryption.key.id : null
}
