// Tests with a complete peer that nbd replaces an unusable ublk. It runs on any kernel that
// test/vm/prepare can select.
import { suite } from 'uvu'
import { makeCluster } from './cluster.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('choice of a device')

test('nbd replaces an unusable ublk', async () => {
  preparePackages('curl')
  const program = makeProgram()
  const cluster = await makeCluster({ peers: 1, disks: 1, volumeSize: '16MiB' })
  try {
    const env = { SHOAL_VM_PROGRAM: program.dir, SHOAL_VM_CLUSTER: cluster.dir }
    const machine = { memoryMib: 3072, cpus: 1, isPaced: true }
    runInGuest('containers/all', env, { ...machine, limitSeconds: 3_600, args: ['fallback'] })
  } finally {
    for (const one of [program, cluster]) one.remove()
  }
})

test.run()
