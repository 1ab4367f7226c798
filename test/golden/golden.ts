// Reads and checks golden files. Every later version must be able to read what this one writes, so
// a difference means that a format changed without a new version number. `SHOAL_GOLDEN=write`
// rewrites the files, which is only acceptable for unreleased formats.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'

/** Returns the content of the golden file `name`. */
export function readGolden(name: string): string {
  return readFileSync(join(import.meta.dirname, name), 'utf8')
}

/** Asserts that `text` equals the golden file `name`. */
export function checkGolden(name: string, text: string): void {
  if (process.env.SHOAL_GOLDEN === 'write') writeFileSync(join(import.meta.dirname, name), text)
  assert.is(text, readGolden(name), `${name} changed: a new layout needs a new version`)
}
