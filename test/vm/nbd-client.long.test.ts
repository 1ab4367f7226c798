// Tests an export with the real nbd-client and the kernel behind it (scripts/shoal-nbd-client.sh).
import { suite } from 'uvu'
import { unpackedTree } from '../helpers/debian.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('nbd-client')

test('its device keeps the volume from a second writer', () => {
  preparePackages('curl')
  const program = makeProgram()
  try {
    const env = { SHOAL_VM_PROGRAM: program.dir, SHOAL_VM_PACKAGES: unpackedTree('nbd-client') }
    const options = { limitSeconds: 1_800, memoryMib: 2048, cpus: 1, isVerbose: true }
    runInGuest('shoal-nbd-client', env, { ...options, isPaced: true })
  } finally {
    program.remove()
  }
})

test.run()
