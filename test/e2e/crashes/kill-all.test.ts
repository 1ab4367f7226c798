// Kills all peers at once, as in a power failure, and verifies the data after they restart.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { apiOf, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('kill all')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
})
test.after(() => demo.down())

test('the cluster recovers all acknowledged writes after all peers are killed at once', async () => {
  const more = ['--size=48M', '--bs=16k', '--iodepth=8']
  await fio({ uri: demo.uri, rw: 'randwrite', more })
  await demo.killAtOnce('p1', 'p2', 'p3')
  await demo.up()
  await demo.waitHealthy()
  await waitUntilServed(apiOf(demo.peer('p1').server), 'demo', hangGuardMs)
  await fio({ uri: demo.uri, rw: 'randread', more })
})

test.run()
