// What the comparisons behind `if_absent` share for volumes and clones. The name is the key: a caller
// that repeats a request after a timeout gets the object that it created, and never a different one.

import { ShoalError } from '../../common/errors.ts'
import { mapSettings, pickSettings } from '../../common/settings/table.ts'
import { type VolumeSettings, volumeSettings } from '../../common/settings/volume.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import { targetOf } from '../../state/exports/iscsi.ts'
import { findVolume } from '../../state/lookups.ts'
import { isAwaitingSpace, makeThick, volumeStore } from './settings.ts'

/** Whether a creation failed because its name is taken. */
export function isTaken(thrown: unknown): boolean {
  return thrown instanceof ShoalError && thrown.code === 'exists'
}

/**
 * Returns the rules for the settings of an existing volume. One that still awaits its space counts as thick.
 */
export function settingRules(
  state: ClusterState,
  name: string,
  wanted: Partial<VolumeSettings>,
): Record<keyof VolumeSettings, boolean> {
  const volume = findVolume(state, name)
  const stored = volumeStore.read(state, volume)
  const own = {
    ...stored,
    thick: stored.thick || (wanted.thick === true && isAwaitingSpace(volume)),
  }
  const given = pickSettings(volumeSettings, wanted)
  // An iSCSI export shares its volume, which is no difference from the request that has created that.
  const isShared = wanted.shared === true || targetOf(state, volume.id)?.was_shared === false
  return {
    ...mapSettings(volumeSettings, (_, key) => given[key] === undefined || given[key] === own[key]),
    shared: own.shared === isShared,
  }
}

/**
 * Finishes the creation of those of the equal volumes that still await their space.
 * @throws ShoalError `no_space`.
 */
export async function finishThick(
  cluster: ClusterPort,
  names: readonly string[],
  { thick }: Partial<VolumeSettings>,
): Promise<void> {
  if (!thick) return
  const state = await cluster.state()
  const unfinished = names.map(name => findVolume(state, name)).filter(isAwaitingSpace)
  for (const { name } of unfinished) {
    await cluster.change(now => {
      const volume = findVolume(now, name)
      return isAwaitingSpace(volume) ? makeThick(volume.id) : []
    })
  }
}
