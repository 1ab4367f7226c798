// The mounted file system of a share: its layout, and whether it still works (docs/internals/failover.md,
// rules S1 and S5). `ShareHost` calls it.
import { join } from 'node:path'
import { ShoalError } from '../../../common/errors.ts'
import { run } from '../../../filesystems/file-systems.ts'
import { mountAt } from '../../../filesystems/mount-table.ts'
import {
  anyShareStateDir,
  prepareServedDir,
  type RootContent,
  readRoot,
} from '../../../filesystems/served-dir.ts'
import { hasStopped, stoppedText } from '../../../filesystems/stopped.ts'
import type { VolumeMounter } from '../../../filesystems/volume-mounter.ts'

/** Owns the directories on the volume of one share. */
export class ShareVolume {
  readonly mountPoint: string
  /** The directory that clients see. */
  readonly dataDir: string
  /** The server's own directory. A clone of the volume must not wait for the clients of its origin. */
  readonly stateDir: string

  /** `identity` is the share's random number, as 32 hexadecimal digits. */
  constructor(mountPoint: string, identity: string) {
    this.mountPoint = mountPoint
    this.dataDir = join(mountPoint, 'data')
    this.stateDir = join(mountPoint, `server-${identity}`)
  }

  /**
   * Creates the directories. Child processes do so, because they wait for the volume's I/O.
   * @throws ShoalError `refused` if `data` is a symbolic link, or the files are in the root; `io` or
   *   `no_space` if a tool fails.
   */
  async createDirs(): Promise<void> {
    const root = await readRoot(this.mountPoint)
    refuseFilesInRoot(root)
    // The state of a former share is useless, and a full file system needs its blocks for the new one.
    const former = [
      '-maxdepth',
      '1',
      '-type',
      'd',
      '-name',
      anyShareStateDir,
      '!',
      '-path',
      this.stateDir,
    ]
    await run('find', [this.mountPoint, ...former, '-exec', 'rm', '-r', '{}', '+'])
    // Any user may create files at first, as in /tmp. An existing directory keeps its mode.
    await prepareServedDir(this.mountPoint, root, 'data', { mode: '1777' })
    await run('mkdir', ['-p', '-m', '700', this.stateDir])
  }

  /** Returns why the file system does not work, or null. It causes no I/O. */
  async whyImpaired(): Promise<string | null> {
    if (!(await mountAt(this.mountPoint))) return 'its file system has been unmounted'
    return whyStopped(this.mountPoint)
  }
}

/** A share cannot serve the root, because its clients would then reach the server's state. */
function refuseFilesInRoot({ recorded, data, hasOthers }: RootContent): void {
  const areInRoot = recorded === null ? data === 'absent' && hasOthers : recorded === '.'
  if (!areInRoot) return
  throw new ShoalError(
    'refused',
    'the files of the volume are not in its directory "data", so the share would be empty; ' +
      'mount it with "shoal mount", and move everything but lost+found there',
  )
}

/** Returns the remedy if the file system at `mountPoint` has stopped after an error, or null. */
export async function whyStopped(mountPoint: string): Promise<string | null> {
  const mounted = await mountAt(mountPoint)
  if (!mounted?.refusesWrites && !(await hasStopped(mounted?.device ?? null))) return null
  return `its file system ${stoppedText}; it is mounted again once no disk is full`
}

/** Returns whether no disk is known to be full, so that a new mount can replay its journal. */
export function hasSpace(mounter: VolumeMounter): Promise<boolean> {
  return mounter.fullDiskFinding().then(
    finding => finding === undefined,
    () => false,
  )
}
