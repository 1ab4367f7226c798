// Builds the two versions of a rolling upgrade, and installs them for single peers as a package manager
// would.
//
// The old version is this checkout, or the git revision in SHOAL_UPGRADE_FROM, which is built in
// SHOAL_UPGRADE_BUILD_DIR. The next one is this checkout with the cargo feature `next-level`: it has one
// more cluster level with a new field, and other versions of the wire and control protocols.
import { execFileSync } from 'node:child_process'
import {
  cpSync,
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import * as assert from 'uvu/assert'
import { clippyEnv } from '../../../scripts/testing/clippy.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { buildRevision, resolveCommit } from '../../bench/against/revision.ts'

/** Makes `root` an installation of the version in `from`. Processes that run from it continue. */
export function install(from: string, root: string): void {
  rmSync(root, { recursive: true, force: true })
  for (const name of ['bin', 'src', 'package.json'])
    cpSync(join(from, name), join(root, name), { recursive: true })
  for (const name of ['node_modules', 'native/shoal.node', 'native/shoal-data', 'dist/web']) {
    mkdirSync(dirname(join(root, name)), { recursive: true })
    if (existsSync(join(from, name))) symlinkSync(join(from, name), join(root, name))
  }
}

/** Returns the directory of the old version, after building it if necessary. */
export function oldVersion(): string {
  const revision = process.env.SHOAL_UPGRADE_FROM
  return revision ? builtVersion(revision) : packageRoot
}

/** Returns the directory of a git revision, after building it if necessary. */
export function builtVersion(revision: string): string {
  const commit = resolveCommit(revision)
  const dir = process.env.SHOAL_UPGRADE_BUILD_DIR ?? join(packageRoot, '.cache/upgrade', commit)
  buildRevision(commit, dir)
  return dir
}

/** Builds the next version in `root`. */
export function buildNextVersion(root: string): void {
  install(packageRoot, root)
  const script = join(packageRoot, 'scripts/build')
  execFileSync(script, ['--next-level', join(root, 'native')], {
    env: clippyEnv(),
    stdio: ['ignore', 2, 2],
  })
  const path = join(root, 'src/data/protocol.ts')
  const text = readFileSync(path, 'utf8')
  const raised = text.replace(/(?<=const protocolM(?:in|ax) = )\d+/g, old => `${Number(old) + 1}`)
  assert.is.not(raised, text)
  writeFileSync(path, raised)
}
