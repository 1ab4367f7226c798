// Runs the tests of immutable backups against SeaweedFS.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { SeaweedServer } from '../../helpers/object-stores/seaweedfs.ts'
import { addImmutableTests, ImmutableRig } from '../../helpers/scenarios/immutable-backups.ts'

const test = suite('immutable backups in SeaweedFS')
const rig = new ImmutableRig(new SeaweedServer())

before(test, async () => {
  await rig.store.start(rig.file('store'))
  await rig.up()
})
test.after(() => rig.down())

addImmutableTests(test, rig)

test.run()
