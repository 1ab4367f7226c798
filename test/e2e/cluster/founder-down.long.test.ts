// Kills the peer that founded the cluster. The other voters must be able to admit a new peer.
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { apiOf } from '../../../src/clients/demo/peer-process.ts'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('founder down')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('any voter can admit a peer while the founding peer is down', async () => {
  const keys = ['p2', 'p3'].map(name => join(demo.peer(name).dir, 'authority.key'))
  await poll(hangGuardMs, 200, () => keys.every(key => existsSync(key)) || undefined)
  await demo.act('kill', 'p1')
  await demo.waitForCluster(
    'another leader',
    'p2',
    ({ leader }) => leader !== null && leader !== 'p1',
  )
  const { token } = await demo.json<{ token: string }>('p2', 'cluster', 'token')
  const fourth = await demo.startNonMember('p4')
  const body = { token, witness: true }
  assert.is((await apiOf(fourth).call('cluster.join', { body })).peer, 'p4')
  const disk = { path: join(fourth.dir, 'disk'), size: 2 ** 28, class: null, wipe: false }
  const adding = apiOf(fourth).call('disk.add', { body: disk })
  assert.match(
    await adding.then(
      () => 'it has a disk',
      error => String(error),
    ),
    /a witness cannot have disks/,
  )
  const refused = await demo.shoal('p3', 'cluster', 'recover', '--confirm', 'demo', '--json')
  assert.is(refused.code, 5, 'recovery is refused while a quorum exists')
  await demo.act('start', 'p1')
  await demo.waitHealthy()
})

test.run()
