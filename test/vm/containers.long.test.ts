// Tests `shoal mount`, and Debian's Docker, Podman and LXC, on the ublk devices of two peers.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import { makeCluster } from './cluster.ts'
import { unpackEngines } from './engines.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const containers = suite('containers')

containers('volumes are mounted, and follow containers from one peer to another', async () => {
  preparePackages('curl')
  const dir = mkdtempSync(join(tmpdir(), 'shoal-engines-'))
  const program = makeProgram()
  const cluster = await makeCluster({ peers: 2, disks: 1 })
  try {
    const env = {
      SHOAL_VM_PROGRAM: program.dir,
      SHOAL_VM_CLUSTER: cluster.dir,
      SHOAL_VM_ENGINES: unpackEngines(dir, 'docker.io', 'podman', 'crun', 'lxc'),
    }
    const args = ['mount', 'podman', 'lxc', 'docker']
    runInGuest('containers/all', env, { limitSeconds: 7_200, memoryMib: 4096, args })
  } finally {
    for (const one of [program, cluster]) one.remove()
    rmSync(dir, { recursive: true })
  }
})

containers.run()
