// Provides the programs that only long tests need, from Debian packages. `scripts/setup` leaves them
// out, so that `npm test` does not pay for their download.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'

const cache = join(packageRoot, '.cache/debian')

/**
 * Returns the path of a self-contained program, such as `usr/bin/promtool`. Its package is unpacked
 * into `.cache` and not installed, because installing it could start a service.
 */
export function unpackedProgram(debianPackage: string, path: string): string {
  const tree = join(cache, debianPackage)
  if (!existsSync(tree)) {
    mkdirSync(cache, { recursive: true })
    const work = mkdtempSync(`${tree}.`)
    aptGet(['download', '-o', 'APT::Sandbox::User=root', debianPackage], work)
    execFileSync('dpkg', ['-x', readdirSync(work)[0]!, 'tree'], { cwd: work })
    renameSync(join(work, 'tree'), tree)
    rmSync(work, { recursive: true })
  }
  return join(tree, path)
}

/** Returns `path` after installing its package if the file is missing, which needs root. */
export function installedProgram(debianPackage: string, path: string): string {
  if (!existsSync(path)) aptGet(['install', '-y', '--no-install-recommends', debianPackage])
  return path
}

/** Runs apt-get. After a failure it updates the package lists, which needs root, and retries. */
function aptGet(args: string[], cwd = packageRoot): void {
  const env = { ...process.env, DEBIAN_FRONTEND: 'noninteractive' }
  const run = (...words: string[]) => execFileSync('apt-get', ['-qq', ...words], { cwd, env })
  try {
    run(...args)
  } catch {
    run('update')
    run(...args)
  }
}
