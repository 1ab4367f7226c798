// Upgrades the peer of a ublk device from release 1.0 under verified I/O (scripts/shoal-upgrade.sh).
// SHOAL_UPGRADE_BUILD_DIR names a folder that keeps the build of that release.
import { suite } from 'uvu'
import { builtVersion } from '../helpers/cluster/versions.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('an upgrade under a block device')

test('a ublk device of release 1.0 survives the upgrade, the return and the new level', () => {
  preparePackages('curl')
  const [old, current] = [makeProgram(builtVersion('38565611')), makeProgram()]
  try {
    const env = { SHOAL_VM_OLD_PROGRAM: old.dir, SHOAL_VM_PROGRAM: current.dir }
    const options = { limitSeconds: 3_000, memoryMib: 3072, cpus: 1, isVerbose: true }
    runInGuest('shoal-upgrade', env, options)
  } finally {
    old.remove()
    current.remove()
  }
})

test.run()
