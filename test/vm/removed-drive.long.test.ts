// Removes an NVMe and a virtio drive from a guest under load (scripts/shoal-removed-drive.sh).
import { truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('removed drives in a guest')
const drives = ['nvme,serial=stays', 'nvme,serial=leaves', 'virtio-blk-pci']

test('a removed drive is reported as such, and the volume continues', () => {
  preparePackages('curl')
  const program = makeProgram()
  try {
    const devices = drives.map((drive, index) => {
      const image = join(program.dir, `${index}.img`)
      writeFileSync(image, '')
      truncateSync(image, 96 * 2 ** 20)
      return `-drive if=none,id=d${index},format=raw,file=${image} -device ${drive},drive=d${index}`
    })
    const options = { devices, limitSeconds: 1_500 }
    console.log(runInGuest('shoal-removed-drive', { SHOAL_VM_PROGRAM: program.dir }, options))
  } finally {
    program.remove()
  }
})

test.run()
