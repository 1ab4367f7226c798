// Serializes work on one volume across the processes of a machine: commands, LXC hooks and the
// volume plugin. The kernel releases a lock when its holder exits.
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { poll } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { makeDir } from '../common/os/make-dir.ts'
import { native } from '../native.ts'

const lockDir = '/run/shoal/locks'
const lockTimeoutMs = 60_000
const retryMs = 50

/**
 * Runs `work` while holding the lock `name`, which must be a valid file name.
 * @throws ShoalError `denied` unless running as root; `busy` if the lock is held for a minute.
 */
export async function withLock<T>(name: string, work: () => Promise<T>): Promise<T> {
  if (process.getuid?.() !== 0)
    throw new ShoalError('denied', 'only root can mount and unmount volumes')
  await makeDir(lockDir)
  const file = await open(join(lockDir, name), 'a', 0o600)
  try {
    if (await poll(lockTimeoutMs, retryMs, () => native().lockFile(file.fd) || undefined))
      return await work()
    throw new ShoalError('busy', `another process is mounting or unmounting ${name}`, {
      next: 'wait for it; shoal status shows whether its I/O is blocked',
    })
  } finally {
    await file.close()
  }
}

/**
 * Takes a shared lock of fcntl(2) on an open file, until that is closed. Returns false if another process
 * has an exclusive lock.
 */
export function tryLockShared(file: number): boolean {
  return native().lockFileShared(file)
}
