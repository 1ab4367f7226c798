// Tests the complete program and its CLI with real block devices (scripts/shoal-demo.sh): attach,
// detach, the kernel's nbd client, and killing the control and data processes under verified I/O.
import { suite } from 'uvu'
import { before } from '../helpers/before.ts'
import { requireGuest, runInGuest } from './guest.ts'
import { type GuestProgram, makeProgram } from './program.ts'

requireGuest()
const options = { limitSeconds: 3_000, memoryMib: 5120 }
const test = suite('the whole program on a real kernel')
let program: GuestProgram
before(test, () => {
  program = makeProgram()
})
test.after(() => program.remove())

test('the CLI attaches, lists and detaches ublk and nbd devices, which survive kills', () => {
  runInGuest('shoal-demo', { SHOAL_VM_PROGRAM: program.dir }, options)
})

test.run()
