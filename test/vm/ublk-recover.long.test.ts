// Tests ublk recovery against a real kernel, with servers that crash or hang. The scripts share one
// guest.
import { suite } from 'uvu'
import { requireGuest, runInGuest, serverOf } from './guest.ts'

requireGuest()
const SHOAL_VM_SERVER = serverOf('SHOAL_VM_SERVER', 'shoal-ublk', 'ublk-file', 'release')
const test = suite('ublk recovery')

test('devices survive kill -9 at every step of recovery, and a hung server can be detached', () => {
  const args = ['ublk-recover', 'ublk-stuck']
  runInGuest('several', { SHOAL_VM_SERVER }, { args })
})

test.run()
