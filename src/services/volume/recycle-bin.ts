// Implements the deletion of volumes and the recycle bin: `shoal volume delete`, `restore`, `purge`
// and `list --deleted`. The cluster enforces the rules; this service names the operator's next step.

import type { Static } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { engineNameLabel, type Labels } from '../../common/labels.ts'
import { checkNewVolumeName } from '../../common/names.ts'
import { formatSize } from '../../common/units.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import {
  type ClusterState,
  isActive,
  isRecycled,
  policyName,
  type RecycledVolume,
  snapshotsOf,
  type VolumeRecord,
} from '../../data/state.ts'
import { volumeNamed } from '../../data/state-delta.ts'
import { recordRename } from '../../state/documents/former-names.ts'
import { refuseIfAttached } from '../../state/exports/held-elsewhere.ts'
import { findVolume, recycledNamed, type VolumeInState, volumeWithId } from '../../state/lookups.ts'
import type { Capacity } from '../cluster/capacity/capacity.ts'
import { refuseOvercommit } from '../cluster/capacity/space-limits.ts'
import { refuseUnclonable } from './clones.ts'
import type { DeletedVolumeSchema } from './schemas.ts'
import { refuseRepeated, refuseUndeletable } from './snapshots/guards.ts'
import type { MeasureVolumes } from './usage.ts'

/** A volume in the recycle bin. Sizes are bytes. */
export type DeletedVolumeView = Static<typeof DeletedVolumeSchema>

/**
 * The recycle bin service. A volume in the bin is given as `NAME~ID`, or by its former name if no
 * other one in the bin had that.
 */
export class RecycleBin {
  readonly #cluster: ClusterPort
  readonly #measure: MeasureVolumes
  readonly #capacity: Pick<Capacity, 'ofPolicy'>

  constructor(cluster: ClusterPort, measure: MeasureVolumes, capacity: Pick<Capacity, 'ofPolicy'>) {
    this.#capacity = capacity
    this.#cluster = cluster
    this.#measure = measure
  }

  /** Lists the volumes in the bin, in the order of their deletion. */
  async list(): Promise<DeletedVolumeView[]> {
    const state = await this.#cluster.state()
    const bin = state.volumes.filter(isRecycled)
    bin.sort((a, b) => a.recycled.deleted_ms - b.recycled.deleted_ms)
    const usage = await this.#measure(state, bin)
    return bin.map(volume => viewOf(state, volume, usage.get(volume.id)?.bytes ?? null))
  }

  /**
   * Describes a volume in the recycle bin.
   * @throws ShoalError `not_found`; `conflict` if the name is ambiguous.
   */
  async show(name: string): Promise<DeletedVolumeView> {
    const state = await this.#cluster.state()
    const volume = findRecycled(state, name)
    const usage = await this.#measure(state, [volume])
    return viewOf(state, volume, usage.get(volume.id)?.bytes ?? null)
  }

  /**
   * Moves a volume with its snapshots to the bin, and returns its entry there. Returns null if the
   * deletion was final, because of `purge` or because the retention is 0. With `keepSnapshots`,
   * the snapshots stay usable as `NAME~ID@SNAPSHOT` until they are deleted themselves.
   * @throws ShoalError `busy` if it or a snapshot is attached or exported, or like `refuseUnclonable`;
   *   `refused` if it is protected or a snapshot is locked.
   */
  async delete(
    name: string,
    purge: boolean,
    keepSnapshots = false,
  ): Promise<DeletedVolumeView | null> {
    return (await this.deleteAll([name], purge, keepSnapshots))[0]!
  }

  /** Deletes several volumes like `delete`, all or none, and returns the result for each. */
  async deleteAll(
    names: readonly string[],
    purge: boolean,
    keepSnapshots = false,
  ): Promise<(DeletedVolumeView | null)[]> {
    refuseRepeated(names)
    const entries = await this.#cluster.change(async state => {
      const volumes = names.map(name => findVolume(state, name))
      const nowMs = await this.#cluster.nowMs()
      const writes = volumes.map(volume => {
        refuseIfProtected(volume)
        refuseIfAttached(state, volume)
        for (const snapshot of snapshotsOf(volume))
          refuseUndeletable(state, { volume, snapshot }, { nowMs, force: false })
        const keeps = keepSnapshots && snapshotsOf(volume).length > 0
        if (keeps) refuseUnclonable(state, volume)
        const plain = purge ? 'delete_volume' : 'recycle_volume'
        return { type: keeps ? 'recycle_keeping_snapshots' : plain, volume: volume.id } as const
      })
      return {
        writes,
        reply: ({ state }) =>
          volumes.map(({ id }) => {
            const kept = volumeWithId(state, id)
            return kept && isRecycled(kept) ? viewOf(state, kept, null) : null
          }),
      }
    })
    if (!purge) return entries
    for (const entry of entries) if (entry) await this.purge(entry.name)
    return entries.map(() => null)
  }

  /**
   * Takes a volume out of the bin, under the name `wanted`, or by default its former one.
   * With `asThin`, a thick volume becomes thin.
   * @throws ShoalError `exists` if that name is taken; `no_space` if a thick volume does not fit.
   */
  async restore(name: string, wanted: string | null, asThin = false): Promise<VolumeInState> {
    if (!asThin) await this.#refuseUnreservable(name)
    return this.#cluster.change(state => {
      const volume = findRecycled(state, name)
      const to = wanted === null ? volume.recycled.name : checkNewVolumeName(wanted)
      if (volumeNamed(state, to)) throw nameTaken(`volume ${to} already exists`, volume)
      refuseOvercommit(state, volume.policy, volume.size_bytes)
      const labels = restoredLabels(state, volume, to)
      const restore = { type: 'restore_volume', volume: volume.id, name: to, labels } as const
      const former = { id: volume.id, name: volume.recycled.name }
      const renaming = to === former.name ? [] : recordRename(state, former, to)
      const thin = { type: 'set_thick', volume: volume.id, is_thick: false } as const
      return {
        writes: [restore, ...renaming, ...(asThin ? [thin] : [])],
        reply: ({ state }) => ({ state, volume: findVolume(state, to) }),
      }
    })
  }

  /** A volume reserves nothing in the bin, and must not take back space that others have been promised. */
  async #refuseUnreservable(name: string): Promise<void> {
    const state = await this.#cluster.state()
    const volume = findRecycled(state, name)
    if (!volume.is_thick) return
    const { available } = await this.#capacity.ofPolicy(policyName(state, volume.policy))
    const used = (await this.#measure(state, [volume])).get(volume.id)?.bytes ?? 0
    // The blocks that a snapshot holds must be reserved once more.
    const needed = volume.size_bytes - (snapshotsOf(volume).length > 0 ? 0 : used)
    if (available === null || needed <= available) return
    throw new ShoalError('no_space', `the space for the thick volume ${name} cannot be reserved`, {
      why: `it needs ${formatSize(needed)}, and ${formatSize(available)} is available`,
      next: `add disks or delete data (shoal df), or: shoal volume restore ${name} --no-thick`,
    })
  }

  /** Permanently deletes a volume that is in the bin, and returns its former entry. */
  async purge(name: string): Promise<DeletedVolumeView> {
    return this.#cluster.change(state => {
      const volume = findRecycled(state, name)
      const expected = volume.recycled.deleted_ms

      return {
        writes: { type: 'purge_volume', volume: volume.id, expected },
        reply: ({ before }) => viewOf(before, volume, null),
      }
    })
  }
}

function findRecycled(state: ClusterState, name: string): RecycledVolume {
  const found = recycledNamed(state, name)
  if (found.length === 1) return found[0]!
  if (found.length > 1) {
    throw new ShoalError('conflict', `${found.length} deleted volumes were named ${name}`, {
      next: `give the name with its ID, such as ${found.at(-1)!.name}; to compare them: shoal volume list --deleted`,
    })
  }
  throw new ShoalError('not_found', `volume ${name} is not in the recycle bin`, {
    why: volumeNamed(state, name) ? 'it is an active volume' : null,
    next: 'list the deleted volumes: shoal volume list --deleted',
  })
}

function refuseIfProtected({ name, protected: isProtected }: VolumeRecord): void {
  if (!isProtected) return
  throw new ShoalError('refused', `${name} is protected from deletion`, {
    next: `an administrator can end the protection: shoal volume set ${name} --no-protect`,
  })
}

/**
 * Returns the labels of a volume that is restored under the name `to`. Container engines find a
 * volume by a label. If the restored volume shared it with its successor, containers would switch
 * to the old data unnoticed, so a new name applies to the label too.
 */
function restoredLabels(state: ClusterState, volume: RecycledVolume, to: string): Labels {
  const former = volume.labels[engineNameLabel]
  if (former === undefined) return volume.labels
  const label = to === volume.recycled.name ? former : to
  const rival = state.volumes.find(one => isActive(one) && one.labels[engineNameLabel] === label)
  if (rival) throw nameTaken(`containers already know volume ${rival.name} as ${label}`, volume)
  return { ...volume.labels, [engineNameLabel]: label }
}

function nameTaken(message: string, { name }: RecycledVolume): ShoalError {
  return new ShoalError('exists', message, {
    next: `restore it under another name: shoal volume restore ${name} --as NEW`,
  })
}

function viewOf(
  state: ClusterState,
  volume: RecycledVolume,
  used: number | null,
): DeletedVolumeView {
  return {
    name: volume.name,
    former_name: volume.recycled.name,
    id: volume.id,
    size: volume.size_bytes,
    used,
    policy: policyName(state, volume.policy),
    snapshots: snapshotsOf(volume).map(one => one.name),
    labels: volume.labels,
    deleted_at: new Date(volume.recycled.deleted_ms).toISOString(),
    expires_at: new Date(volume.recycled.expires_ms).toISOString(),
  }
}
