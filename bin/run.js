// Starts the CLI: from the TypeScript sources in a checkout, and from `dist/` in a package.
import { existsSync } from 'node:fs'
import module from 'node:module'
import { homedir } from 'node:os'
import { join } from 'node:path'

// A closed pipe, as in `shoal volume list | head`, is not an error.
process.stdout.on('error', error => {
  if (error.code === 'EPIPE') process.exit(0)
  const why = error.message.replace(/^E\w+: (.*), write$/, '$1')
  process.stderr.write(`error: cannot write the output: ${why}\n`)
  process.exit(1)
})

const root = join(import.meta.dirname, '..')
const isSource = existsSync(join(root, 'src'))
// The cache is in the user's own directory. Write access to it already implies control of the
// account.
module.enableCompileCache(join(process.env.XDG_CACHE_HOME || join(homedir(), '.cache'), 'shoal'))
const { main } = await import(isSource ? '../src/cli/main.ts' : '../dist/cli/main.js')
await main(root, isSource)
