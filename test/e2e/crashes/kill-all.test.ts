import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'

const kill = suite('kill all')
const demo = new DemoCluster()
before(kill, async () => {
  await demo.up()
})
kill.after(() => demo.down())

kill('after the death of all peers at once everything comes back by itself', async () => {
  const more = ['--size=48M', '--bs=16k', '--iodepth=8']
  await fio({ uri: demo.uri, rw: 'randwrite', more })
  await demo.killAtOnce('p1', 'p2', 'p3')
  await demo.up()
  await demo.waitHealthy()
  await fio({ uri: demo.uri, rw: 'randread', more })
})

kill.run()
