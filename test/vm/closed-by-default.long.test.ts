// Tests the defaults of exports and devices with Linux's own initiators and with udev
// (scripts/shoal-closed.sh).
import { suite } from 'uvu'
import { unpackedTree } from '../helpers/debian.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('closed by default in a guest')

test('initiators need their secrets, and the host leaves the content of a volume alone', () => {
  preparePackages('curl')
  const packages = unpackedTree('open-iscsi', 'nvme-cli', 'udev', 'mdadm', 'lvm2', 'crun', 'fdisk')
  const program = makeProgram()
  try {
    const env = { SHOAL_VM_PROGRAM: program.dir, SHOAL_VM_PACKAGES: packages }
    const options = { limitSeconds: 3_000, memoryMib: 3072, cpus: 1, isVerbose: true }
    runInGuest('shoal-closed', env, { ...options, isPaced: true })
  } finally {
    program.remove()
  }
})

test.run()
