// Writes the oclif command manifest for the package, so that the CLI loads only the invoked command.
// Usage: scripts/manifest.ts [DIR]   DIR contains package.json and dist; the default is the repository.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { loadCommands } from '../src/cli/main.ts'
import { getManifest } from '../src/cli/manifest-cache.ts'

const root = process.argv[2] ?? join(import.meta.dirname, '..')
const config = await loadCommands(root, 'compiled')
writeFileSync(join(root, 'dist/oclif.manifest.json'), `${JSON.stringify(getManifest(config))}\n`)
