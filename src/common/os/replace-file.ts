// Replaces a file atomically and durably: after a crash it has either its old or its new contents.
import { open, rename, stat } from 'node:fs/promises'
import { dirname } from 'node:path'

/**
 * Writes `contents` to `path`, keeping its mode. A new file gets `newMode`. Calls for one path must not overlap.
 * @throws The errors of the file system.
 */
export async function replaceFile(
  path: string,
  contents: string | Buffer,
  newMode = 0o644,
): Promise<void> {
  const { mode } = await stat(path).catch(() => ({ mode: newMode }))
  const temporary = `${path}.shoal-new`
  const file = await open(temporary, 'w', 0o600)
  try {
    await file.writeFile(contents)
    await file.chmod(mode)
    await file.sync()
  } finally {
    await file.close()
  }
  await rename(temporary, path)
  const dir = await open(dirname(path))
  await dir.sync().finally(() => dir.close())
}
