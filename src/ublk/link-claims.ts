// A copy of a volume has the UUIDs and labels of its origin. udev asks bin/link-claims which of them gets
// the links in /dev/disk (docs/internals/io-path.md). This module owns that program's list of the volumes
// that may get one, which `Devices` updates before it shows a device to udev.

import { execFile } from 'node:child_process'
import { readFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { promisify } from 'node:util'
import { exists } from '../common/os/exists.ts'
import { replaceFile } from '../common/os/replace-file.ts'
import { packageRoot } from '../common/version.ts'
import type { ClusterState, VolumeRecord } from '../data/state.ts'
import { inheritedLineages, lineageOf } from '../state/documents/backup-records.ts'
import { volumeWithId } from '../state/lookups.ts'

const program = join(packageRoot, 'bin/link-claims')
const programLimitMs = 30_000

/** A volume that udev may probe on this peer. `device` is null while its device is starting. */
export interface Claimant {
  volume: VolumeRecord
  device: string | null
}

/** The claims of one peer's volumes to the links in /dev/disk. */
export class LinkClaims {
  readonly #dir: string
  readonly #sysfs: string
  #listed: string | undefined

  /** Keeps the claims in the peer directory `dir`. Tests pass another directory of block devices. */
  constructor(dir: string, sysfs = '/sys/class/block') {
    this.#dir = dir
    this.#sysfs = sysfs
  }

  /** Returns the properties with which the udev rule finds the program and the claims of a volume. */
  propertiesOf(volumeId: number): string {
    return `SHOAL_VOLUME_ID=${volumeId}\nSHOAL_CLAIMS_PROGRAM=${program}\nSHOAL_PEER_DIR=${this.#dir}\n`
  }

  /**
   * Replaces the list of claimants, and passes on the links of those that have left it. Calls must not
   * overlap.
   * @throws The errors of the file system and of the program. The next call tries again.
   */
  async update(state: ClusterState, claimants: readonly Claimant[]): Promise<void> {
    const lines = claimants.map(({ volume, device }) => {
      const sysfs = device === null ? '-' : join(this.#sysfs, basename(device))
      return `${volume.id} ${familyOf(state, volume)} ${sysfs}\n`
    })
    const list = lines.join('')
    if (list === this.#listed) return
    this.#listed = undefined
    const path = join(this.#dir, 'run/link-claimants')
    if (list !== '' || (await exists(path))) await replaceFile(path, list)
    // The program creates its lock before it reads the list. Without one, udev has made no claim.
    if (await exists(join(this.#dir, 'run/link-claims.lock'))) {
      const args = [program, this.#dir, ...(await this.#deletedVolumes(state)).map(String)]
      await promisify(execFile)('/bin/sh', args, { env: {}, timeout: programLimitMs })
    }
    this.#listed = list
  }

  /** Returns the IDs of the deleted volumes that still have claims. */
  async #deletedVolumes(state: ClusterState): Promise<number[]> {
    const claims = await readFile(join(this.#dir, 'link-claims'), 'utf8').catch(() => '')
    const ids = new Set(claims.match(/(?<=^\S+ )\d+/gm)?.map(Number))
    // A state that lags behind lacks the newest volumes.
    const newestId = state.volumes.reduce((newest, one) => Math.max(newest, one.id), 0)
    return [...ids].filter(id => id < newestId && !volumeWithId(state, id))
  }
}

/**
 * Returns the ID of the oldest volume from which `volume` was cloned or restored, or else its own. A clone
 * that has been flattened still has the lineage of its origin, and a restore that of its backup.
 */
function familyOf(state: ClusterState, { id, lineage, parent }: VolumeRecord): number {
  const restored = inheritedLineages.get(state, `${id}`)
  const isOrigin = (other: VolumeRecord) =>
    other.lineage === lineage ||
    other.id === parent?.volume ||
    (restored !== undefined && lineageOf(state, other.id) === restored)
  const origin = state.volumes.find(other => other.id < id && isOrigin(other))
  return origin ? familyOf(state, origin) : id
}
