// Builds another revision of Shoal for the comparison, in a folder of its own and with that
// revision's own scripts. A folder that already holds the build is used again.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from '../../../src/common/version.ts'

/** Holds the commit of the extracted sources. */
const commitFile = '.bench-commit'
/** Exists once the build is complete. */
const builtFile = '.bench-built'

/** Returns the full commit ID of `revision`. Throws if the repository does not have it. */
export function resolveCommit(revision: string): string {
  const args = ['rev-parse', '--verify', '--quiet', '--end-of-options', `${revision}^{commit}`]
  try {
    return execFileSync('git', args, { cwd: packageRoot, encoding: 'utf8' }).trim()
  } catch {
    throw new Error(`${revision} is not a commit of this repository; try git fetch --unshallow`)
  }
}

/**
 * Makes `dir` a built checkout of `commit`. An interrupted build continues.
 * @throws Error if `dir` holds anything else, or the build fails.
 */
export function buildRevision(commit: string, dir: string): void {
  mkdirSync(dir, { recursive: true })
  if (readdirSync(dir).length === 0) extract(commit, dir)
  const marker = join(dir, commitFile)
  if (!existsSync(marker) || readFileSync(marker, 'utf8').trim() !== commit)
    throw new Error(`${dir} holds no build of ${commit}; choose an empty folder with --build-dir`)
  if (existsSync(join(dir, builtFile))) return
  // A shared target directory would make the two revisions overwrite each other's build.
  const target = join(dir, 'native/target')
  const env = { ...process.env, CARGO_TARGET_DIR: target }
  execFileSync('scripts/setup', { cwd: dir, env, stdio: ['ignore', 2, 2] })
  execFileSync('scripts/build', ['--lto'], { cwd: dir, env, stdio: ['ignore', 2, 2] })
  rmSync(target, { recursive: true, force: true })
  writeFileSync(join(dir, builtFile), '')
}

/** Returns the path of the command of `revision`. It is built if necessary, in `buildDir` or the cache. */
export function builtProgram(revision: string, buildDir: string | undefined): string {
  const commit = resolveCommit(revision)
  const dir = buildDir ?? join(packageRoot, '.cache/upgrade', commit)
  buildRevision(commit, dir)
  return join(dir, 'bin/shoal')
}

function extract(commit: string, dir: string): void {
  const archive = execFileSync('git', ['archive', commit], { cwd: packageRoot, maxBuffer: 2 ** 30 })
  execFileSync('tar', ['-x', '-C', dir], { input: archive })
  writeFileSync(join(dir, commitFile), `${commit}\n`)
}
