// Keeps an import from copying a source that changes meanwhile. It finds the users of the source's
// files on this machine, and notices a later change. Users on other machines are invisible to it.

import { constants } from 'node:fs'
import { type FileHandle, open, readdir, readFile, realpath, stat } from 'node:fs/promises'
import { ShoalError } from '../common/errors.ts'
import { findHolders } from '../filesystems/holders.ts'
import { processesWriting } from '../filesystems/mount-users.ts'

/** The files of a source that was not in use. Its devices cannot be mounted until `release`. */
export class SourceGuard {
  readonly #devices: FileHandle[] = []
  /** The length and the time of the last change of each regular file. */
  readonly #stamps = new Map<string, string>()

  /** Adds files or block devices. @throws ShoalError `busy` if one of them is in use. */
  async add(paths: string[]): Promise<void> {
    const real = await Promise.all(paths.map(path => realpath(path)))
    const writers = await processesWriting(real)
    if (writers.length > 0) throw busyError(paths[0]!, writers)
    for (const path of new Set(real)) {
      const loops = await writableLoopsOn(path)
      if (loops.length > 0) throw busyError(path, loops)
      if ((await stat(path)).isBlockDevice()) await this.#claim(path)
      else this.#stamps.set(path, await stampOf(path))
    }
  }

  /**
   * Checks that no source file was modified during the import.
   * @throws ShoalError `conflict` if a file has changed since it was added.
   */
  async refuseChanged(): Promise<void> {
    for (const [path, stamp] of this.#stamps) {
      if ((await stampOf(path)) === stamp) continue
      throw new ShoalError('conflict', `${path} has changed during the import`, {
        next: 'stop what writes to it, and run the command again',
      })
    }
  }

  async release(): Promise<void> {
    for (const device of this.#devices.splice(0)) await device.close()
  }

  /**
   * Opens a block device exclusively, so that nothing can mount it during the import. The kernel
   * refuses an exclusive open while a device or one of its partitions has a holder.
   */
  async #claim(device: string): Promise<void> {
    try {
      this.#devices.push(await open(device, constants.O_RDONLY | constants.O_EXCL))
    } catch (thrown) {
      if ((thrown as NodeJS.ErrnoException).code !== 'EBUSY') throw thrown
      throw busyError(device, await findHolders(device))
    }
  }
}

async function stampOf(path: string): Promise<string> {
  const { ino, size, mtimeNs } = await stat(path, { bigint: true })
  return `${ino} ${size} ${mtimeNs}`
}

async function writableLoopsOn(path: string): Promise<string[]> {
  const found: string[] = []
  for (const name of await readdir('/sys/block').catch(() => [])) {
    const read = (file: string) => readFile(`/sys/block/${name}/${file}`, 'utf8').catch(() => '')
    if ((await read('loop/backing_file')) === `${path}\n` && (await read('ro')) === '0\n')
      found.push(`the loop device /dev/${name}`)
  }
  return found
}

function busyError(path: string, users: string[]): ShoalError {
  return new ShoalError('busy', `${path} is in use by ${users.join(', ') || 'another program'}`, {
    why: 'the copy would lack recent writes, or mix older and newer data',
    next: 'stop or unmount that, or import a snapshot of the source; to copy it as it is, add --force',
  })
}
