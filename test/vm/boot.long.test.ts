// Reboots a systemd machine that has file systems, LVM and LUKS on volumes (scripts/shoal-boot.sh).
import { suite } from 'uvu'
import { requireGuest } from './guest.ts'
import { Machine } from './machine.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('boot')
const packages = [
  ...['lvm2', 'dmsetup', 'dmeventd', 'libdevmapper1.02.1', 'libdevmapper-event1.02.1'],
  ...['libaio1', 'libedit2', 'fdisk', 'libfdisk1', 'cryptsetup-bin', 'libpopt0', 'mdadm'],
]

test('a shutdown does not hang, and file systems, partitions, LVM and LUKS return after it, however late', () => {
  const program = makeProgram()
  const machine = new Machine()
  try {
    machine.prepare(packages)
    for (const trial of ['first_boot', 'late_start', 'after_power_failure'])
      machine.boot('shoal-boot', trial, { SHOAL_VM_PROGRAM: program.dir })
  } finally {
    machine.remove()
    program.remove()
  }
})

test.run()
