// Pauses the control process of the leader. Its data process must hand over the leadership, since
// only the leader's control process starts resyncs.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'

const test = suite('hung control process')
const demo = new DemoCluster()
const frozen: number[] = []
before(test, async () => {
  await demo.up()
})
test.after(() => {
  resume(frozen)
  return demo.down()
})

test('a leader with a hung control process steps down, and resyncs continue', async () => {
  const first = (await leaderAt('p1'))!
  const lost = first === 'p3' ? 'p2' : 'p3'
  const observer = demo.peers.find(peer => ![first, lost].includes(peer.name))!.name
  frozen.push(demo.peer(first).pid!)
  await pause(frozen)
  // The head is at p1, whose data process keeps running.
  await demo.act('kill', lost)
  await fio({ uri: demo.uri, rw: 'write', more: ['--size=16M', '--bs=64k', '--iodepth=4'] })
  await demo.waitFor('degraded', status => status.volumes.degraded === 1, 30_000, observer)
  await demo.act('start', lost)
  await demo.waitFor('in sync', status => status.volumes.degraded === 0, 90_000, observer)
  const next = await leaderAt(observer)
  assert.ok(next !== null && next !== first, `the leader is ${next}`)
  resume(frozen.splice(0))
  await demo.waitHealthy()
  assert.is(await leaderAt(observer), next, 'the old leader does not take over again')
})

async function leaderAt(peer: string): Promise<string | null> {
  return (await demo.json<{ leader: string | null }>(peer, 'cluster', 'show')).leader
}

test.run()
