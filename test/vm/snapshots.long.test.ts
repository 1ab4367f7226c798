// Tests snapshots and clones as block devices of a complete peer (scripts/shoal-snapshots.sh).
import { suite } from 'uvu'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('snapshots in a guest')

test('a frozen snapshot is clean, and PostgreSQL starts from clones of a group snapshot', () => {
  preparePackages('curl', 'postgresql')
  const program = makeProgram()
  try {
    const options = { limitSeconds: 3_000, memoryMib: 3072, cpus: 1, isVerbose: true }
    runInGuest('shoal-snapshots', { SHOAL_VM_PROGRAM: program.dir }, options)
  } finally {
    program.remove()
  }
})

test.run()
