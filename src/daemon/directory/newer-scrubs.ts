// Protects the scrub progress that a newer version wrote to `scrubs.json` during a downgrade. A
// data process that cannot read the file restarts its scrubs and overwrites it, so the file is
// renamed first.
import { readFileSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import type { Log } from '../../common/log.ts'
import { fileVersion, parseFile } from './peer-file.ts'

/**
 * Renames a `scrubs.json` of a newer format. Call it before starting the data process. Failures are
 * only logged.
 */
export function preserveNewerScrubFile(dir: string, log: Log): void {
  const path = join(dir, 'scrubs.json')
  try {
    const version = parseFile(readFileSync(path))?.version ?? 0
    if (version <= fileVersion) return
    const kept = `${path}.v${version}`
    renameSync(path, kept)
    const next = 'to resume those scrubs, move the file back after reinstalling that version'
    log.warn(
      { kept, next },
      'scrub progress was written by a newer version; scrubs restart from the beginning',
    )
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code === 'ENOENT') return
    log.warn(
      { err: thrown, path },
      'failed to check or preserve the scrub progress file; the progress may be lost',
    )
  }
}
