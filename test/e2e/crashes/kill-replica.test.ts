import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'

const kill = suite('kill a replica')
const demo = new DemoCluster()
/** Written while p3 is away. */
const missed = ['--offset=64M', '--size=32M', '--bs=64k', '--iodepth=4']
before(kill, async () => {
  await demo.up()
})
kill.after(() => demo.down())

kill('no client sees an error, status warns, and health returns with the peer', async () => {
  const api = apiOf(demo.peer('p1').server)
  const load = Load.verified(demo.uri, untilStopped)
  await load.waitForProgress(api, 'demo')
  await demo.act('kill', 'p3')
  const warned = await demo.waitFor('a warning', status => status.health === 'warn')
  assert.ok(warned.reasons.every(reason => reason.next.length > 0))
  await load.waitForProgress(api, 'demo')
  await load.stop()
  await fio({ uri: demo.uri, rw: 'write', more: missed })
  await demo.act('start', 'p3')
  await demo.waitHealthy()
})

kill('the replica that came back holds what was written without it', async () => {
  // A head reads the copy on its own peer.
  const [{ id }] = await demo.json<[{ id: number }]>('p1', 'export', 'list')
  await demo.json('p1', 'export', 'delete', String(id))
  const { uri } = await demo.json<{ uri: string }>('p3', 'export', 'create', 'demo', '--nbd')
  await fio({ uri, rw: 'read', more: missed })
})

kill.run()
