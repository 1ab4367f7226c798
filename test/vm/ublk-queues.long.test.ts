// Tests the ublk server against a real kernel, with the queues of several devices on one thread.
import { suite } from 'uvu'
import { requireGuest, runInGuest, serverOf } from './guest.ts'

requireGuest()
const SHOAL_VM_SERVER = serverOf('SHOAL_VM_SERVER', 'shoal-ublk', 'ublk-file', 'release')
const test = suite('ublk queues')

test('one ring serves three devices with two queues each; queues are capped by the CPUs', () => {
  runInGuest('ublk-multiqueue', { SHOAL_VM_SERVER })
})

test.run()
