// A peer that is excluded still has its lease, but cannot serve. It must disconnect its remote clients
// instead of letting them wait, and accept them again when it returns.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Initiator } from '../../helpers/clients/iscsi-initiator.ts'
import { openClient } from '../../helpers/clients/qemu-io.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { NetCommands } from '../../helpers/cluster/net-commands.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('a network namespace for each peer')
const test = suite('clients of a peer that is cut off')
const net = new NetCluster({ peers: 3, diskless: ['p2'], witness: 'p2', resyncBackoff: false })
const shoal = new NetCommands(net)
const keys = join(net.dir, 'keys')
const initiator = 'iqn.2026-01.test:a'

before(test, async () => {
  await net.up()
  net.addHost()
  // The witness must lead, so that both sides keep their leases. It has the lowest ID after p1.
  for (let leader = await net.leader(); leader !== 'p2'; leader = await net.leader()) {
    await net.stop(leader)
    await net.start(leader)
    await net.waitHealthy(hangGuardMs)
  }
  for (const name of ['a', 'b', 'c', 'img', 'img2', 'lun'])
    await createVolume(net.peer('p1').api, name, 2 ** 22)
  await shoal.succeed('p1', `host create h --initiator ${initiator} --no-chap --tls-dir ${keys}`)
  for (const name of ['img', 'img2'])
    await shoal.succeed('p3', `export create ${name} --listen 10.77.0.3 --host h`)
  await shoal.succeed('p3', 'peer set p3 --iscsi-portal 10.77.0.3')
  await shoal.succeed('p3', 'export create lun --iscsi --host h --peer p3')
})
test.after(() => net.down())

test('an excluded peer closes its NBD and iSCSI sessions', async () => {
  const { api } = net.peer('p1')
  // The sides are equal, so the one with the lower ID is kept.
  for (const name of ['a', 'c']) await exportAt(api, name, { limitMs: hangGuardMs })
  const kept = await openClient((await exportAt(api, 'b', { limitMs: hangGuardMs })).uri)
  const uri = (name: string) => `nbds://10.77.0.3:10809/${name}?tls-certificates=${keys}`
  const [plain, reconnecting] = [await openClient(uri('img')), await openClient(uri('img2'), 600)]
  const { paths } = await api.call('iscsi.show', { params: { name: 'lun' } })
  const session = await Initiator.login(paths[0]!.uri, initiator)
  try {
    assert.is(await session.write(0, 1), 0)
    net.cutBoth('p1', 'p3')
    const [refused, resent] = [plain.run('write 0 4k'), reconnecting.write(4096, 7)]
    let isClosed = false
    void session.write(0, 2).catch(() => {
      isClosed = true
    })
    assert.ok(await kept.write(0, 1))
    await shoal.untilStatus('p2', /p3 is excluded/)
    assert.match(await refused, 'Input/output error')
    await until('the end of the iSCSI session', () => isClosed)
    net.heal()
    assert.ok(await resent)
    assert.match(await reconnecting.run('read -P 7 4k 4k'), /^\s*read 4096/)
  } finally {
    for (const client of [kept, plain, reconnecting]) client.close()
  }
})

test.run()
