// A peer that was removed while it was away learns of it from the others, whatever its own state says:
// it advises nobody to recover the cluster, and refuses to. It joins again once it was told to forget
// that cluster.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { DemoCluster, type StatusResult } from '../../helpers/cluster/demo-cluster.ts'

const limitMs = 60_000
const demo = new DemoCluster()
const returning = suite('a removed peer that comes back')

returning.after(() => demo.down())

returning('it says so, and founds no second cluster', async () => {
  await demo.up()
  await demo.waitHealthy()
  await demo.act('kill', 'p3')
  await demo.json('p1', 'peer', 'remove', 'p3', '--allow-degraded', '--confirm', 'p3')
  const isForgotten = (names: string[]) => !names.includes('p3')
  await demo.waitFor('p3 is forgotten', ({ peers }) => isForgotten(peers.map(p => p.name)), limitMs)
  await demo.act('start', 'p3')
  await cutOff()
  await refusesToRecover()

  // Also when nobody is there to tell it again.
  for (const name of ['p1', 'p2', 'p3']) await demo.act('kill', name)
  await demo.act('start', 'p3')
  await cutOff()
  await refusesToRecover()
})

returning('it forgets the cluster, joins again, and its disk is used anew', async () => {
  const path = join(demo.peer('p3').dir, 'disks/disk1')
  const left = await demo.json<{ disks: string[] }>('p3', 'cluster', 'leave', '--confirm', 'demo')
  assert.equal(left.disks, [path])
  const status = await demo.shoal('p3', 'status')
  assert.match(status.stderr, 'this peer does not belong to a cluster yet')
  for (const name of ['p1', 'p2']) await demo.act('start', name)
  await demo.waitFor('p1 and p2 are there', ({ peers }) => areUp(peers, 2), limitMs)

  const { token } = await demo.json<{ token: string }>('p1', 'cluster', 'token')
  await demo.json('p3', 'cluster', 'join', token)
  const refused = await demo.shoal('p3', 'disk', 'add', path)
  assert.match(refused.stderr, `shoal disk add ${path} --wipe --confirm ${path}`)
  await demo.json('p3', 'disk', 'add', path, '--wipe', '--confirm', path)
  const isWhole = (status: StatusResult) => status.health === 'ok' && areUp(status.peers, 3)
  for (const name of ['p1', 'p3'])
    await demo.waitFor(`all is well by ${name}`, isWhole, limitMs, name)
})

function areUp(peers: StatusResult['peers'], count: number): boolean {
  return peers.length === count && peers.every(peer => peer.state === 'up')
}

async function cutOff(): Promise<void> {
  const isCutOff = (codes: string[]) => codes.includes('not_a_member')
  const status = await demo.waitFor(
    'p3 knows',
    ({ reasons }) => isCutOff(reasons.map(reason => reason.code)),
    limitMs,
    'p3',
  )
  assert.not.match(JSON.stringify(status.reasons), 'cluster recover')
}

async function refusesToRecover(): Promise<void> {
  const ran = await demo.shoal('p3', 'cluster', 'recover', '--confirm', 'demo')
  assert.is.not(ran.code, 0)
  assert.match(ran.stderr, 'this peer was removed from the cluster')
}

returning.run()
