// Tests `shoal mount`, and Debian's Docker, Podman and LXC, on the ublk devices of two peers.
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import { makeCluster } from './cluster.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const containers = suite('containers')

/** Unpacks the engines instead of installing them, which would start services on this machine. */
function unpackEngines(dir: string): string {
  const [archives, tree] = [join(dir, 'archives'), join(dir, 'tree')]
  mkdirSync(join(archives, 'partial'), { recursive: true })
  const download = ['install', '-y', '--download-only', '--no-install-recommends']
  const options = ['-o', `Dir::Cache::archives=${archives}`, '-o', 'APT::Sandbox::User=root']
  execFileSync('apt-get', [...download, ...options, 'docker.io', 'podman', 'crun', 'lxc'])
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

containers('volumes are mounted, and follow containers from one peer to another', async () => {
  preparePackages('curl')
  const dir = mkdtempSync(join(tmpdir(), 'shoal-engines-'))
  const program = makeProgram()
  const cluster = await makeCluster({ peers: 2, disks: 1 })
  try {
    const env = {
      SHOAL_VM_PROGRAM: program.dir,
      SHOAL_VM_CLUSTER: cluster.dir,
      SHOAL_VM_ENGINES: unpackEngines(dir),
    }
    const args = ['mount', 'podman', 'lxc', 'docker']
    runInGuest('containers/all', env, { limitSeconds: 7_200, memoryMib: 4096, args })
  } finally {
    for (const one of [program, cluster]) one.remove()
    rmSync(dir, { recursive: true })
  }
})

containers.run()
