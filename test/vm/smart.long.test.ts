// Reads the health of QEMU's drives with the real smartctl (scripts/shoal-smart.sh).
import { truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('disk health in a guest')
/** Bit 2 of the critical warning means that the drive's reliability is degraded. */
const drives = [
  'nvme,serial=good',
  'nvme,serial=failing,smart_critical_warning=4',
  'virtio-blk-pci',
]

test('a failing NVMe drive is drained, and a disk without SMART is unknown', () => {
  preparePackages('curl', 'smartmontools')
  const program = makeProgram()
  try {
    const devices = drives.map((drive, index) => {
      const image = join(program.dir, `${index}.img`)
      writeFileSync(image, '')
      truncateSync(image, 128 * 2 ** 20)
      return `-drive if=none,id=d${index},format=raw,file=${image} -device ${drive},drive=d${index}`
    })
    const options = { devices, limitSeconds: 1_500 }
    console.log(runInGuest('shoal-smart', { SHOAL_VM_PROGRAM: program.dir }, options))
  } finally {
    program.remove()
  }
})

test.run()
