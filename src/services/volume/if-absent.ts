// The comparison behind `if_absent`, which makes a creation idempotent. The name is the key: a caller
// that repeats a request after a timeout gets the object that it created, and never a different one.

import { ShoalError } from '../../common/errors.ts'
import { includesLabels, type Labels } from '../../common/labels.ts'
import { firstDifference } from '../../common/settings/table.ts'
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
 * Checks that `existing` has the `wanted` fields and `labels`. An undefined field is not compared.
 * @throws ShoalError `exists`.
 */
export function refuseDifferent<T extends { name: string; labels: Labels }>(
  existing: T,
  wanted: { [K in keyof T]?: T[K] | undefined },
  labels: Labels,
): void {
  for (const [field, value] of Object.entries(wanted)) {
    if (value !== undefined && existing[field as keyof T] !== value)
      throw differentError(existing.name, field)
  }
  if (!includesLabels(existing.labels, labels)) throw differentError(existing.name, 'labels')
}

/**
 * Returns the value that `shared` must have on the existing volume `name`. An iSCSI export shares its
 * volume, which is no difference from the request that has created that volume.
 */
export function expectedSharing(state: ClusterState, name: string, isWanted: boolean): boolean {
  const target = targetOf(state, findVolume(state, name).id)
  return isWanted || target?.was_shared === false
}

/**
 * Checks that existing volumes have the `wanted` settings, and finishes the creation of those that still
 * await their space. It changes no other volume.
 * @throws ShoalError `exists`; `no_space`.
 */
export async function acceptSettings(
  cluster: ClusterPort,
  names: readonly string[],
  wanted: Partial<VolumeSettings>,
): Promise<void> {
  const state = await cluster.state()
  const volumes = names.map(name => findVolume(state, name))
  const unfinished = wanted.thick ? volumes.filter(isAwaitingSpace) : []
  for (const volume of volumes) {
    const own = volumeStore.read(state, volume)
    const thick = own.thick || unfinished.includes(volume)
    const differing = firstDifference(volumeSettings, { ...own, thick }, wanted)
    if (differing) throw differentError(volume.name, differing)
  }
  for (const { id } of unfinished) await cluster.change(makeThick(id))
}

/** Returns the error for an object of the requested name that differs in `field`. */
export function differentError(name: string, field: string): ShoalError {
  return new ShoalError('exists', `${name} already exists, and differs from the request`, {
    why: `the difference is in: ${field.replaceAll('_', ' ')}`,
    next: 'choose another name',
    data: { differs: field },
  })
}
