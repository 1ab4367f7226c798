// Finds out which of this peer's disks are on one drive, and records that in their labels
// (src/common/drive-labels.ts). `Disks` does so for a new disk, and a loop for those that existed
// or have moved. It also names the drives that hold log devices (src/common/log-labels.ts).

import { readFile } from 'node:fs/promises'
import { basename } from 'node:path'
import {
  driveLabelFor,
  driveLabelOf,
  isDevicePath,
  withDriveLabel,
} from '../common/drive-labels.ts'
import { isLogLabel, logLabelOf } from '../common/log-labels.ts'
import { type Layer, layersOf } from '../common/os/device-stack.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { Command } from '../data/command.ts'
import type { ClusterState, DiskRecord } from '../data/state.ts'
import { growthOf } from './divided-drive.ts'

/** How often a peer checks the labels of its disks, and the sizes of its divided drives. */
export const driveCheckMs = 30_000

/**
 * Returns names for the devices beneath a disk. Two disks that have one in common fail together.
 * A file stands for a drive, whatever is beneath it, so that one machine can try out a cluster.
 */
export function devicesOf(layers: readonly Layer[]): string[] {
  const file = layers.findIndex(layer => layer.id.startsWith('file '))
  // The namespaces of an NVMe drive are separate devices, such as nvme0n1 and nvme0n2.
  return (file < 0 ? layers : layers.slice(0, file + 1)).map(layer =>
    layer.id.replace(/^(\/dev\/nvme\d+)n\d+$/, '$1'),
  )
}

/**
 * Returns the commands that correct the drive labels of one peer's `disks`. `devices` has the result of
 * `devicesOf` by disk ID; a disk without an entry keeps its label.
 */
export function planDriveLabels(
  disks: readonly DiskRecord[],
  devices: ReadonlyMap<number, readonly string[]>,
): Command[] {
  const taken = new Set<string>()
  return drivesAmong(disks, devices).flatMap(drive => {
    // A drive keeps its label, which the disks that are not open now may have too.
    let label = drive.map(driveLabelOf).find(one => one !== null && !taken.has(one))
    for (let id = drive[0]!.id; !label; id++) {
      const fresh = driveLabelFor(id)
      if (!taken.has(fresh) && !disks.some(one => one.labels.includes(fresh))) label = fresh
    }
    taken.add(label)
    return drive
      .filter(disk => driveLabelOf(disk) !== label)
      .map((disk): Command => {
        const labels = withDriveLabel(disk.labels, label).sort()
        return { type: 'set_disk_labels', disk: disk.id, labels }
      })
  })
}

/**
 * Groups the disks that share a drive. `devices` has the drives beneath each disk, by its ID. A
 * logical volume that spans two drives joins the disks of both.
 */
function drivesAmong(
  disks: readonly DiskRecord[],
  devices: ReadonlyMap<number, readonly string[]>,
): DiskRecord[][] {
  let drives: DiskRecord[][] = []
  for (const disk of disks) {
    const own = devices.get(disk.id) ?? []
    if (own.length === 0) continue
    const isShared = (other: DiskRecord) => devices.get(other.id)!.some(one => own.includes(one))
    const joined = drives.filter(drive => drive.some(isShared))
    drives = [...drives.filter(drive => !joined.includes(drive)), [...joined.flat(), disk]]
  }
  return drives
}

/**
 * Returns the log label of the drive that holds `path`. The lowest layer stands for a mirror too.
 * A serial number is preferred, because the kernel's names can change.
 */
export async function logLabelAt(path: string): Promise<string | undefined> {
  const drive = (await layersOf(path)).findLast(layer => layer.path.startsWith('/dev/'))
  if (!drive) return undefined
  const name = basename(drive.path)
  const read = (file: string) => readFile(`/sys/block/${name}/${file}`, 'utf8').catch(() => '')
  const ids = await Promise.all(['device/serial', 'device/wwid', 'serial'].map(read))
  return logLabelOf(ids.map(id => id.trim()).find(Boolean) ?? name)
}

/**
 * Returns the commands that give a log label to those of one peer's `disks` that are on a drive with
 * the log devices of others, because they fail with those. `beneath` has the result of `logLabelAt`
 * for each disk's own path, by disk ID.
 */
export function planLogLabels(
  disks: readonly DiskRecord[],
  beneath: ReadonlyMap<number, string | undefined>,
): Command[] {
  const used = new Set(disks.flatMap(disk => disk.labels))
  return disks.flatMap((disk): Command[] => {
    const label = beneath.get(disk.id)
    if (label === undefined || !used.has(label) || disk.labels.some(isLogLabel)) return []
    return [{ type: 'set_disk_labels', disk: disk.id, labels: [...disk.labels, label].sort() }]
  })
}

/** Returns all disks of the peer that has those in `devices`. */
function ownDisks({ disks }: ClusterState, devices: ReadonlyMap<number, unknown>): DiskRecord[] {
  const peer = disks.find(disk => devices.has(disk.id))?.peer
  return disks.filter(disk => disk.peer === peer)
}

/** Finds out which of the local disks share a physical drive, and labels them accordingly. */
export class Drives {
  /** The size in bytes to which each disk on an enlarged, divided drive can grow, by disk ID. */
  grownSizes: ReadonlyMap<number, number> = new Map()
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Corrects the labels of the local disks. */
  async label(): Promise<void> {
    const devices = await this.#devices()
    if (devices.size === 0) return
    const state = await this.#cluster.state()
    if (!state.reachable) return
    await this.#relabel(now => planDriveLabels(ownDisks(now, devices), devices))
    const hasLogs = ownDisks(state, devices).some(disk => disk.labels.some(isLogLabel))
    if (hasLogs) await this.#labelBesideLogs(devices)
  }

  async #relabel(plan: (state: ClusterState) => Command[]): Promise<void> {
    if (plan(await this.#cluster.state()).length > 0) await this.#cluster.change(plan)
  }

  async #labelBesideLogs(devices: ReadonlyMap<number, readonly string[]>): Promise<void> {
    const beneath = new Map<number, string | undefined>()
    for (const { disk_id, path } of await this.#cluster.data.request('disk.list', {})) {
      // A loop device stands for a drive of its own, like the file beneath it.
      const isOnDrive = devices.get(disk_id)?.every(device => !device.startsWith('file '))
      if (isOnDrive) beneath.set(disk_id, await logLabelAt(path))
    }
    await this.#relabel(now => planLogLabels(ownDisks(now, devices), beneath))
  }

  /** Updates `grownSizes`. The data process sees only a partition, and not the drive around it. */
  async measure(): Promise<void> {
    const sizes = new Map<number, number>()
    for (const { disk_id, path, state } of await this.#cluster.data.request('disk.list', {})) {
      const growth = state === 'open' && isDevicePath(path) && (await growthOf(path))
      if (growth) sizes.set(disk_id, growth.size)
    }
    this.grownSizes = sizes
  }

  /** Returns the label of the drive beneath `path`, or null if none of the local disks is on it. */
  async labelAt(path: string): Promise<string | null> {
    const wanted = devicesOf(await layersOf(path))
    const [devices, state] = await Promise.all([this.#devices(), this.#cluster.state()])
    const other = state.disks.find(disk => devices.get(disk.id)?.some(one => wanted.includes(one)))
    return other ? driveLabelOf(other) : null
  }

  /**
   * Returns the devices beneath each local disk, by disk ID. It skips a disk whose store is not
   * open, because its path may lead to another drive, and one whose path is outside /dev, which is
   * taken for a file.
   */
  async #devices(): Promise<Map<number, string[]>> {
    const devices = new Map<number, string[]>()
    for (const { disk_id, path, state } of await this.#cluster.data.request('disk.list', {})) {
      if (state === 'open' && isDevicePath(path))
        devices.set(disk_id, devicesOf(await layersOf(path)))
    }
    return devices
  }
}
