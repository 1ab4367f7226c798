// Tests the kernel's nbd client, which is the fallback on kernels without ublk.
import { suite } from 'uvu'
import { buildExample, requireGuest, runInGuest } from './guest.ts'

requireGuest()
const SHOAL_VM_NBD_DEMO = buildExample('nbd-kernel-demo')
const test = suite('kernel nbd')

test('an nbd device carries a file system, survives kill -9 of its server, and detaches', () => {
  runInGuest('nbd-kernel', { SHOAL_VM_NBD_DEMO })
})

test.run()
