// One daemon for each directory, whatever their settings. The kernel frees the lock with the process
// that holds it, however that ends; the file stays, and means nothing.
import { closeSync, openSync } from 'node:fs'
import { join } from 'node:path'
import { ShoalError } from '../../common/errors.ts'
import { native } from '../../native.ts'

/** Held until the returned file is closed. */
export function lockDirectory(dir: string): number {
  // FOR OUR USER ALONE: whoever may open it may lock it, and keep us from starting.
  const file = openSync(join(dir, 'control.lock'), 'a', 0o600)
  if (native().lockFile(file)) return file
  closeSync(file)
  throw new ShoalError('conflict', `another daemon runs in ${dir} already`, {
    next: 'stop it first, or choose another directory: --dir',
  })
}
