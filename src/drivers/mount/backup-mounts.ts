// Mounts a file system of a backup read-only, and reverses that, for `shoal mount` and `shoal umount`
// (docs/internals/backups.md). Each mount has an export of its own, and a private directory that lasts
// until a reboot.
import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import { replaceFile } from '../../common/os/replace-file.ts'
import * as fileSystems from '../../filesystems/file-systems.ts'
import type { Extent } from '../../filesystems/lvm-metadata.ts'
import { type MountEntry, mountAt, ownMounts } from '../../filesystems/mount-table.ts'
import { type AreaName, areasOf, chooseArea, isWanted } from './backup-areas.ts'
import { BackupDevice, requirePrograms } from './backup-device.ts'
import { makeMountPoint } from './mounter.ts'

/**
 * The directory of the overlay files that take the writes to mounted backups. It is in memory, so
 * they leave no decrypted data on a disk. systemd/59-shoal.rules names it too.
 */
const stateRoot = '/run/shoal-backup-mounts'
/**
 * The options with which a backup is mounted. A backup may come from a guest or a tenant, whose
 * files must have no privileges on this machine.
 */
const safeOptions = ['ro', 'nosuid', 'nodev']

/** A backup to mount. `dir` is a path without symbolic links. */
export interface BackupMountRequest {
  selector: { target: string; volume: string; snapshot: string | null }
  dir: string
  /** The part to mount. By default, it is the only one that can hold files. */
  area: AreaName
  options: readonly string[]
}

/** A mounted backup. `id` is that of its export, and `type` is null until the mount has succeeded. */
export interface BackupMount extends AreaName {
  id: string
  backup: string
  dir: string
  type: string | null
}

type Export = Reply<'backup_export.create'>

/** Returns the backup that is mounted at `dir`, or whose mount there has not been cleaned up. */
export function backupMountAt(dir: string): BackupMount | undefined {
  if (process.getuid?.() !== 0 || !existsSync(stateRoot)) return undefined
  return readdirSync(stateRoot)
    .filter(id => existsSync(recordPath(id)))
    .map((id): BackupMount => JSON.parse(readFileSync(recordPath(id), 'utf8')))
    .find(one => one.dir === dir)
}

/**
 * Returns the mount of the backup export `id` if a plain umount(8) has ended it. Its loop device
 * disappears with its last mount, in whichever namespace that was.
 */
export function abandonedMount(id: string): BackupMount | undefined {
  if (process.getuid?.() !== 0 || !existsSync(recordPath(id))) return undefined
  const mount: BackupMount = JSON.parse(readFileSync(recordPath(id), 'utf8'))
  const isInUse = readdirSync('/sys/dev/block').some(device => isLoopOf(id, device))
  return mount.type === null || isInUse ? undefined : mount
}

/** Mounts and unmounts backups on the local peer. Both need root. */
export class BackupMounter {
  readonly #api: ApiClient

  constructor(api: ApiClient) {
    this.#api = api
  }

  /**
   * Exports a backup, and mounts it. It is idempotent, and a failure leaves nothing behind.
   * @throws ShoalError `denied` without root; `conflict` if `dir` is in use; `unsupported`; `usage` if the
   *   partition is unclear; the errors of the route `backup_export.create`.
   */
  async mount(
    request: BackupMountRequest,
    warn: (message: string) => void,
  ): Promise<BackupMount & { changed: boolean }> {
    const { selector, dir } = request
    if (process.getuid?.() !== 0)
      throw new ShoalError('denied', 'mounting needs root', {
        next: 'repeat the command with sudo',
      })
    requirePrograms()
    const earlier = backupMountAt(dir)
    if (await mountAt(dir)) {
      if (earlier && isRequested(earlier, request)) return { ...earlier, changed: false }
      throw new ShoalError('conflict', `another file system is mounted at ${dir}`, {
        next: 'unmount it, or choose another directory',
      })
    }
    if (earlier) await this.unmount(earlier)
    await makeMountPoint(dir)
    const exported = await this.#api.call('backup_export.create', {
      body: { ...selector, mounted_at: dir },
    })
    if (exported.warning) warn(exported.warning)
    try {
      return { ...(await mountExport(exported, request)), changed: true }
    } catch (thrown) {
      const error = await this.#withReadError(exported.id, toShoalError(thrown))
      await this.#release(exported.id).catch(() => undefined)
      throw error
    }
  }

  /** Unmounts a backup, and ends its export. It can be repeated. @throws ShoalError `busy`. */
  async unmount({ id, dir }: BackupMount): Promise<void> {
    const top = await mountAt(dir)
    if ((await mountsOf(id)).some(one => one.device === top?.device)) await fileSystems.unmount(dir)
    const [left] = await mountsOf(id)
    if (left) {
      throw new ShoalError('busy', `the backup at ${dir} is still mounted at ${left.dir}`, {
        next: `unmount everything there, and repeat: shoal umount ${dir}`,
      })
    }
    await this.#release(id)
  }

  /**
   * Replaces a failure by the error that the backup's export has met, if there is one. The kernel
   * and the tools report only an I/O error, whereas the export knows its cause.
   */
  async #withReadError(id: string, error: ShoalError): Promise<ShoalError> {
    const all = await this.#api.call('backup_export.list').catch(() => [])
    const { backup, error: why } = all.find(one => one.id === id) ?? {}
    if (!why) return error
    return new ShoalError('io', `${backup} cannot be read`, {
      why,
      next: 'check the target with "shoal backup status", or mount another backup',
    })
  }

  /**
   * Stops the device of a mounted backup, and deletes its export and its directory. The directory
   * goes last, because it tells a repeated command that something is left.
   */
  async #release(id: string): Promise<void> {
    const { image, joined } = devicesOf(id)
    await joined.stop()
    await image.stop()
    await this.#api
      .call('backup_export.delete', { params: { id }, query: { force: true } })
      .catch(thrown => {
        if (toShoalError(thrown).code !== 'not_found') throw thrown
      })
    rmSync(join(stateRoot, id), { recursive: true, force: true })
  }
}

async function mountExport(exported: Export, request: BackupMountRequest): Promise<BackupMount> {
  const { id, backup } = exported
  const { dir, options } = request
  await makeDir(join(stateRoot, id), 0o700)
  const begun = { id, backup, dir, partition: null, logical_volume: null, type: null }
  await replaceFile(recordPath(id), JSON.stringify(begun))
  const { image } = devicesOf(id)
  await image.start(exported.socket!, exported.size)
  const area = chooseArea(await areasOf(image.path, exported), backup, request.area)
  const { type } = area.signature!
  const loop = await attachLoop(id, area.extents)
  try {
    // XFS refuses a second file system with the UUID of the original, which may be mounted here.
    const own = type === 'xfs' ? [...safeOptions, 'nouuid'] : safeOptions
    await fileSystems.mount(loop, dir, type, [...options, ...own])
  } finally {
    // The kernel keeps a loop device that is in use until its last user has gone.
    await fileSystems.run('losetup', ['--detach', loop])
  }
  const mount = { ...begun, partition: area.partition, logical_volume: area.logical_volume, type }
  await replaceFile(recordPath(id), JSON.stringify(mount))
  return mount
}

/** Returns a new loop device with the content of `extents` of the image. */
async function attachLoop(id: string, extents: readonly Extent[]): Promise<string> {
  const { image, joined } = devicesOf(id)
  const losetup = async (...args: string[]): Promise<string> =>
    (await fileSystems.run('losetup', ['--find', '--show', ...args])).trim()
  const { offset, size } = extents[0]!
  if (extents.length === 1)
    return losetup('--offset', `${offset}`, '--sizelimit', `${size}`, image.path)
  await joined.startJoining(image.path, extents)
  return losetup(joined.path)
}

/** Returns the device of a backup's image, and the one that joins the extents of a logical volume. */
function devicesOf(id: string): { image: BackupDevice; joined: BackupDevice } {
  const dir = join(stateRoot, id)
  return { image: new BackupDevice(dir), joined: new BackupDevice(join(dir, 'joined')) }
}

function isRequested(mount: BackupMount, request: BackupMountRequest): boolean {
  const { backup } = mount
  const { target, volume, snapshot } = request.selector
  const isBackup =
    snapshot === null
      ? backup.startsWith(`${target}/${volume}@`)
      : backup === `${target}/${volume}@${snapshot}`
  return isBackup && isWanted(mount, request.area)
}

/** Returns the mounts of the file system of a backup, in the namespace of this process. */
async function mountsOf(id: string): Promise<MountEntry[]> {
  return (await ownMounts()).filter(({ device }) => isLoopOf(id, device))
}

/** Returns whether the device with this number is a loop device on the backup export `id`. */
function isLoopOf(id: string, device: string): boolean {
  const paths = Object.values(devicesOf(id)).map(one => one.path)
  const file = `/sys/dev/block/${device}/loop/backing_file`
  return existsSync(file) && paths.includes(readFileSync(file, 'utf8').trim())
}

function recordPath(id: string): string {
  return join(stateRoot, id, 'mount.json')
}
