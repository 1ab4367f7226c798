// Builds the program for a guest, as it would be packaged. Stripping the types from the TypeScript
// sources at run time would dominate the cost of a test under emulation.
import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { root } from './guest.ts'

/** A compiled copy of the program. */
export interface GuestProgram {
  /** The directory that contains bin/shoal. */
  dir: string
  remove(): void
}

/** Compiles the program into a temporary directory. The addon must have been built. */
export function makeProgram(): GuestProgram {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-program-'))
  const node = (...args: string[]) =>
    execFileSync(join(root, 'bin/with-node'), args, { cwd: root, stdio: 'inherit' })
  const compiler = join(root, 'node_modules/typescript/bin/tsc')
  node(compiler, '-p', 'tsconfig.build.json', '--outDir', join(dir, 'dist'))
  for (const name of ['bin', 'package.json']) {
    cpSync(join(root, name), join(dir, name), { recursive: true })
  }
  mkdirSync(join(dir, 'native'))
  cpSync(join(root, 'native/shoal.node'), join(dir, 'native/shoal.node'))
  symlinkSync(join(root, 'node_modules'), join(dir, 'node_modules'))
  node(join(root, 'scripts/manifest.ts'), dir)
  node(join(root, 'scripts/bundle-cli.ts'), dir)
  return { dir, remove: () => rmSync(dir, { recursive: true, force: true }) }
}
