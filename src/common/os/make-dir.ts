// Recursive directory creation. Node's own `recursive` option loops forever where the kernel
// rejects new entries with ENOENT, as it does below /proc.
import { existsSync, mkdirSync, statSync } from 'node:fs'
import { dirname } from 'node:path'

/**
 * Creates `path` and any missing parents with `mode`. An existing directory is left unchanged.
 * @throws The errors of `mkdirSync`.
 */
export function makeDir(path: string, mode = 0o755): void {
  try {
    mkdirSync(path, { mode })
  } catch (thrown) {
    const { code } = thrown as NodeJS.ErrnoException
    if (code === 'EEXIST' && statSync(path).isDirectory()) return
    if (code !== 'ENOENT' || existsSync(dirname(path))) throw thrown
    makeDir(dirname(path), mode)
    makeDir(path, mode)
  }
}
