// Detects that this machine's package manager is at work (docs/internals/failover.md, rule W8).
import { readdir, readFile, readlink, realpath, stat } from 'node:fs/promises'

/** The files that dpkg and rpm lock while they change packages. */
const lockFiles = ['/var/lib/dpkg/lock-frontend', '/var/lib/dpkg/lock', '/var/lib/rpm/.rpm.lock']

/** Returns whether apt, dpkg or rpm holds its lock. */
export async function isChangingPackages(): Promise<boolean> {
  const locks = await readFile('/proc/locks', 'utf8')
  for (const path of lockFiles) {
    const file = await stat(path).catch(() => null)
    if (!file) continue
    // A file elsewhere can have the same inode number. The device numbers cannot decide that, because
    // on Btrfs those of stat(2) and /proc/locks differ.
    for (const [, pid] of locks.matchAll(new RegExp(` (\\d+) \\w+:\\w+:${file.ino} `, 'g')))
      if ((await openFilesOf(pid!)).includes(await realpath(path))) return true
  }
  return false
}

/** Returns the paths that a process has open. It may close them or exit meanwhile. */
async function openFilesOf(pid: string): Promise<string[]> {
  const dir = `/proc/${pid}/fd`
  const descriptors = await readdir(dir).catch(() => [])
  return Promise.all(descriptors.map(one => readlink(`${dir}/${one}`).catch(() => '')))
}
