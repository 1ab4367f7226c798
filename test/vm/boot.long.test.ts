// Reboots a systemd machine that has file systems and LVM on volumes (scripts/shoal-boot.sh).
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import { before } from '../helpers/before.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { type GuestProgram, makeProgram } from './program.ts'

requireGuest()
const test = suite('boot')
const packages = mkdtempSync(join(tmpdir(), 'shoal-packages-'))
/** They are unpacked only in the guest, so that udev and LVM never run on the host. */
const guestPackages = [
  ...['udev', 'lvm2', 'dmsetup', 'dmeventd', 'libdevmapper1.02.1', 'libdevmapper-event1.02.1'],
  ...['libaio1', 'libedit2', 'fdisk', 'libfdisk1'],
]
let program: GuestProgram
before(test, () => {
  program = makeProgram()
  preparePackages('curl')
  const options = { cwd: packages, stdio: 'pipe' } as const
  execFileSync('apt-get', ['download', '-o', 'APT::Sandbox::User=root', ...guestPackages], options)
  for (const name of readdirSync(packages)) execFileSync('dpkg', ['-x', name, 'root'], options)
  execFileSync('tar', ['-C', 'root', '--exclude=./usr/share', '-cf', 'root.tar', '.'], options)
})
test.after(() => {
  program.remove()
  rmSync(packages, { recursive: true })
})

test('a shutdown does not hang, and file systems, partitions and LVM return after it', () => {
  const env = { SHOAL_VM_PROGRAM: program.dir, SHOAL_VM_PACKAGES: join(packages, 'root.tar') }
  runInGuest('shoal-boot', env, { limitSeconds: 3_000, memoryMib: 3072, cpus: 1, isVerbose: true })
})

test.run()
