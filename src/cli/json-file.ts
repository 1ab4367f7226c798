// Reads and writes the JSON files of `shoal placement plan`. Reads are limited in size, and writes
// are atomic.

import { renameSync, writeFileSync } from 'node:fs'
import { ShoalError } from '../common/errors.ts'
import { readTextFile } from '../common/os/bounded-input.ts'
import { checkParsed } from '../common/parsed-input.ts'

/**
 * Reads and parses a JSON file.
 * @throws ShoalError `bad_request` if it is malformed or too large; `not_found`, `denied` or `io`
 *   if it cannot be read.
 */
export function readJsonFile(path: string): unknown {
  return checkParsed(parse(read(path), path), path)
}

function parse(text: string, path: string): unknown {
  try {
    return JSON.parse(text)
  } catch (thrown) {
    throw new ShoalError('bad_request', `${path} is not valid JSON`, {
      why: (thrown as Error).message,
      next: 'correct the file; the manual page describes its format',
    })
  }
}

/**
 * Writes `text` to a temporary file and renames it, so that an interrupted write leaves the
 * previous file intact.
 * @throws ShoalError `not_found`, `denied` or `io`.
 */
export function writeJsonFile(path: string, text: string): void {
  const temporary = `${path}.shoal-new`
  try {
    writeFileSync(temporary, `${text}\n`)
    renameSync(temporary, path)
  } catch (thrown) {
    throw fileError(path, thrown as NodeJS.ErrnoException, 'write')
  }
}

function read(path: string): string {
  try {
    return readTextFile(path, 'topology')
  } catch (thrown) {
    if (thrown instanceof ShoalError) throw thrown
    throw fileError(path, thrown as NodeJS.ErrnoException, 'read')
  }
}

function fileError(path: string, error: NodeJS.ErrnoException, verb: 'read' | 'write'): ShoalError {
  if (error.code === 'ENOENT' && verb === 'write') {
    return new ShoalError('not_found', `the directory of ${path} does not exist`, {
      next: 'create the directory, or choose another path',
    })
  }
  if (error.code === 'ENOENT') {
    return new ShoalError('not_found', `no such file: ${path}`, {
      next: 'check the path',
    })
  }
  const isDenied = error.code === 'EACCES' || error.code === 'EPERM'
  return new ShoalError(isDenied ? 'denied' : 'io', `cannot ${verb} ${path}`, {
    why: error.message,
    next: 'choose another path, or change its permissions',
  })
}
