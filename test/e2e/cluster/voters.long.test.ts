// Kills the leader, and then a majority of the voters, of a three-peer cluster with a volume in
// use.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Cluster {
  leader: string | null
  voters: string[]
  voters_down: string[]
  may_fail: number
  safety: string
}

const test = suite('voters')
const demo = new DemoCluster()
let uri = ''
before(test, async () => {
  await demo.up()
  await waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('when the leader is killed, I/O at other peers continues and a new leader is elected', async () => {
  const { leader } = await demo.json<Cluster>('p1', 'cluster', 'show')
  const [headPeer, other] = demo.peers.map(peer => peer.name).filter(name => name !== leader)
  await demo.json(headPeer!, 'volume', 'create', 'db', '--size', '256MiB')
  uri = (await demo.json<{ uri: string }>(headPeer!, 'export', 'create', 'db', '--nbd')).uri
  const api = apiOf(demo.peer(headPeer!).server)
  const load = Load.verified(uri, untilStopped)
  await load.waitForProgress(api, 'db')
  await demo.act('kill', leader!)
  const after = await waitForCluster(
    'another leader',
    other!,
    cluster => cluster.leader !== null && cluster.leader !== leader,
  )
  assert.equal(after.voters, ['p1', 'p2', 'p3'])
  const warned = await demo.waitFor(
    'a warning about the voter',
    status => status.reasons.some(reason => reason.code === 'margin_lost'),
    hangGuardMs,
    other!,
  )
  assert.is(warned.health, 'warn')
  await load.waitForProgress(api, 'db')
  await load.stop()
  await demo.act('start', leader!)
  await demo.waitHealthy()
})

test('a head survives the loss of the quorum, and serves reads once it is restored', async () => {
  const { peer } = await holder('db')
  const others = demo.peers.map(one => one.name).filter(name => name !== peer)
  const more = ['--size=16M', '--bs=64k', '--iodepth=4']
  await fio({ uri, rw: 'write', more })
  for (const name of others) await demo.act('kill', name)
  await demo.waitFor(
    'the loss of the quorum',
    status => status.reasons.some(reason => reason.code === 'no_leader'),
    hangGuardMs,
    peer,
  )
  // The remaining replica is in sync, but without a quorum the others cannot be evicted, so reads
  // wait. Restarting one voter restores the quorum.
  await demo.act('start', others[0]!)
  await fio({ uri, rw: 'read', more })
  await demo.act('start', others[1]!)
  await demo.waitHealthy()
  await fio({ uri, rw: 'read', more })
})

async function holder(volume: string): Promise<{ peer: string }> {
  const shown = await demo.json<{ attached: { peer: string } }>('p1', 'volume', 'show', volume)
  return shown.attached
}

async function waitForCluster(
  what: string,
  peer: string,
  isTrue: (cluster: Cluster) => boolean,
): Promise<Cluster> {
  for (const end = Date.now() + hangGuardMs; Date.now() < end;) {
    const cluster = await demo.json<Cluster>(peer, 'cluster', 'show')
    if (isTrue(cluster)) return cluster
    await sleep(200)
  }
  throw new Error(`timed out waiting for ${what}`)
}

test.run()
