// Tests block devices, mounts and the drivers on a restricted client (scripts/shoal-restricted.sh).
import { suite } from 'uvu'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('a restricted client in a guest')

test('it mounts a ublk device, serves Docker and CSI, and is fenced without its grant', () => {
  preparePackages('curl')
  const program = makeProgram()
  try {
    const options = { limitSeconds: 3_000, memoryMib: 3072, cpus: 1, isVerbose: true }
    runInGuest('shoal-restricted', { SHOAL_VM_PROGRAM: program.dir }, options)
  } finally {
    program.remove()
  }
})

test.run()
