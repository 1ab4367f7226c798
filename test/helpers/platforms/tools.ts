// Provides the programs of other platforms that the long tests run. They are built or installed into
// `.cache` on first use, from the Go module proxy, conda-forge and PyPI.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { packageRoot } from '../../../src/common/version.ts'

const cache = join(packageRoot, '.cache/platforms')
/** This module pins the versions of the sidecars and of csi-sanity. */
export const goModule = join(packageRoot, 'test/tools/kubernetes')

/** Returns the path of a static program from a package of `goModule`. */
export function goProgram(goPackage: string): string {
  const path = join(cache, 'go', basename(goPackage))
  if (existsSync(path)) return path
  mkdirSync(cache, { recursive: true })
  // Without optimization, the build takes half as long.
  const flags = ['-buildvcs=false', '-gcflags=all=-N -l', '-ldflags=-s -w']
  const env = { ...process.env, CGO_ENABLED: '0' }
  execFileSync('go', ['build', ...flags, '-o', path, goPackage], { cwd: goModule, env })
  return path
}

/** Returns the `bin` directory of an environment with these packages from conda-forge. */
export function condaPrograms(name: string, packages: string[]): string {
  return install(name, packages, dir => {
    execFileSync('micromamba', ['create', '-q', '-y', '-p', dir, '-c', 'conda-forge', ...packages])
  })
}

/** Returns the `bin` directory of a virtual environment with these packages from PyPI. */
export function pythonPrograms(name: string, packages: string[]): string {
  return install(name, packages, dir => {
    execFileSync('python3', ['-m', 'venv', dir])
    execFileSync(join(dir, 'bin/pip'), ['install', '--quiet', '--no-compile', ...packages])
  })
}

/** Such environments cannot be moved, so a file marks the complete ones. */
function install(name: string, packages: string[], create: (dir: string) => void): string {
  const dir = join(cache, name)
  const marker = join(dir, `.complete-${packages.join('+')}`)
  if (!existsSync(marker)) {
    rmSync(dir, { recursive: true, force: true })
    mkdirSync(cache, { recursive: true })
    create(dir)
    writeFileSync(marker, '')
  }
  return join(dir, 'bin')
}
