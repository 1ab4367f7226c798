// Tests for a file without blocking the event loop, as `existsSync` would on a disk that hangs.
import { access } from 'node:fs/promises'

/** Returns whether `path` leads to a file of any kind. Any error counts as its absence. */
export function exists(path: string): Promise<boolean> {
  return access(path).then(
    () => true,
    () => false,
  )
}
