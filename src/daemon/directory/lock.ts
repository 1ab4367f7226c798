// Ensures that only one daemon uses a peer directory, whatever its configuration. The kernel
// releases the lock when the holder exits for any reason, so a leftover lock file is harmless.
import { closeSync, openSync } from 'node:fs'
import { join } from 'node:path'
import { ShoalError } from '../../common/errors.ts'
import { native } from '../../native.ts'

/**
 * Locks the directory and returns the file descriptor. Closing it releases the lock.
 * @throws ShoalError `conflict` if another process holds the lock.
 */
export function lockDirectory(dir: string): number {
  // Owner only: any user who can open the file could lock it and keep the daemon from starting.
  const file = openSync(join(dir, 'control.lock'), 'a', 0o600)
  if (native().lockFile(file)) return file
  closeSync(file)
  throw new ShoalError('conflict', `another daemon is already running in ${dir}`, {
    next: 'stop it first, or choose another directory: --dir',
  })
}
