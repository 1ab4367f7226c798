// Manages the symbolic links that give attached volumes stable names, such as /dev/shoal/NAME ->
// /dev/ublkbN. Several daemons on one machine may share the directory. `Devices` and the forced
// detach use it.
import {
  mkdir,
  readdir,
  readFile,
  readlink,
  rename,
  rm,
  symlink,
  unlink,
  writeFile,
} from 'node:fs/promises'
import { basename, join, matchesGlob } from 'node:path'

/** What udev must know of a volume (systemd/59-shoal.rules). */
export interface DeviceMarks {
  /** udev must not look at its content. */
  noProbe: boolean
  /** udev must not activate its LVM volume groups and RAID arrays. */
  noActivation: boolean
  /** The properties that lead udev to its claims to the links in /dev/disk (`LinkClaims`). */
  claims: string | false
}

/** For each mark, the directory that holds a file for each volume that has it. */
const markDirs = { noProbe: '.no-probe', noActivation: '.no-activate', claims: '.claims' } as const
const noMarks: DeviceMarks = { noProbe: false, noActivation: false, claims: false }

/** A directory of links, each named after a volume. */
export class DeviceLinks {
  readonly #dir: string
  readonly #noProbe: string[]

  /**
   * Manages the links to devices in `dir`. `noProbe` is the setting `device.no_probe`: patterns of
   * volume names, separated by spaces.
   */
  constructor(dir: string, noProbe = '') {
    this.#dir = dir
    this.#noProbe = noProbe.split(/[\s,]+/).filter(pattern => pattern !== '')
  }

  path(volume: string): string {
    return join(this.#dir, volume)
  }

  /** Returns whether `device.no_probe` selects the volume. */
  isUnprobed(volume: string): boolean {
    return this.#noProbe.some(pattern => matchesGlob(volume, pattern))
  }

  /** Returns the target of the volume's link, or null if there is none. */
  async read(volume: string): Promise<string | null> {
    try {
      return await readlink(this.path(volume))
    } catch {
      return null
    }
  }

  /**
   * Creates or replaces the volume's link atomically, and returns its path.
   * @param marks Those of the volume, or null if they are unknown. An existing link then keeps its
   *   marks, and a new one is not probed, because the volume may belong to a guest.
   */
  async set(volume: string, device: string, marks: DeviceMarks | null = noMarks): Promise<string> {
    await mkdir(this.#dir, { recursive: true })
    const path = this.path(volume)
    const isLinked = (await this.read(volume)) === device
    if (isLinked && marks === null) return path
    const noProbe = (marks?.noProbe ?? true) || this.isUnprobed(volume)
    const isMarkChanged = await this.#mark(volume, { ...noMarks, ...marks, noProbe })
    if (isLinked && !isMarkChanged) return path
    const temporary = join(this.#dir, `.${volume}.new`)
    await unlink(temporary).catch(() => undefined)
    await symlink(device, temporary)
    await rename(temporary, path)
    await notifyUdev(device)
    return path
  }

  /** Creates or deletes the volume's marker files, and returns whether that changed anything. */
  async #mark(volume: string, marks: DeviceMarks): Promise<boolean> {
    let isChanged = false
    for (const [mark, dir] of Object.entries(markDirs)) {
      const value = marks[mark as keyof DeviceMarks]
      const content = value === true ? '' : value
      const marker = join(this.#dir, dir, volume)
      if ((await readFile(marker, 'utf8').catch(() => false)) === content) continue
      if (content !== false) await mkdir(join(this.#dir, dir), { recursive: true })
      await (content === false ? rm(marker, { force: true }) : writeFile(marker, content))
      isChanged = true
    }
    return isChanged
  }

  /** Removes the link only if it still points to `device`; another daemon may have replaced it. */
  async remove(volume: string, device: string): Promise<void> {
    if ((await this.read(volume)) !== device) return
    await unlink(this.path(volume)).catch(() => undefined)
    await this.#mark(volume, noMarks).catch(() => undefined)
  }

  /** Removes all links to a deleted device, so that none points to the next user of its number. */
  async removeAll(device: string): Promise<void> {
    for (const link of await this.list()) {
      if (link.device === device) await this.remove(link.volume, device)
    }
  }

  async list(): Promise<{ volume: string; device: string }[]> {
    const names = await readdir(this.#dir).catch(() => [])
    const links = await Promise.all(
      names.map(async volume => ({ volume, device: await this.read(volume) })),
    )
    return links.filter(link => link.device !== null) as { volume: string; device: string }[]
  }
}

/**
 * Triggers our udev rule for the device and its partitions. The event is `add`, because LVM
 * activates volume groups on no other.
 */
async function notifyUdev(device: string): Promise<void> {
  const disk = `/sys/class/block/${basename(device)}`
  const entries = await readdir(disk).catch(() => [])
  const partitions = entries.filter(name => name.startsWith(`${basename(device)}p`))
  for (const dir of [disk, ...partitions.map(name => join(disk, name))])
    await writeFile(join(dir, 'uevent'), 'add').catch(() => undefined)
}
