// Upgrades a cluster of release 1.0 directly to this version (steps.ts).
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { builtRelease } from '../../helpers/cluster/versions.ts'
import { UpgradeSteps } from './steps.ts'

const test = suite('upgrade from release 1.0')
const steps = new UpgradeSteps(builtRelease('1.0'))

before(test, () => steps.up())
test.after(() => steps.down())

test('before the restart, a new command works with the old daemon or names it as the cause', () =>
  steps.useOldDaemon(
    [],
    ['peer maintenance p3 on --force', 'peer maintenance p3 off --wait', 'backup status'],
  ))
test('an upgraded peer works with old ones', () => steps.upgradeFirstPeer())
test('mirrors and backups run while the peers differ', () => steps.upgradeSecondPeer())
test('a peer returns to release 1.0, and is upgraded again', () => steps.returnAndUpgrade())
test('the level is raised', () => steps.raiseLevel())
test('the features of release 1.1 work', () => steps.useLevel2())
test('the new features work on the old volumes', () => steps.useOldVolumes())
test('a site of release 1.0 changes its role in both mirrors', () => steps.reverseMirrors())
test('each version restores the backups of the other', () => steps.restoreBackups())
test('all data is intact, and no client has seen an error', () => steps.verifyData())
test('release 1.0 refuses the new level, and changes nothing', () => steps.expectRefusedReturn())

test.run()
