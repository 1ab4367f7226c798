// Regenerates man/ from the commands and settings, and updates the page list in package.json, which
// npm uses to install them. It also regenerates docs/reference. test/tidy.test.ts checks that all
// of these are current.
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { manPages } from './man-pages/pages.ts'
import { referencePages } from './reference/pages.ts'

const dir = join(import.meta.dirname, '../man')
const pages = await manPages(join(import.meta.dirname, '..'))
mkdirSync(dir, { recursive: true })
for (const name of readdirSync(dir)) if (!pages.has(name)) rmSync(join(dir, name))
for (const [name, text] of pages) writeFileSync(join(dir, name), text)
for (const [path, text] of referencePages()) writeFileSync(join(dir, '..', path), text)

const manifest = join(dir, '../package.json')
const before = readFileSync(manifest, 'utf8')
const man = [...pages.keys()].sort().map(name => `man/${name}`)
const after = `${JSON.stringify({ ...JSON.parse(before), man }, null, 2)}\n`
// Any write would make the bundles stale.
if (after !== before) writeFileSync(manifest, after)
