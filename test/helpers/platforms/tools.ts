// Provides the programs of other platforms that the long tests run. They are built or installed into
// `.cache` on first use, from the Go module proxy, conda-forge, PyPI and Maven Central.
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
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
    const channel = ['--override-channels', '-c', 'conda-forge']
    execFileSync('micromamba', ['create', '-qy', '-p', dir, ...channel, ...packages])
  })
}

/** Returns the `bin` directory of a virtual environment with these packages from PyPI. */
export function pythonPrograms(name: string, packages: string[]): string {
  return install(name, packages, dir => {
    execFileSync('python3', ['-m', 'venv', dir])
    execFileSync(join(dir, 'bin/pip'), ['install', '--quiet', '--no-compile', ...packages])
  })
}

/** Returns the `bin` directory of an archive from Maven Central, given as `GROUP:ARTIFACT:VERSION`. */
export function mavenPrograms(name: string, artifact: string, sha256: string): string {
  return install(name, [artifact], dir => {
    const [goal, local] = [
      'org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy',
      join(dir, 'maven'),
    ]
    const options = [
      `artifact=${artifact}:tar.gz`,
      `outputDirectory=${dir}`,
      `maven.repo.local=${local}`,
    ]
    execFileSync('mvn', ['-q', '-B', goal, ...options.map(one => `-D${one}`)])
    const archive = join(dir, `${artifact.split(':').slice(1).join('-')}.tar.gz`)
    const found = createHash('sha256').update(readFileSync(archive)).digest('hex')
    if (found !== sha256) throw new Error(`${artifact} has the unexpected digest ${found}`)
    execFileSync('tar', ['-xzf', archive, '--strip-components=1', '-C', dir])
    for (const path of [archive, local]) rmSync(path, { recursive: true })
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
