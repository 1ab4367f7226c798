// Reboots a systemd machine that has file systems mounted on volumes (scripts/shoal-boot.sh).
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import { before } from '../helpers/before.ts'
import { requireGuest, runInGuest } from './guest.ts'
import { type GuestProgram, makeProgram } from './program.ts'

requireGuest()
const test = suite('boot')
const packages = mkdtempSync(join(tmpdir(), 'shoal-packages-'))
let program: GuestProgram
before(test, () => {
  program = makeProgram()
  // The package is unpacked only in the guest, so the host does not need udev.
  const download = ['download', '-o', 'APT::Sandbox::User=root', 'udev']
  execFileSync('apt-get', download, { cwd: packages, stdio: 'pipe' })
})
test.after(() => {
  program.remove()
  rmSync(packages, { recursive: true })
})

test('file systems are unmounted in time and remounted after a reboot, without data loss', () => {
  const udev = join(packages, readdirSync(packages)[0]!)
  const env = { SHOAL_VM_PROGRAM: program.dir, SHOAL_VM_UDEV: udev }
  runInGuest('shoal-boot', env, { limitSeconds: 3_000, memoryMib: 3072 })
})

test.run()
