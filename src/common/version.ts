// The location and version of the installed program.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'

/**
 * The directory that holds package.json. This also works in a package, where dist/ replaces src/,
 * and in the bundle of the CLI, which is at the same depth.
 */
export const packageRoot = join(import.meta.dirname, '../..')

/** Reads the program's version from package.json. */
export function programVersion(): string {
  const manifest = JSON.parse(readFileSync(join(packageRoot, 'package.json'), 'utf8'))
  return (manifest as { version: string }).version
}
