// A data process that cannot read how far scrubs are begins them anew, and writes that into scrubs.json.
// What a newer version wrote there is put aside before.
import { readFileSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import type { Log } from '../../common/log.ts'
import { fileVersion, parseFile } from './peer-file.ts'

/** Before a data process starts. */
export function preserveNewerScrubFile(dir: string, log: Log): void {
  const path = join(dir, 'scrubs.json')
  try {
    const version = parseFile(readFileSync(path))?.version ?? 0
    if (version <= fileVersion) return
    const kept = `${path}.v${version}`
    renameSync(path, kept)
    const next = 'to go on with it, move it back when that version is installed again'
    log.warn({ kept, next }, 'a newer version wrote how far scrubs are: they begin anew here')
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code === 'ENOENT') return
    log.warn({ err: thrown, path }, 'how far scrubs are may be lost')
  }
}
