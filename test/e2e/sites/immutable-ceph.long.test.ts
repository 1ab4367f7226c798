// Runs the tests of immutable backups against Ceph's object gateway.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { CephServer } from '../../helpers/object-stores/ceph.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { addImmutableTests, ImmutableRig } from '../../helpers/scenarios/immutable-backups.ts'

requireRoot('running Ceph from another suite')
const test = suite("immutable backups in Ceph's object gateway")
const rig = new ImmutableRig(new CephServer())

before(test, async () => {
  await rig.store.start(rig.file('store'))
  await rig.up()
})
test.after(() => rig.down())

addImmutableTests(test, rig)

test.run()
