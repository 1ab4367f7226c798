// What a person types to run this program from where they are.
import { accessSync, constants } from 'node:fs'
import { delimiter, join, sep } from 'node:path'
import { packageRoot } from '../version.ts'

/** An installed package is on the PATH; a checkout is not. */
export function programWord(root = packageRoot, cwd = process.cwd()): string {
  if (root.split(sep).includes('node_modules')) return 'shoal'
  return root === cwd ? 'bin/shoal' : join(root, 'bin/shoal')
}

/** Whether typing its name runs another program. */
export function isInPath(program: string, path = process.env.PATH ?? ''): boolean {
  return path.split(delimiter).some(dir => {
    try {
      accessSync(join(dir, program), constants.X_OK)
      return true
    } catch {
      return false
    }
  })
}
