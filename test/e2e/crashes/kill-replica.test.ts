// Kills a peer that holds a replica while a client is running verified I/O, then restarts
// it and checks the resync.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'

const test = suite('kill a replica')
const demo = new DemoCluster()
/** The range that is written while p3 is down. */
const missed = ['--offset=64M', '--size=32M', '--bs=64k', '--iodepth=4']
before(test, async () => {
  await demo.up()
})
test.after(() => demo.down())

test('clients see no error, and status warns until the peer returns', async () => {
  const api = apiOf(demo.peer('p1').server)
  const load = Load.verified(demo.uri, untilStopped)
  await load.waitForProgress(api, 'demo')
  await demo.act('kill', 'p3')
  const killedAt = (await api.call('event.list')).at(-1)!.id
  const warned = await demo.waitFor('a warning', status => status.health === 'warn')
  assert.ok(warned.reasons.every(reason => reason.next.length > 0))
  await load.waitForProgress(api, 'demo')
  await load.stop()
  await fio({ uri: demo.uri, rw: 'write', more: missed })
  const since = (await api.call('event.list')).filter(one => one.id > killedAt)
  const messages = since.map(one => one.message)
  assert.not(messages.includes('peer p3 is up again'), messages.join('\n'))
  await demo.act('start', 'p3')
  await demo.waitHealthy()
})

test('the resynced replica contains the writes that it missed', async () => {
  // A head reads from its local replica.
  const [{ id }] = await demo.json<[{ id: number }]>('p1', 'export', 'list')
  await demo.json('p1', 'export', 'delete', String(id))
  const { uri } = await demo.json<{ uri: string }>('p3', 'export', 'create', 'demo', '--nbd')
  await fio({ uri, rw: 'read', more: missed })
})

test.run()
