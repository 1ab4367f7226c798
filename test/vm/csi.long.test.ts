// Runs the CSI driver's services on real nbd and ublk devices (scripts/shoal-csi.sh). A guest also has
// CAP_SYS_RESOURCE, without which a mounted ext4 cannot grow.
import { suite } from 'uvu'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('CSI driver on a real kernel')

test('ext4 grows under a pod and in a larger clone, and a clone is mounted read-only', () => {
  preparePackages('curl')
  const program = makeProgram()
  try {
    const options = { limitSeconds: 1_800, cpus: 1, isVerbose: true }
    runInGuest('shoal-csi', { SHOAL_VM_PROGRAM: program.dir }, options)
  } finally {
    program.remove()
  }
})

test.run()
