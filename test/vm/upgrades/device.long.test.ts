// Upgrades the peer of a ublk device from release 3.0, under verified I/O (scripts/shoal-upgrade.sh).
import { suite } from 'uvu'
import { newestLevel, previousRelease } from '../../helpers/cluster/versions.ts'
import { preparePackages, requireGuest, runInGuest } from '../guest.ts'
import { makeProgram } from '../program.ts'

requireGuest()
const test = suite('an upgrade from release 3.0 under a block device')
test('a ublk device survives the upgrade, the return and the new level', () => {
  preparePackages('curl')
  const { dir, level } = previousRelease()
  const [old, current] = [makeProgram(dir), makeProgram()]
  try {
    const env = {
      SHOAL_VM_OLD_PROGRAM: old.dir,
      SHOAL_VM_OLD_LEVEL: `${level}`,
      SHOAL_VM_LEVEL: `${newestLevel}`,
      SHOAL_VM_PROGRAM: current.dir,
    }
    const options = { limitSeconds: 3_000, memoryMib: 3072, cpus: 1, isVerbose: true }
    runInGuest('shoal-upgrade', env, options)
  } finally {
    old.remove()
    current.remove()
  }
})

test.run()
