// Upgrades the peer of a ublk device under verified I/O (scripts/shoal-upgrade.sh).
import { suite, type Test } from 'uvu'
import { builtRelease, type Release } from '../../helpers/cluster/versions.ts'
import { preparePackages, requireGuest, runInGuest } from '../guest.ts'
import { makeProgram } from '../program.ts'

/** Returns the suite for one earlier release. */
export function deviceUpgrade(from: Release['name']): Test {
  requireGuest()
  const test = suite(`an upgrade from release ${from} under a block device`)
  test('a ublk device survives the upgrade, the return and the new level', () => {
    preparePackages('curl')
    const { dir, level } = builtRelease(from)
    const [old, current] = [makeProgram(dir), makeProgram()]
    try {
      const env = {
        SHOAL_VM_OLD_PROGRAM: old.dir,
        SHOAL_VM_OLD_LEVEL: `${level}`,
        SHOAL_VM_PROGRAM: current.dir,
      }
      const options = { limitSeconds: 3_000, memoryMib: 3072, cpus: 1, isVerbose: true }
      runInGuest('shoal-upgrade', env, options)
    } finally {
      old.remove()
      current.remove()
    }
  })
  return test
}
