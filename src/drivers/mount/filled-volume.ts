// Implements `shoal volume create --copy-from`. The volume is filled under a temporary name, so that no
// interruption leaves a volume of the wanted name with only some of the files.
import { mkdtemp, rmdir, stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import type { ApiClient } from '../../api/client.ts'
import type { Body, Reply } from '../../api/contract.ts'
import { ShoalError } from '../../common/errors.ts'
import { checkNewVolumeName } from '../../common/names.ts'
import { systemRandom } from '../../common/random.ts'
import { type FileSystemType, run } from '../../filesystems/file-systems.ts'
import { Mounter } from './mounter.ts'

/** The files with which a new volume starts. */
export interface Filling {
  /** The client of the local daemon. */
  api: ApiClient
  /** The directory whose content, owner and mode the root of the file system gets. */
  dir: string
  mkfs: FileSystemType
  warn: (message: string) => void
}

/** It leaves room for the suffix of the temporary name. */
const stemLengthMax = 48

/**
 * Creates a volume with a file system that holds a copy of a local directory.
 * @throws ShoalError `exists`; `usage` if `dir` is no directory; `no_space` if the files do not fit.
 */
export async function createFilledVolume(
  { protect, ...wanted }: Body<'volume.create'>,
  filling: Filling,
): Promise<Reply<'volume.show'>> {
  const { api } = filling
  const name = checkNewVolumeName(wanted.name)
  if (!(await stat(filling.dir).catch(() => null))?.isDirectory())
    throw new ShoalError('usage', `${filling.dir} is not a directory`)
  const taken = await api.call('volume.list', {
    query: { prefix: name, usage: false, active: true },
  })
  if (taken.some(one => one.name === name))
    throw new ShoalError('exists', `volume ${name} already exists`, { next: 'choose another name' })
  const temporary = `${name.slice(0, stemLengthMax)}-filling-${systemRandom.hex(2)}`
  const { id } = await api.call('volume.create', { body: { ...wanted, name: temporary } })
  const request = { params: { name: temporary }, ifId: id }
  try {
    await copyFiles(new Mounter(api, filling.warn), { volume: temporary, id }, filling)
    const renamed = await api.call('volume.rename', { ...request, body: { name } })
    if (!protect) return renamed
  } catch (thrown) {
    await api.call('volume.delete', { ...request, query: { purge: true } }).catch(() => {
      filling.warn(`the unfinished volume remains: shoal volume delete ${temporary}`)
    })
    throw withoutTemporary(thrown, temporary, name)
  }
  return api.call('volume.set', { params: { name }, ifId: id, body: { protect } })
}

/** Rewrites an error about the volume `temporary`, which no longer exists, for the volume `name`. */
function withoutTemporary(thrown: unknown, temporary: string, name: string): unknown {
  if (!(thrown instanceof ShoalError)) return thrown
  const { code, message, why, next, data } = thrown
  const repetition =
    code === 'unsupported'
      ? '--copy-from needs a local block device: load the driver, or run the command on a peer that has one'
      : 'correct the cause, and repeat the command'
  return new ShoalError(code, message.replaceAll(temporary, name), {
    why: why?.replaceAll(temporary, name),
    next: next?.includes(temporary) ? repetition : next,
    data,
  })
}

async function copyFiles(
  mounter: Mounter,
  { volume, id }: { volume: string; id: number },
  { dir, mkfs }: Filling,
): Promise<void> {
  // The private parent keeps other users away from files that only the source's path has protected.
  const parent = await mkdtemp(join(tmpdir(), 'shoal-fill-'))
  const root = join(parent, 'root')
  try {
    await mounter.mount({
      volume,
      id,
      dir: root,
      mkfs,
      options: ['nosuid', 'nodev'],
      takeover: false,
    })
    try {
      // MariaDB takes every directory for a database. A check creates this one again if it needs it.
      await rmdir(join(root, 'lost+found')).catch(() => undefined)
      await run('cp', ['--archive', '--no-target-directory', '--', `${resolve(dir)}/.`, root])
      // An unmount reports no error of the writes that it flushes.
      await run('sync', ['--file-system', root])
    } catch (thrown) {
      if (!(thrown instanceof ShoalError) || thrown.code !== 'no_space') throw thrown
      throw new ShoalError('no_space', `the files of ${dir} do not fit`, {
        next: 'use a larger --size; if the pool is full, see: shoal df',
      })
    } finally {
      await mounter.unmount(volume, root)
    }
  } finally {
    for (const one of [root, parent]) await rmdir(one).catch(() => undefined)
  }
}
