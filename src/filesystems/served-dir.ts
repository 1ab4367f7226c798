// Decides which directory of a file system the Docker plugin and the shares serve: `data`, or the root
// if the files are there. An empty file in the root records the choice. It is part of the volume's
// content, so every clone, backup, mirror and image has it (docs/internals/drivers.md).
import { join } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { run } from './file-systems.ts'

/** A directory that is served, relative to the root of its file system. */
export type ServedDir = 'data' | '.'

/** What the root of a file system holds. */
export interface RootContent {
  /** The directory that its record names, if it has one. */
  recorded: ServedDir | null
  /** What the entry `data` is. `other` is a file or a symbolic link. */
  data: 'absent' | 'empty' | 'filled' | 'other'
  /** Whether it has entries besides `data` and those that Shoal or mkfs create. */
  hasOthers: boolean
}

const recordNames = { data: '.shoal-serves-data', '.': '.shoal-serves-root' } as const

/** Matches the state directory of any share, as a pattern for find(1). */
export const anyShareStateDir = `server-${'[0-9a-f]'.repeat(32)}`

/**
 * Inspects the root of the file system at `mountPoint`, without following any link. Child processes
 * do so, because they wait for the volume's I/O.
 * @throws ShoalError `io`.
 */
export async function readRoot(mountPoint: string): Promise<RootContent> {
  const has = async (...tests: string[]): Promise<boolean> => {
    const args = [mountPoint, '-mindepth', '1', '-maxdepth', '1', ...tests, '-print', '-quit']
    return (await run('find', args)) !== ''
  }
  const readRecord = async (): Promise<RootContent['recorded']> => {
    if (await has('-name', recordNames['.'])) return '.'
    return (await has('-name', recordNames.data)) ? 'data' : null
  }
  const readData = async (): Promise<RootContent['data']> => {
    if (await has('-name', 'data', '-type', 'd'))
      return (await has('-name', 'data', '-empty')) ? 'empty' : 'filled'
    return (await has('-name', 'data')) ? 'other' : 'absent'
  }
  const known = ['data', 'lost+found', anyShareStateDir, ...Object.values(recordNames)]
  const [recorded, data, hasOthers] = await Promise.all([
    readRecord(),
    readData(),
    has(...known.flatMap(name => ['!', '-name', name])),
  ])
  return { recorded, data, hasOthers }
}

/**
 * Returns whether a repair has left files in `lost+found` of the file system at `mountPoint`.
 * @throws ShoalError `io`.
 */
export async function hasOrphans(mountPoint: string): Promise<boolean> {
  const tests = ['-name', 'lost+found', '-type', 'd', '!', '-empty']
  return (await run('find', [mountPoint, '-mindepth', '1', '-maxdepth', '1', ...tests])) !== ''
}

/**
 * Returns the directory that holds the files of a volume. A new file system gets `data`, because
 * `lost+found` would make its root look used.
 * @param wasServed Whether the caller has served the volume before. Releases before 4.0 always
 *   served `data`, and left no record.
 */
export function chooseServedDir(root: RootContent, wasServed: boolean): ServedDir {
  if (root.recorded !== null) return root.recorded
  if (root.data === 'other') return '.'
  if (root.data === 'filled' && wasServed) return 'data'
  return root.hasOthers ? '.' : 'data'
}

/**
 * Creates the directory `dir` unless it exists, and records it durably. A new one gets the permissions
 * `mode`, and the `owner` as `UID:GID`.
 * @throws ShoalError `refused` if `data` is no directory; `io` or `no_space` if a tool fails.
 */
export async function prepareServedDir(
  mountPoint: string,
  root: RootContent,
  dir: ServedDir,
  { mode, owner }: { mode: string; owner?: string | undefined },
): Promise<void> {
  // A former user of the volume may have left a link, through which this peer's files would be served.
  if (dir === 'data' && root.data === 'other') {
    throw new ShoalError(
      'refused',
      '"data" on the volume is a symbolic link or a file; make it a directory',
    )
  }
  if (dir === 'data' && root.data === 'absent')
    await run('mkdir', ['-p', '-m', mode, join(mountPoint, dir)])
  if (root.recorded !== null) return
  // The directory is empty but exists if an earlier attempt was interrupted.
  if (owner !== undefined && dir === 'data' && root.data !== 'filled')
    await run('chown', ['--no-dereference', owner, join(mountPoint, dir)])
  await record(mountPoint, dir).catch(thrown => {
    // A file system that is full or read-only is still served, if the next choice would be the same.
    if (chooseServedDir(root, true) !== dir) throw thrown
  })
}

/** The record gets the owner of the root, so that a program that owns its files can also change it. */
async function record(mountPoint: string, dir: ServedDir): Promise<void> {
  const path = join(mountPoint, recordNames[dir])
  await run('dd', ['if=/dev/null', `of=${path}`, 'conv=excl', 'status=none'])
  await run('chown', ['--no-dereference', `--reference=${mountPoint}`, path])
  await run('sync', [mountPoint])
}
