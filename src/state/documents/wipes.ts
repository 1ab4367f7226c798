// Which volumes still have old blocks on the disks, after they have got a new key
// (docs/internals/encryption.md, rule K9). `DiskWiper` does the work on each peer.

import type { Command } from '../../data/command.ts'
import { Collection, writeCommands, writesPerCommandMax } from '../../data/documents.ts'
import { type ClusterState, type Encryption, hasData, type VolumeRecord } from '../../data/state.ts'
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
  const [wipe, key] = [wipes.get(state, `${volume.id}`), keyIdOf(volume.encryption)]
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
  const unchanged: Wipe = { key: keyIdOf(volume.encryption), state: 'done' }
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

/**
 * Makes a wipe due for each volume that an earlier release may have encrypted. That release did not record
 * whether a volume was ever unencrypted. All of these wipes share one pass over the disks.
 */
export function wipeEarlierBlocks(state: ClusterState): Command[] {
  const hasKey = (volume: VolumeRecord) =>
    keyIdOf(volume.encryption) !== null || volume.rekey !== null
  const writes = state.volumes
    .filter(one => hasKey(one) && hasData(one) && !wipes.get(state, `${one.id}`))
    .slice(0, writesPerCommandMax)
    .map(({ id }) => wipes.write(state, `${id}`, { key: null, state: 'done' }, id))
  return writeCommands(writes)
}

/** Returns the ID of a volume's key, or null if it is not encrypted. */
export function keyIdOf(encryption: Encryption): string | null {
  return encryption.kind === 'encrypted' ? encryption.key.id : null
}
