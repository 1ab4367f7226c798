// Starts the data process of a peer: `node bin/data.js CONFIG`. The daemon runs this script; it is
// not meant to be run by hand.
import { existsSync } from 'node:fs'
import { join } from 'node:path'

const [config] = process.argv.slice(2)
const isSource = existsSync(join(import.meta.dirname, '../src'))
const main = isSource ? '../src/daemon/data-main.ts' : '../dist/daemon/data-main.js'
try {
  if (config === undefined) throw new Error('missing configuration file; usage: data.js CONFIG')
  const { runDataProcess } = await import(main)
  await runDataProcess(config)
} catch (thrown) {
  // Standard error is the data log, which the control process's errors refer to.
  console.error(thrown instanceof Error ? thrown.message : String(thrown))
  process.exitCode = 1
}
