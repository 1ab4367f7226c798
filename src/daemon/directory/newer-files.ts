// Protects the files that a newer version wrote, and that this one would otherwise replace after a
// downgrade. None of them is needed to serve data, so each is renamed and begun again.
import { readFile, rename } from 'node:fs/promises'
import { join } from 'node:path'
import type { Log } from '../../common/log.ts'
import { fileVersion, parseFile } from './peer-file.ts'

const replaceableFiles = ['scrubs.json', 'docker.json']

/**
 * Renames each file of the peer directory that a newer release has written, in a format that this
 * one cannot read, to `NAME.vVERSION`. Call it before anything reads them. Failures are only
 * logged.
 */
export async function preserveNewerFiles(dir: string, log: Log): Promise<void> {
  for (const name of replaceableFiles) await preserve(join(dir, name), log)
}

async function preserve(path: string, log: Log): Promise<void> {
  try {
    const version = parseFile(await readFile(path))?.version ?? 0
    if (version <= fileVersion) return
    const kept = `${path}.v${version}`
    await rename(path, kept)
    const next = 'to use its contents, move the file back after reinstalling that version'
    log.warn({ kept, next }, 'a file was written by a newer version, and has been set aside')
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code === 'ENOENT') return
    log.warn({ err: thrown, path }, 'failed to check the version of a file; it may be replaced')
  }
}
