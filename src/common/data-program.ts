// Locates the executable of the data process, for the daemon and for `shoal doctor`.
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from './version.ts'

/** The path of `shoal-data`. */
export const dataProgram = join(packageRoot, 'native/shoal-data')

/**
 * Returns the command that starts the installed version's data process, without its configuration file.
 * After a downgrade to release 1.0, that is a script.
 */
export function dataCommand(): [program: string, ...args: string[]] {
  return existsSync(dataProgram)
    ? [dataProgram]
    : [process.execPath, join(packageRoot, 'bin/data.js')]
}
