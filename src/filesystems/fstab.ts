// Maintains the lines that `shoal mount --persist` adds to /etc/fstab. They carry the option
// `x-shoal`; all other lines are preserved byte for byte. With an fstab entry, systemd orders the
// mount after the daemon and before the services that need it. `PersistentMounts` reads the entries.

import { execFile } from 'node:child_process'
import { readFile, realpath } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import { promisify } from 'node:util'
import { ShoalError } from '../common/errors.ts'
import { exists } from '../common/os/exists.ts'
import { replaceFile } from '../common/os/replace-file.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import { markerOption, run } from './file-systems.ts'
import { withLock } from './lock.ts'
import { unescapeField } from './mount-table.ts'

const systemPath = '/etc/fstab'
/**
 * The mount option in /etc/fstab that carries the ID of an entry's volume or snapshot. The entries
 * of release 1.0 lack it.
 */
const idOption = `${markerOption}.id=`

const onDemand = ['noauto', 'x-systemd.automount']

/** The option that makes systemd mount after the daemon starts, and unmount before it stops. */
export const networkOption = '_netdev'

/** A mount to restore at boot. `device` is the volume's link in /dev/shoal. */
export interface FstabEntry {
  device: string
  /** The ID of the volume or the snapshot. */
  id: number
  dir: string
  type: string
  options: readonly string[]
}

/** One of Shoal's entries in /etc/fstab, as it is read back. */
export interface PersistentMount {
  /** The path of the volume's link in /dev/shoal. */
  device: string
  /** The ID of the volume or the snapshot; undefined in an entry of version 1.0. */
  id: number | undefined
  dir: string
  /** The options without Shoal's own. */
  options: string[]
  /** The directories above `dir` at which any entry of the file is mounted at boot. */
  parents: string[]
}

/** A file in the format of fstab(5). Directories are absolute and without symbolic links. */
export class Fstab {
  readonly #path: string

  constructor(path = systemPath) {
    this.#path = path
  }

  /** Returns the volume that Shoal's entry for `dir` mounts, or null if there is no such entry. */
  async volumeAt(dir: string): Promise<string | null> {
    const line = (await this.#lines()).find(one => isOursAt(one, dir))
    return line === undefined ? null : basename(fieldsOf(line)[0]!)
  }

  /** Returns Shoal's entries, except those that the operator has excluded from the boot. */
  async persistentMounts(): Promise<PersistentMount[]> {
    const atBoot = (await this.#lines())
      .map(fieldsOf)
      .map(([device = '', dir = '', , options = '']) => ({
        device,
        dir: dir.replace(/(.)\/+$/, '$1'),
        options: options.split(','),
      }))
      .filter(({ dir, options }) => dir !== '' && !options.some(one => onDemand.includes(one)))
    return atBoot
      .filter(entry => entry.options.includes(markerOption))
      .map(({ device, dir, options }) => {
        const id = options.find(one => one.startsWith(idOption))?.slice(idOption.length)
        return {
          device,
          id: id === undefined ? undefined : Number(id),
          dir,
          options: options.filter(one => !one.startsWith(markerOption)),
          parents: atBoot.map(one => one.dir).filter(other => dir.startsWith(`${other}/`)),
        }
      })
  }

  /**
   * Checks that Shoal may write the line for a mount point.
   * @throws ShoalError `conflict` if the operator has an entry of their own for `dir`.
   */
  async refuseForeignEntry(dir: string): Promise<void> {
    if (!(await this.#lines()).some(line => isAt(line, dir) && !isOursAt(line, dir))) return
    throw new ShoalError('conflict', `${this.#path} already has an entry for ${dir}`, {
      next: 'remove that entry, or mount without --persist',
    })
  }

  /**
   * Checks that the link `device` may lead to the volume or snapshot `id`, because an entry in
   * /etc/fstab may expect another one there.
   * @throws ShoalError `conflict` if Shoal's entry for that link was made for another one.
   */
  async refuseOtherVolume(device: string, id: number): Promise<void> {
    for (const line of await this.#lines()) {
      const [source, dir = '', , options = ''] = fieldsOf(line)
      const recorded = options.split(',').find(one => one.startsWith(idOption))
      if (source !== device || recorded === undefined || recorded === idOption + id) continue
      const message = `${this.#path} has an entry for an earlier volume named ${basename(device)}`
      throw new ShoalError('conflict', message, {
        why: `this volume would be mounted at ${dir} in its place`,
        next: `remove the entry: shoal umount ${shellQuote(dir)}`,
      })
    }
  }

  /**
   * Checks that no entry in /etc/fstab mounts the link `device`, whose file system a guest or
   * another machine is about to use.
   * @throws ShoalError `conflict` if Shoal's entry would mount it on this machine too.
   */
  async refuseMounted(device: string): Promise<void> {
    const entry = (await this.persistentMounts()).find(one => one.device === device)
    if (!entry) return
    throw new ShoalError('conflict', `${this.#path} mounts ${basename(device)} at ${entry.dir}`, {
      why: 'a file system is destroyed if two machines mount it at once',
      next: `remove the entry: shoal umount ${shellQuote(entry.dir)}`,
    })
  }

  /**
   * Adds the entry, or replaces Shoal's entry for the same directory.
   * @throws ShoalError `conflict` if `device` is the kernel's node instead of the volume's link.
   */
  async set({ device, id, dir, type, options }: FstabEntry): Promise<void> {
    if (dirname(device) === '/dev') {
      throw new ShoalError('conflict', `${dir} is mounted, but was not added to ${this.#path}`, {
        why: `the volume has no link, and ${device} may be another volume after a reboot`,
        next: 'make device.link_dir writable for the daemon, then mount it again',
      })
    }
    const fields = [
      device,
      dir,
      type,
      [...options, networkOption, markerOption, idOption + id].join(','),
      '0',
      '0',
    ]
    await this.#replace(dir, [fields.map(escapeField).join(' ')])
  }

  /** Removes Shoal's entry for `dir`, if there is one. */
  async remove(dir: string): Promise<void> {
    if ((await this.volumeAt(dir)) !== null) await this.#replace(dir, [])
  }

  /**
   * Returns why systemd will not use the entry for `dir`, or null. Its generator skips a line that it
   * cannot use, and the reload still succeeds.
   */
  async whyIgnored(dir: string): Promise<string | null> {
    if (!(await exists('/run/systemd/system'))) return null
    // systemctl converts a path into the name of its mount unit.
    const args = ['show', '--property=LoadState,SourcePath', '--', dir]
    const shown = (await run('systemctl', args).catch(() => '')).split('\n')
    if (shown.includes('LoadState=loaded') && shown.includes(`SourcePath=${this.#path}`))
      return null
    return `systemd has not loaded the entry for ${dir} in ${this.#path}, so services may start before it is mounted; see: systemctl status ${shellQuote(dir)}`
  }

  async #replace(dir: string, added: string[]): Promise<void> {
    await withLock('_fstab', async () => {
      const lines = [...(await this.#lines()).filter(line => !isOursAt(line, dir)), ...added]
      const path = await realpath(this.#path).catch(() => this.#path)
      await replaceFile(path, Buffer.from(lines.map(line => `${line}\n`).join(''), 'latin1'))
    })
    if (this.#path !== systemPath || !(await exists('/run/systemd/system'))) return
    // This only updates the running systemd. The next boot reads the file in any case.
    await promisify(execFile)('systemctl', ['daemon-reload']).catch(() => undefined)
  }

  /**
   * Returns the lines of the file. It reads one character per byte, so that comments in any
   * encoding survive.
   */
  async #lines(): Promise<string[]> {
    const text = (await exists(this.#path)) ? await readFile(this.#path, 'latin1') : ''
    return text === '' ? [] : text.replace(/\n$/, '').split('\n')
  }
}

function fieldsOf(line: string): string[] {
  if (/^\s*#/.test(line)) return []
  const fields = line.match(/[^ \t]+/g) ?? []
  return fields.map(field => Buffer.from(unescapeField(field), 'latin1').toString())
}

function escapeField(field: string): string {
  const octal = (found: string) => `\\${found.charCodeAt(0).toString(8).padStart(3, '0')}`
  return Buffer.from(field.replace(/[ \t\n\\]/g, octal)).toString('latin1')
}

function isAt(line: string, dir: string): boolean {
  return fieldsOf(line)[1]?.replace(/(.)\/+$/, '$1') === dir
}

function isOursAt(line: string, dir: string): boolean {
  return isAt(line, dir) && fieldsOf(line)[3]?.split(',').includes(markerOption) === true
}
