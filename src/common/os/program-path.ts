// Finds programs. bin/with-node has added the system's directories to the PATH, so every caller and every
// child process finds the same ones, also under cron.
import { accessSync, constants, existsSync } from 'node:fs'
import { delimiter, join, sep } from 'node:path'
import { packageRoot } from '../version.ts'

/**
 * Returns the command that runs Shoal from `cwd`: `shoal` for an installed package, which is on the
 * PATH, and the path of bin/shoal for a checkout.
 */
export function programPath(root = packageRoot, cwd = process.cwd()): string {
  if (root.split(sep).includes('node_modules') || root === '/usr/lib/shoal') return 'shoal'
  return root === cwd ? 'bin/shoal' : join(root, 'bin/shoal')
}

/** Returns true if an executable named `program` exists in a directory of `path`. */
export function isInPath(program: string, path = process.env.PATH ?? ''): boolean {
  return findInPath(program, path) !== undefined
}

/** Returns true if the system whose root directory is `root`, such as a container's host, has `program`. */
export function isInstalledIn(root: string, program: string): boolean {
  const dirs = ['usr/sbin', 'usr/bin', 'sbin', 'bin', 'usr/local/sbin', 'usr/local/bin']
  return dirs.some(dir => existsSync(join(root, dir, program)))
}

/** Returns the first executable named `program` in the directories of `path`. */
export function findInPath(program: string, path = process.env.PATH ?? ''): string | undefined {
  const candidates = path.split(delimiter).map(dir => join(dir, program))
  return candidates.find(candidate => {
    try {
      accessSync(candidate, constants.X_OK)
      return true
    } catch {
      return false
    }
  })
}
