// Cuts an iSCSI gateway off from the other peers, by pausing them (docs/internals/iscsi.md, rule G17).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Initiator, statuses } from '../../helpers/clients/iscsi-initiator.ts'
import { createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { IscsiCluster, initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const test = suite('iSCSI gateway that is cut off')
const cluster = new IscsiCluster()
const { demo } = cluster

before(test, () => cluster.start())
test.after(() => cluster.down())

/** Exports a volume whose only replica and only gateway are on `peer`, and returns its URI. */
async function exportLocal(peer: string): Promise<string> {
  const api = cluster.api(peer)
  const { id } = (await api.call('disk.list')).find(disk => disk.peer === peer)!
  await demo.json(peer, 'disk', 'set', `${id}`, '--label', 'near')
  await createPolicy(api, 'near', { copies: 1, pg_count: 4, labels: ['near'] })
  await createVolume(api, 'near', 64 << 20, 'near')
  await demo.json(peer, 'export', 'create', 'near', '--iscsi', '--host', 'test', '--peer', peer)
  return (await api.call('iscsi.show', { params: { name: 'near' } })).paths[0]!.uri
}

for (const role of ['other', 'head'] as const) {
  test(`the gateway with the role "${role}" drops the volumes that it cannot reach, and no other`, async () => {
    await demo.waitHealthy()
    const { peer, uri } = (await cluster.paths())[role]
    const session = await cluster.login(uri, initiators.a)
    assert.is(await session.write(1, 7), statuses.good)
    const near = role === 'head' ? await cluster.login(await exportLocal(peer), initiators.a) : null
    const others = demo.peers.filter(one => one.name !== peer).map(one => one.data_pid!)
    await pause(others)
    try {
      let isClosedByGateway = false
      session.socket.on('end', () => {
        isClosedByGateway = true
      })
      while (await session.receive());
      assert.ok(isClosedByGateway, 'the idle session stays open')
      const login = await Initiator.login(uri, initiators.b).then(String, String)
      assert.match(login, 'login status undefined', 'a login is not answered')
      // The other session would have been closed by now.
      await sleep(3_000)
      if (near) assert.equal([await near.write(1, 8), await near.read(1)], [statuses.good, 8])
    } finally {
      resume(others)
      near?.socket.destroy()
    }
    await until('a read through the gateway', async () => {
      const again = await cluster.login(uri, initiators.a)
      return (await again.read(1).finally(() => again.socket.destroy())) === 7
    })
  })
}

test.run()
