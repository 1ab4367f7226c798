import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { pause, wake } from '../../helpers/faults/pause.ts'

const silent = suite('silent control process')
const demo = new DemoCluster()
const frozen: number[] = []
before(silent, async () => {
  await demo.up()
})
silent.after(() => {
  wake(frozen)
  return demo.down()
})

silent('of the leader: another peer leads, and what is out of sync is rebuilt', async () => {
  const first = (await leaderAt('p1'))!
  const lost = first === 'p3' ? 'p2' : 'p3'
  const asked = demo.peers.find(peer => ![first, lost].includes(peer.name))!.name
  frozen.push(demo.peer(first).pid!)
  await pause(frozen)
  // The head is at p1, whose data process goes on.
  await demo.act('kill', lost)
  await fio({ uri: demo.uri, rw: 'write', more: ['--size=16M', '--bs=64k', '--iodepth=4'] })
  await demo.waitFor('degraded', status => status.volumes.degraded === 1, 30_000, asked)
  await demo.act('start', lost)
  await demo.waitFor('in sync', status => status.volumes.degraded === 0, 90_000, asked)
  const next = await leaderAt(asked)
  assert.ok(next !== null && next !== first, `${next} leads`)
  wake(frozen.splice(0))
  await demo.waitHealthy()
  assert.is(await leaderAt(asked), next, 'nobody takes it back')
})

async function leaderAt(peer: string): Promise<string | null> {
  return (await demo.json<{ leader: string | null }>(peer, 'cluster', 'show')).leader
}

silent.run()
