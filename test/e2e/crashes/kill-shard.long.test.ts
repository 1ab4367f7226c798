// Kills a peer that holds shards, and verifies the volume with fio before and after the peer returns.
// volumes/erasure.test.ts is the short form.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('kill a shard')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up('--no-volume')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('a 2+1 volume is decoded and written without a peer, whose shards then catch up', async () => {
  const api = apiOf(demo.peer('p1').server)
  await createPolicy(api, 'ec', { ec: '2+1', pg_count: 4 })
  await createVolume(api, 'coded', 2 ** 25, 'ec')
  const { uri } = await exportAt(api, 'coded', { limitMs: hangGuardMs })
  const early = ['--size=16M', '--bs=256k']
  const late = ['--offset=16M', '--size=2M', '--bs=4k', '--iodepth=8']
  await fio({ uri, rw: 'write', more: early })
  await demo.killAtOnce('p2')
  await fio({ uri, rw: 'read', more: early })
  await fio({ uri, rw: 'randwrite', more: late })
  await demo.waitFor('a warning', ({ reasons }) =>
    reasons.some(one => one.code === 'no_redundancy'),
  )
  await demo.act('start', 'p2')
  await demo.waitHealthy()
  await fio({ uri, rw: 'randread', more: late })
})

test.run()
