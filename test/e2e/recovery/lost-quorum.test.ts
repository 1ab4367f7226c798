// Loses a majority of the voters. `cluster recover` must be refused while a quorum exists, and must
// otherwise let one survivor continue alone.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'

const test = suite('lost quorum')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('recovery is refused while a quorum exists', async () => {
  const refused = await demo.shoal('p3', 'cluster', 'recover', '--confirm', 'demo', '--json')
  assert.is(refused.code, 5)
})

test('a survivor recovers the cluster alone, and the others follow it when they return', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x31 0 8M', demo.uri)
  await demo.json('p1', 'export', 'delete', '1')
  await demo.act('kill', 'p2')
  await demo.act('kill', 'p3')
  await demo.waitFor('the loss of the quorum', status =>
    status.reasons.some(reason => reason.code === 'no_leader'),
  )
  const wrong = await demo.shoal('p1', 'cluster', 'recover', '--confirm', 'other')
  assert.is.not(wrong.code, 0)
  const recovered = await demo.json<{ incarnation: number; absent_peers: string[] }>(
    'p1',
    'cluster',
    'recover',
    '--confirm',
    'demo',
  )
  assert.is(recovered.incarnation, 2)
  assert.equal(recovered.absent_peers.sort(), ['p2', 'p3'])
  const alone = await demo.waitForCluster('p1 to lead', 'p1', ({ leader }) => leader === 'p1')
  assert.equal(alone.voters, ['p1'])
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  assert.ok(events.some(event => event.code === 'cluster_recovered'))
  await demo.act('start', 'p2')
  await demo.act('start', 'p3')
  await demo.waitForCluster(
    'p3 to follow the survivor',
    'p3',
    ({ incarnation }) => incarnation === 2,
  )
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await demo.waitHealthy()
  const { uri } = await demo.json<{ uri: string }>('p2', 'export', 'create', 'demo', '--nbd')
  const read = await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x31 0 8M', uri)
  assert.not.match(read, /verification failed/)
})

test.run()
