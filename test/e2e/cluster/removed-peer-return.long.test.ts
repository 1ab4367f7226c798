// A peer is removed while it is down, and then restarts. It must learn of its removal from the
// others, and must neither suggest nor permit `cluster recover`. It can join again after `cluster
// leave`.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { DemoCluster, type StatusResult } from '../../helpers/cluster/demo-cluster.ts'

const limitMs = 60_000
const demo = new DemoCluster()
const test = suite('return of a removed peer')

test.after(() => demo.down())

test('a removed peer reports its removal and refuses to recover the cluster', async () => {
  await demo.up()
  await demo.waitHealthy()
  await demo.act('kill', 'p3')
  await demo.json('p1', 'peer', 'remove', 'p3', '--allow-degraded', '--confirm', 'p3')
  const isForgotten = (names: string[]) => !names.includes('p3')
  await demo.waitFor(
    'the removal of p3',
    ({ peers }) => isForgotten(peers.map(p => p.name)),
    limitMs,
  )
  await demo.act('start', 'p3')
  await expectRemovalReported()
  await expectRecoverRefused()

  // The peer remembers its removal even when no other peer is running.
  for (const name of ['p1', 'p2', 'p3']) await demo.act('kill', name)
  await demo.act('start', 'p3')
  await expectRemovalReported()
  await expectRecoverRefused()
})

test('after leaving, the peer rejoins and its disk can be wiped and reused', async () => {
  const path = join(demo.peer('p3').dir, 'disks/disk1')
  const left = await demo.json<{ disks: string[] }>('p3', 'cluster', 'leave', '--confirm', 'demo')
  assert.equal(left.disks, [path])
  const status = await demo.shoal('p3', 'status')
  assert.match(status.stderr, 'this peer does not belong to a cluster yet')
  for (const name of ['p1', 'p2']) await demo.act('start', name)
  await demo.waitFor('p1 and p2 to be up', ({ peers }) => areUp(peers, 2), limitMs)

  const { token } = await demo.json<{ token: string }>('p1', 'cluster', 'token')
  await demo.json('p3', 'cluster', 'join', token)
  const refused = await demo.shoal('p3', 'disk', 'add', path)
  assert.match(refused.stderr, `shoal disk add ${path} --wipe --confirm ${path}`)
  await demo.json('p3', 'disk', 'add', path, '--wipe', '--confirm', path)
  const isComplete = (status: StatusResult) => status.health === 'ok' && areUp(status.peers, 3)
  for (const name of ['p1', 'p3'])
    await demo.waitFor(`health ok at ${name}`, isComplete, limitMs, name)
})

function areUp(peers: StatusResult['peers'], count: number): boolean {
  return peers.length === count && peers.every(peer => peer.state === 'up')
}

async function expectRemovalReported(): Promise<void> {
  const reportsRemoval = (codes: string[]) => codes.includes('not_a_member')
  const status = await demo.waitFor(
    'p3 to report its removal',
    ({ reasons }) => reportsRemoval(reasons.map(reason => reason.code)),
    limitMs,
    'p3',
  )
  assert.not.match(JSON.stringify(status.reasons), 'cluster recover')
}

async function expectRecoverRefused(): Promise<void> {
  const result = await demo.shoal('p3', 'cluster', 'recover', '--confirm', 'demo')
  assert.is.not(result.code, 0)
  assert.match(result.stderr, 'this peer was removed from the cluster')
}

test.run()
