// Creates and unpacks support bundles, and lists the forms in which a secret could be in one.
import { mkdtempSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { tool } from './demo-cluster.ts'
import type { Site } from './site.ts'

/** Runs `shoal support-bundle` with `flags`, and returns the directory of its files and its manifest. */
export async function unpackedBundle(site: Site, ...flags: string[]) {
  const dir = mkdtempSync(join(site.dir, 'bundle-'))
  const archive = `${dir}.tar.gz`
  await site.json(site.entry, 'support-bundle', '--to', archive, ...flags)
  assert.is(statSync(archive).mode & 0o777, 0o600)
  await tool('tar', '-xzf', archive, '-C', dir, '--strip-components=1')
  const read = (name: string) => readFileSync(join(dir, name), 'utf8')
  const manifest: { files: string[]; omitted: { name: string }[] } = JSON.parse(
    read('manifest.json'),
  )
  return { dir, read, ...manifest }
}

/** Returns a secret as it is, and in the encodings that Shoal uses. */
export function formsOf(secret: string | Buffer): (string | Buffer)[] {
  const bytes = Buffer.from(secret)
  // The last characters of base64 depend on what follows.
  const base64 = (['base64', 'base64url'] as const).map(kind => bytes.toString(kind).slice(0, -4))
  return [bytes, bytes.toString('hex'), ...base64]
}
