// Three peers that are cabled to each other, with one subnet per cable. Each advertises an address that
// another one cannot reach, and nothing is configured.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('a network namespace for each peer')
const test = suite('full mesh')
const net = new NetCluster({ peers: 3, networks: 3, isMesh: true, diskBytes: 64 * 2 ** 20 })
test.after(() => net.down())

test('gossip connects all peers, and the addresses of other cables are no fault', async () => {
  await net.up()
  for (const { name, api } of net.peers) {
    await until(`${name} receives the statistics of all peers by gossip`, async () => {
      const { unreported } = await api.call('stats.show', { query: { window_ms: 250 } })
      return unreported.length === 0
    })
  }
  const { api } = net.peer('p1')
  await until('each pair of peers has one active path', async () => {
    const states = (await api.call('network.links')).map(link => link.state).sort()
    return `${states}` === `${[...Array(6).fill('active'), ...Array(6).fill('unused')]}`
  })
  await net.waitHealthy(hangGuardMs)
  const { checks } = await api.call('doctor.show')
  const failed = checks.filter(check => check.result === 'error')
  assert.equal(failed, [])
})

test.run()
