// Manages the symbolic links that give attached volumes stable names, such as /dev/shoal/NAME ->
// /dev/ublkbN. Several daemons on one machine may share the directory. `Devices` and the forced
// detach use it.
import { mkdir, readdir, readlink, rename, symlink, unlink, writeFile } from 'node:fs/promises'
import { basename, join } from 'node:path'

/** A directory of links, each named after a volume. */
export class DeviceLinks {
  readonly #dir: string

  constructor(dir: string) {
    this.#dir = dir
  }

  path(volume: string): string {
    return join(this.#dir, volume)
  }

  /** Returns the target of the volume's link, or null if there is none. */
  async read(volume: string): Promise<string | null> {
    try {
      return await readlink(this.path(volume))
    } catch {
      return null
    }
  }

  /** Creates or replaces the volume's link atomically, and returns its path. */
  async set(volume: string, device: string): Promise<string> {
    await mkdir(this.#dir, { recursive: true })
    const path = this.path(volume)
    if ((await this.read(volume)) === device) return path
    const temporary = join(this.#dir, `.${volume}.new`)
    await unlink(temporary).catch(() => undefined)
    await symlink(device, temporary)
    await rename(temporary, path)
    await notifyUdev(device)
    return path
  }

  /** Removes the link only if it still points to `device`; another daemon may have replaced it. */
  async remove(volume: string, device: string): Promise<void> {
    if ((await this.read(volume)) !== device) return
    await unlink(this.path(volume)).catch(() => undefined)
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

/** Triggers our udev rule (systemd/60-shoal.rules), which announces the link to waiting mounts. */
async function notifyUdev(device: string): Promise<void> {
  await writeFile(`/sys/class/block/${basename(device)}/uevent`, 'change').catch(() => undefined)
}
