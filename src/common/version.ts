// The location and version of the installed program.

import { readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'

/**
 * The directory that holds package.json. This also works in a package, where dist/ replaces src/,
 * and in the bundle of the CLI, which is at the same depth.
 */
export const packageRoot = join(import.meta.dirname, '../..')

const manifestPath = join(packageRoot, 'package.json')
let versionAtStart: string | undefined

/** Returns the program's version. Only the first call reads package.json. */
export function programVersion(): string {
  versionAtStart ??= JSON.parse(readFileSync(manifestPath, 'utf8')).version as string
  return versionAtStart
}

/** Reads the version that is installed now, which an upgrade changes beneath a running daemon. */
export async function installedVersion(): Promise<string> {
  return JSON.parse(await readFile(manifestPath, 'utf8')).version
}
