// Observes this machine's package manager, and keeps the scripts of packages from running while the volumes of
// a service are mounted (docs/internals/failover.md, rule W8).
import { constants } from 'node:fs'
import {
  type FileHandle,
  open,
  readdir,
  readFile,
  readlink,
  realpath,
  stat,
} from 'node:fs/promises'
import { join } from 'node:path'
import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { tryLockShared } from '../../../filesystems/lock.ts'

const rpmLock = 'var/lib/rpm/.rpm.lock'
/** The files that apt, dpkg and rpm lock while they change packages. */
const activityLocks = ['var/lib/dpkg/lock-frontend', 'var/lib/dpkg/lock', rpmLock]
/**
 * The files that dpkg and rpm must lock before they run a script. dpkg waits for the lock of its
 * triggers, whereas it would fail at once if one of its other locks were taken.
 */
const scriptLocks = ['var/lib/dpkg/triggers/Lock', rpmLock]
/** A package manager that takes longer is probably waiting for an answer from the operator. */
const overdueMs = 600_000

/** A process that holds a lock of the package manager. */
interface Holder {
  pid: string
  /** The name of its program, such as `apt-get`. */
  name: string
  /** False for a front end such as apt, which leaves the scripts to dpkg. */
  runsScripts: boolean
}

/** Returns whether apt, dpkg or rpm holds its lock. */
export async function isChangingPackages(): Promise<boolean> {
  return (await findHolders('/')).length > 0
}

/** Observes and takes the locks of one machine's package manager, and remembers the age of their holders. */
export class PackageLocks {
  readonly #clock: Clock
  readonly #root: string
  /** The monotonic time at which each holder was first seen, by its PID. */
  #firstSeenMs = new Map<string, number>()

  /** `root` is the directory that contains the package manager's `var/lib`. */
  constructor(clock: Clock, root = '/') {
    this.#clock = clock
    this.#root = root
  }

  /** Returns a sentence about a dpkg or rpm that has been running for more than ten minutes, or null. */
  async whyStuck(): Promise<string | null> {
    const stuck = (await this.#observe()).find(one => one.runsScripts && one.isOverdue)
    return stuck ? describeStuck(stuck) : null
  }

  /**
   * Runs `work` while no script of a package is running, and delays those that would start meanwhile.
   *
   * @throws ShoalError `busy` while a package manager is at work, and `refused` once dpkg or rpm has taken
   * more than ten minutes. A front end that has taken that long is ignored while it runs no dpkg.
   */
  async withoutScripts(work: () => Promise<void>): Promise<void> {
    const files: FileHandle[] = []
    try {
      for (const lock of scriptLocks) {
        const file = await openLock(join(this.#root, lock))
        if (file !== null) files.push(file)
      }
      // The locks come first, so that a dpkg which the observation misses cannot pass them.
      const isLocked = files.every(file => tryLockShared(file.fd))
      const holders = await this.#observe()
      const stuck = holders.find(one => one.runsScripts && one.isOverdue)
      if (stuck) throw new ShoalError('refused', describeStuck(stuck))
      if (!isLocked || holders.some(one => !one.isOverdue))
        throw new ShoalError('busy', 'it waits for its package manager to finish', {
          data: { is_changing_packages: true },
        })
      await work()
    } finally {
      for (const file of files) await file.close()
    }
  }

  async #observe(): Promise<(Holder & { isOverdue: boolean })[]> {
    const holders = await findHolders(this.#root)
    const nowMs = this.#clock.monotonicMs()
    const firstSeenMs = (pid: string) => this.#firstSeenMs.get(pid) ?? nowMs
    this.#firstSeenMs = new Map(holders.map(({ pid }) => [pid, firstSeenMs(pid)]))
    return holders.map(one => ({ ...one, isOverdue: nowMs - firstSeenMs(one.pid) >= overdueMs }))
  }
}

/** Opens or creates a lock file. Returns null if the package manager could not create it either. */
async function openLock(path: string): Promise<FileHandle | null> {
  try {
    return await open(path, constants.O_RDONLY | constants.O_CREAT, 0o600)
  } catch (thrown) {
    const { code = '' } = thrown as NodeJS.ErrnoException
    if (['ENOENT', 'EROFS', 'ENOSPC'].includes(code)) return null
    throw thrown
  }
}

function describeStuck({ name, pid }: Holder): string {
  return `no volume can be mounted until ${name} (process ${pid}) ends, which has run for over ten minutes; answer its question, or end it`
}

/** Lists the processes that hold a lock of the package manager below `root`, once for each lock. */
async function findHolders(root: string): Promise<Holder[]> {
  const locks = await readFile('/proc/locks', 'utf8')
  const holders: Holder[] = []
  for (const lock of activityLocks) {
    const path = join(root, lock)
    const file = await stat(path).catch(() => null)
    if (!file) continue
    // A file elsewhere can have the same inode number. The device numbers cannot decide that, because
    // on Btrfs those of stat(2) and /proc/locks differ.
    for (const match of locks.matchAll(new RegExp(` (\\d+) \\w+:\\w+:${file.ino} `, 'g'))) {
      const pid = match[1]!
      // The name is read first, so that a process which exits meanwhile is left out.
      const name = (await readFile(`/proc/${pid}/comm`, 'utf8').catch(() => '')).trim()
      if ((await openFilesOf(pid)).includes(await realpath(path)))
        holders.push({ pid, name, runsScripts: lock === rpmLock || name === 'dpkg' })
    }
  }
  return holders
}

/** Returns the paths that a process has open. It may close them or exit meanwhile. */
async function openFilesOf(pid: string): Promise<string[]> {
  const dir = `/proc/${pid}/fd`
  const descriptors = await readdir(dir).catch(() => [])
  return Promise.all(descriptors.map(one => readlink(`${dir}/${one}`).catch(() => '')))
}
