// Replaces all three original peers under load: one is drained, one is removed with its data, and
// one is dead. The data must survive, the voter role must move to the new peers, and the removed
// peers must be locked out.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { PeerReplacementScenario } from '../../helpers/scenarios/peer-replacement.ts'

const test = suite('peer replacement')
const cluster = new PeerReplacementScenario()
before(test, () => cluster.up())
test.after(() => cluster.net.down())

test('a drained peer is removed, but not while it holds a volume', async () => {
  await cluster.grow('p4')
  await cluster.refused('p1', 'busy')
  await cluster.leave('p1')
  await cluster.drain('p1')
  await cluster.remove('p1', false)
  await cluster.settled(['p2', 'p3', 'p4'])
})

test('a peer that still has replicas is removed by force', async () => {
  await cluster.grow('p5')
  await cluster.leave('p2')
  await cluster.refused('p2', 'busy')
  await cluster.remove('p2', true)
  await cluster.settled(['p3', 'p4', 'p5'])
})

test('a dead peer is removed by force', async () => {
  await cluster.grow('p6')
  await cluster.leave('p3')
  await cluster.net.kill('p3')
  await cluster.remove('p3', true)
  await cluster.settled(['p4', 'p5', 'p6'])
})

test('all data survives, and the removed peers cannot export a volume', async () => {
  await cluster.net.start('p3')
  await cluster.verifyData(['p4', 'p5', 'p6'])
})

test.run()
