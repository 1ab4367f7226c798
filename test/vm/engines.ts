// Provides Debian's container engines to a guest, which mounts them over its own /usr.
import { execFileSync } from 'node:child_process'
import { mkdirSync, readdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'

/** Unpacks the engines instead of installing them, which would start services on this machine. */
export function unpackEngines(dir: string, ...packages: string[]): string {
  const [archives, tree] = [join(dir, 'archives'), join(dir, 'tree')]
  mkdirSync(join(archives, 'partial'), { recursive: true })
  const download = ['install', '-y', '--download-only', '--no-install-recommends']
  const options = ['-o', `Dir::Cache::archives=${archives}`, '-o', 'APT::Sandbox::User=root']
  execFileSync('apt-get', [...download, ...options, ...packages])
  mkdirSync(join(tree, 'etc'), { recursive: true })
  for (const name of ['bin', 'sbin', 'lib']) {
    mkdirSync(join(tree, 'usr', name), { recursive: true })
    symlinkSync(join('usr', name), join(tree, name))
  }
  const unpack = 'dpkg-deb --fsys-tarfile "$0" | tar -x -C "$1" --keep-directory-symlink'
  for (const name of readdirSync(archives).filter(one => one.endsWith('.deb')))
    execFileSync('sh', ['-c', unpack, join(archives, name), tree])
  return tree
}
