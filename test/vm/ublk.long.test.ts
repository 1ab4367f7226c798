// Tests the ublk server against a real kernel: file systems, verified I/O, discard, read-only
// devices and fencing. The scripts share one guest, because booting it takes as long as a script.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { requireGuest, runInGuest, serverOf } from './guest.ts'

requireGuest()
const SHOAL_VM_SERVER = serverOf('SHOAL_VM_SERVER', 'shoal-ublk', 'ublk-file', 'release')
const test = suite('ublk')

test('a script that fails in the guest fails the test', () => {
  const env = { SHOAL_VM_SERVER: '/nonexistent' }
  let failure = 'none'
  try {
    runInGuest('several', env, { args: ['hello'] })
  } catch (error) {
    failure = String(error)
  }
  assert.match(failure, /several ended with 4/)
})

test('file systems work, a read-only device rejects writes, and a fenced one returns EIO', () => {
  const args = ['ublk-basic', 'ublk-readonly', 'ublk-fenced']
  runInGuest('several', { SHOAL_VM_SERVER }, { args })
})

test.run()
