// All peers change their addresses at once, so that they cannot reach each other or elect a leader.
// They must report this, and must reconnect once `net.seek` lists the new addresses.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { retry } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/scenarios/interrupted-command.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 60_000

requireRoot('a network namespace for each peer')
const test = suite('address change')
const net = new NetCluster({ peers: 3 })
const newAddress = (name: string) => `10.78.0.${name.slice(1)}`
before(test, async () => {
  await net.up()
  await net.waitHealthy(limitMs)
  // Wait for three voters, because a sole voter would remain the leader after the move.
  const { api } = net.peer('p1')
  const threeVote = async () => (await api.call('cluster.show')).may_fail === 1 || undefined
  assert.ok(await poll(limitMs, 200, threeVote), 'three peers vote')
})
test.after(() => net.down())

test('peers report that their addresses changed, and reconnect through net.seek', async () => {
  // Stop all first. A peer that returned earlier would send its new address to the others.
  await Promise.all(net.names.map(name => net.stop(name)))
  await Promise.all(net.names.map(name => net.move(name, newAddress(name))))
  const reasons = await reasonsOf('p1')
  const reason = reasons.find(one => one.code === 'addresses_changed')
  assert.match(reason?.message ?? '', 'other peers still use 10.77.0.1:7440')
  assert.not.match(JSON.stringify(reasons), 'cluster recover')

  const all = net.names.map(newAddress)
  await Promise.all(net.names.map(name => net.move(name, newAddress(name), all)))
  await net.waitHealthy(limitMs)
  await until('all know the new addresses', () => areKnown())
  // The seek list is no longer needed.
  await Promise.all(net.names.map(name => net.move(name, newAddress(name))))
  await net.waitHealthy(limitMs)
})

test("peers that have received one another's addresses find each other by themselves", async () => {
  const rotated = (name: string) => newAddress(`p${(Number(name.slice(1)) % 3) + 1}`)
  await Promise.all(net.names.map(name => net.stop(name)))
  await Promise.all(net.names.map(name => net.move(name, rotated(name))))
  await net.waitHealthy(limitMs)
  await until('all know the exchanged addresses', () => areKnown(rotated))
})

async function areKnown(addressOf = newAddress): Promise<boolean> {
  const lists = await Promise.all(net.peers.map(({ api }) => api.call('peer.list')))
  return lists.flat().every(one => one.addresses.includes(`${addressOf(one.name)}:7440`))
}

async function reasonsOf(name: string) {
  const { api } = net.peer(name)
  for (const end = Date.now() + limitMs; Date.now() < end; await sleep(200)) {
    const { reasons } = await retry(limitMs, () => api.call('status.show'))
    if (reasons.some(one => one.code === 'addresses_changed')) return reasons
  }
  throw new Error(`${name} does not report its address change`)
}

test.run()
