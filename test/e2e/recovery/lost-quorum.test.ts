// Loses first a minority and then a majority of the voters. `cluster recover` must be refused while
// a quorum exists, and must otherwise let one survivor continue alone.
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { apiOf } from '../../../src/demo/peer-process.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

interface Cluster {
  leader: string | null
  voters: string[]
  incarnation: number
  may_fail: number
}

const test = suite('lost quorum')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
  await until('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('any voter can admit a peer while the founding peer is down', async () => {
  const keys = ['p2', 'p3'].map(name => join(demo.peer(name).dir, 'authority.key'))
  await poll(hangGuardMs, 200, () => keys.every(key => existsSync(key)) || undefined)
  await demo.act('kill', 'p1')
  await until('another leader', 'p2', ({ leader }) => leader !== null && leader !== 'p1')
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
  const recovered = await demo.json<Cluster>('p1', 'cluster', 'recover', '--confirm', 'demo')
  assert.is(recovered.incarnation, 2)
  const alone = await until('p1 to lead', 'p1', ({ leader }) => leader === 'p1')
  assert.equal(alone.voters, ['p1'])
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  assert.ok(events.some(event => event.code === 'cluster_recovered'))
  await demo.act('start', 'p2')
  await demo.act('start', 'p3')
  await until('p3 to follow the survivor', 'p3', ({ incarnation }) => incarnation === 2)
  await until('three voters', 'p1', cluster => cluster.may_fail === 1)
  await demo.waitHealthy()
  const { uri } = await demo.json<{ uri: string }>('p2', 'export', 'create', 'demo', '--nbd')
  const read = await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x31 0 8M', uri)
  assert.not.match(read, /verification failed/)
})

async function until(
  what: string,
  peer: string,
  isTrue: (cluster: Cluster) => boolean,
): Promise<Cluster> {
  let last = ''
  for (const end = Date.now() + hangGuardMs; Date.now() < end; ) {
    const result = await demo.shoal(peer, 'cluster', 'show', '--json')
    last = result.stdout + result.stderr
    if (result.code === 0) {
      const cluster = JSON.parse(result.stdout) as Cluster
      if (isTrue(cluster)) return cluster
    }
    await new Promise(resolve => setTimeout(resolve, 200))
  }
  throw new Error(`timed out waiting for ${what}; last output: ${last}`)
}

test.run()
