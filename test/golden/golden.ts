// Reads and checks the golden files in this folder, as `golden.rs` does for the Rust tests.
// `SHOAL_GOLDEN=write` rewrites a file, unless `FROZEN` lists it.
import { createHash } from 'node:crypto'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import * as assert from 'uvu/assert'

/** The absolute path of this folder. */
export const goldenDir = import.meta.dirname

/** Returns the content of the golden file `name`. */
export function readGolden(name: string): string {
  return readFileSync(join(goldenDir, name), 'utf8')
}

/** Returns the SHA-256 of each frozen file, by name. `FROZEN` has the format of sha256sum(1). */
export function frozenFiles(): Map<string, string> {
  const lines = readGolden('FROZEN').matchAll(/^([0-9a-f]{64}) {2}(.+)$/gm)
  return new Map([...lines].map(([, hash, name]) => [name!, hash!]))
}

/** Returns the SHA-256 that a golden file has now. */
export function hashOfGolden(name: string): string {
  return createHash('sha256')
    .update(readFileSync(join(goldenDir, name)))
    .digest('hex')
}

/** A later version may ignore or replace what these files describe, without a new level. */
const neverFrozen = ['data-config.json', 'placement-tables.json']

/** Returns the golden files that a release must freeze, and that are not frozen yet. */
export function unfrozenFiles(): string[] {
  const frozen = frozenFiles()
  return readdirSync(goldenDir, { recursive: true, withFileTypes: true })
    .map(entry => relative(goldenDir, join(entry.parentPath, entry.name)))
    .filter(name => /\.(bin|txt|json|zst)$/.test(name))
    .filter(name => !frozen.has(name) && !neverFrozen.includes(name))
    .sort()
}

/** Asserts that `text` equals the golden file `name`. */
export function checkGolden(name: string, text: string): void {
  const isFrozen = frozenFiles().has(name)
  if (!isFrozen && process.env.SHOAL_GOLDEN === 'write') writeFileSync(join(goldenDir, name), text)
  const advice = isFrozen
    ? 'it is frozen, so a new layout needs a new version'
    : 'if that is intended, run the test with SHOAL_GOLDEN=write'
  assert.is(text, readGolden(name), `${name} differs; ${advice}`)
}
