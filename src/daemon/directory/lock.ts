// Ensures that only one daemon uses a peer directory, whatever its configuration. The kernel
// releases the lock when the holder exits for any reason, so a leftover lock file is harmless.
import { type FileHandle, open } from 'node:fs/promises'
import { join } from 'node:path'
import { ShoalError } from '../../common/errors.ts'
import { native } from '../../native.ts'

/**
 * Locks the directory and returns the lock file. Closing it releases the lock.
 * @throws ShoalError `conflict` if another process holds the lock.
 */
export async function lockDirectory(dir: string): Promise<FileHandle> {
  // Owner only: any user who can open the file could lock it and keep the daemon from starting.
  const file = await open(join(dir, 'control.lock'), 'a', 0o600)
  if (native().lockFile(file.fd)) return file
  await file.close()
  throw new ShoalError('conflict', `another daemon is already running in ${dir}`, {
    next: 'stop it first, or choose another directory: --dir',
  })
}
