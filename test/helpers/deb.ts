// Builds the Debian package for tests: uncompressed, and with the addon that is already built.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'
import { installedProgram } from './debian.ts'

/** Writes the package into `dir` and returns its path. */
export function buildDeb(dir: string): string {
  installedProgram('dpkg-dev', '/usr/bin/dpkg-shlibdeps')
  const args = ['--addon', join(packageRoot, 'native/shoal.node'), '--out', dir]
  const env = { ...process.env, DPKG_DEB_COMPRESSOR_TYPE: 'none' }
  return execFileSync(join(packageRoot, 'scripts/package'), args, { env, encoding: 'utf8' }).trim()
}
