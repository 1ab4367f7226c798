// Every peer is replaced in turn, under load, until none of the first three is left: one that is
// drained, one that is taken out with its data on it, one that is dead. What was written before is
// there at the end, the voters moved along, and who was removed is let in nowhere.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { ReplacedPeers } from '../../helpers/scenarios/peer-replacement.ts'

const replace = suite('replace')
const cluster = new ReplacedPeers()
before(replace, () => cluster.up())
replace.after(() => cluster.net.down())

replace('the first one drains and is removed; while its volume is in use it stays', async () => {
  await cluster.grow('p4')
  await cluster.refused('p1', 'busy')
  await cluster.leave('p1')
  await cluster.drain('p1')
  await cluster.remove('p1', false)
  await cluster.settled(['p2', 'p3', 'p4'])
})

replace('the second one is removed with its data on it', async () => {
  await cluster.grow('p5')
  await cluster.leave('p2')
  await cluster.refused('p2', 'busy')
  await cluster.remove('p2', true)
  await cluster.settled(['p3', 'p4', 'p5'])
})

replace('the third one is dead when it is removed', async () => {
  await cluster.grow('p6')
  await cluster.leave('p3')
  await cluster.net.kill('p3')
  await cluster.remove('p3', true)
  await cluster.settled(['p4', 'p5', 'p6'])
})

replace('what was written to the first three is there, and they are let in nowhere', async () => {
  await cluster.net.start('p3')
  await cluster.expectRight(['p4', 'p5', 'p6'])
})

replace.run()
