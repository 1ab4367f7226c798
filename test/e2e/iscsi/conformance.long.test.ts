// Runs all of libiscsi's iscsi-test-cu across two gateways. iscsi.test.ts has the quick suites.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { IscsiCluster } from '../../helpers/cluster/iscsi-cluster.ts'
import { ordinaryTests, runSuites } from './conformance.ts'

const test = suite('iSCSI conformance')
const cluster = new IscsiCluster()

before(test, () => cluster.start())
test.after(() => cluster.down())

for (const [name, tests] of Map.groupBy(await ordinaryTests(), one => one.split('.')[0]!))
  test(name, () => runSuites(cluster, 'vm', tests))

test('a selection on a volume with blocks of 4096 bytes', async () => {
  await cluster.export('large', 4096)
  for (const name of ['Write16.Simple', 'CompareAndWrite.Miscompare', 'iSCSIResiduals'])
    await runSuites(cluster, 'large', [name])
})

test('the test that needs a read-only host', async () => {
  await cluster.demo.json('p1', 'export', 'set', 'vm', '--read-only-host', 'test')
  await runSuites(cluster, 'vm', ['ReadOnly.ReadOnlySBC'])
})

test.run()
