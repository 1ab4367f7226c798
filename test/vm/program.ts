// Builds the program as it would be packaged, for guests and benchmarks. Stripping the types from the
// TypeScript sources at run time would dominate the cost of a test under emulation.
import { execFileSync } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'

/** A compiled copy of the program. */
export interface GuestProgram {
  /** The directory that contains bin/shoal. */
  dir: string
  remove(): void
}

/**
 * Compiles the checkout `root` into a temporary directory. Its native parts must have been built.
 * @param daemon Replaces the entry point of the daemon. It is a path in the checkout.
 */
export function makeProgram(root = packageRoot, daemon?: string): GuestProgram {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-program-'))
  const node = (...args: string[]) =>
    execFileSync(join(root, 'bin/with-node'), args, { cwd: root, stdio: 'inherit' })
  const compiler = join(root, 'node_modules/typescript/bin/tsc')
  node(compiler, '-p', 'tsconfig.build.json', '--noCheck', '--outDir', join(dir, 'dist'))
  for (const name of ['bin', 'package.json']) {
    cpSync(join(root, name), join(dir, name), { recursive: true })
  }
  mkdirSync(join(dir, 'native'))
  // An older revision lacks the executable, and perhaps the bundle.
  const has = (name: string) => existsSync(join(root, name))
  for (const name of ['native/shoal.node', 'native/shoal-data'].filter(has))
    cpSync(join(root, name), join(dir, name))
  symlinkSync(join(root, 'node_modules'), join(dir, 'node_modules'))
  for (const script of ['scripts/manifest.ts', 'scripts/bundle-cli.ts'].filter(has))
    node(join(root, script), dir, ...(daemon ? [daemon] : []))
  return { dir, remove: () => rmSync(dir, { recursive: true, force: true }) }
}
