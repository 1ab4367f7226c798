// The daemon of release 1.0 starts its data process with `node bin/data.js CONFIG`, also after a newer
// package has been installed under it. This script lets it start the executable instead.
import { join } from 'node:path'

const program = join(import.meta.dirname, '../native/shoal-data')
process.execve(program, [program, ...process.argv.slice(2)], process.env)
