// All peers get other addresses at once: nobody finds anybody, and no leader can be told. They say so,
// and find each other once they are told where to look.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { retried } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/scenarios/interrupted-command.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 60_000

needRoot('a network namespace for each peer')
const moved = suite('another network')
const net = new NetCluster({ peers: 3 })
const newAddress = (name: string) => `10.78.0.${name.slice(1)}`
before(moved, async () => {
  await net.up()
  await net.waitHealthy(limitMs)
  // Who decides alone is found by nobody either, and goes on deciding.
  const { api } = net.peer('p1')
  const threeVote = async () => (await api.call('cluster.show')).may_fail === 1 || undefined
  assert.ok(await poll(limitMs, 200, threeVote), 'three peers vote')
})
moved.after(() => net.down())

moved(
  'peers that all have moved say so, and find each other where they are told to look',
  async () => {
    // One that came back while the others still are where they were would tell them.
    await Promise.all(net.names.map(name => net.stop(name)))
    await Promise.all(net.names.map(name => net.move(name, newAddress(name))))
    const reasons = await reasonsOf('p1')
    const reason = reasons.find(one => one.code === 'addresses_changed')
    assert.match(reason?.message ?? '', 'other peers still use 10.77.0.1:7440')
    assert.not.match(JSON.stringify(reasons), 'cluster recover')

    const all = net.names.map(newAddress)
    await Promise.all(net.names.map(name => net.move(name, newAddress(name), all)))
    await net.waitHealthy(limitMs)
    await until('all know the new addresses', areKnown)
    // Of no use any more.
    await Promise.all(net.names.map(name => net.move(name, newAddress(name))))
    await net.waitHealthy(limitMs)
  },
)

async function areKnown(): Promise<boolean> {
  const lists = await Promise.all(net.peers.map(({ api }) => api.call('peer.list')))
  return lists.flat().every(one => one.addresses.includes(`${newAddress(one.name)}:7440`))
}

async function reasonsOf(name: string) {
  const { api } = net.peer(name)
  for (const end = Date.now() + limitMs; Date.now() < end; await sleep(200)) {
    const { reasons } = await retried(limitMs, () => api.call('status.show'))
    if (reasons.some(one => one.code === 'addresses_changed')) return reasons
  }
  throw new Error(`${name} does not say that it has moved`)
}

moved.run()
