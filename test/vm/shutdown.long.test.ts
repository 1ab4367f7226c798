// Shuts a systemd machine down while a mounted volume is blocked (scripts/shoal-shutdown.sh).
import { suite } from 'uvu'
import { requireGuest } from './guest.ts'
import { Machine } from './machine.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('shutdown')

test('a blocked volume does not delay the shutdown, and its synced data returns', () => {
  const program = makeProgram()
  const machine = new Machine()
  try {
    machine.prepare()
    for (const trial of ['blocked_shutdown', 'next_boot'])
      machine.boot('shoal-shutdown', trial, { SHOAL_VM_PROGRAM: program.dir })
  } finally {
    machine.remove()
    program.remove()
  }
})

test.run()
