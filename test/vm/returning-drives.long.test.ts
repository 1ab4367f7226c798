// Pulls, returns, resets and hangs the NVMe drives of a guest under load (scripts/shoal-returning-drives.sh).
import { truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('returning drives in a guest')

test('drives that are pulled, reset or hung return by themselves, and the client sees no error', () => {
  preparePackages('curl')
  const program = makeProgram()
  try {
    const devices = ['a', 'b', 'c'].map(serial => {
      const image = join(program.dir, `${serial}.img`)
      writeFileSync(image, '')
      truncateSync(image, 96 * 2 ** 20)
      const drive = `-drive if=none,id=${serial},format=raw,file=${image}`
      return `${drive} -device nvme,serial=${serial},drive=${serial}`
    })
    const options = { devices, limitSeconds: 3_600, cpus: 1, isPaced: true, isVerbose: true }
    runInGuest('shoal-returning-drives', { SHOAL_VM_PROGRAM: program.dir }, options)
  } finally {
    program.remove()
  }
})

test.run()
