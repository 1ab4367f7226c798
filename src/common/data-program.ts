// Locates the executable of the data process, for the daemon and for `shoal doctor`.
import { join } from 'node:path'
import { packageRoot } from './version.ts'

/** The path of `shoal-data`. */
export const dataProgram = join(packageRoot, 'native/shoal-data')
