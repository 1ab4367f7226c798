// Recursive directory creation. Node's own `recursive` option loops forever where the kernel
// rejects new entries with ENOENT, as it does below /proc.
import { mkdir, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { exists } from './exists.ts'

/**
 * Creates `path` and any missing parents with `mode`. An existing directory is left unchanged.
 * @throws The errors of `mkdir`.
 */
export async function makeDir(path: string, mode = 0o755): Promise<void> {
  if (dirname(path) !== path && !(await exists(dirname(path)))) await makeDir(dirname(path), mode)
  try {
    await mkdir(path, { mode })
  } catch (thrown) {
    const { code } = thrown as NodeJS.ErrnoException
    if (code !== 'EEXIST' || !(await stat(path)).isDirectory()) throw thrown
  }
}
