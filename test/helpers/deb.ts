// Builds the Debian and the RPM package for tests: uncompressed, and with the addon that is already built.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'
import { installedProgram } from './debian.ts'

/** Writes the Debian package of the built checkout `root` into `dir`, and returns its path. */
export function buildDeb(dir: string, root = packageRoot): string {
  installedProgram('dpkg-dev', '/usr/bin/dpkg-shlibdeps')
  return buildPackage('deb', dir, root)
}

/** Like `buildDeb`, for the RPM package. */
export function buildRpm(dir: string): string {
  installedProgram('rpm', '/usr/bin/rpmbuild')
  return buildPackage('rpm', dir, packageRoot)
}

function buildPackage(format: 'deb' | 'rpm', dir: string, root: string): string {
  const addon = join(root, 'native/shoal.node')
  const args = ['--format', format, '--addon', addon, '--out', dir]
  const env = { ...process.env, DPKG_DEB_COMPRESSOR_TYPE: 'none' }
  return execFileSync(join(root, 'scripts/package'), args, { env, encoding: 'utf8' }).trim()
}
