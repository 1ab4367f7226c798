// Gossip between real daemons heals after an outage between two sites of five peers, and works on machines
// with a thousand addresses (docs/internals/formats/gossip.md).
import { execFileSync } from 'node:child_process'
import { suite } from 'uvu'
import { envName } from '../../../src/common/config.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { NetCluster, type NetPeer } from '../../helpers/cluster/net-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const east = ['p1', 'p2', 'p3', 'p4', 'p5']
const west = ['p6', 'p7', 'p8', 'p9', 'p10']
const gossipPort = 7441

requireRoot('a network namespace for each peer')
const test = suite('gossip heals')
const net = new NetCluster({
  peers: 10,
  diskless: [...east, ...west].slice(3),
  diskBytes: 96 * 2 ** 20,
  lease: '10s',
})
let volumes = 0

before(test, () => net.up())
test.after(() => net.down())

/** A peer has the figures only of those that its gossip considers up, and that answer over gossip. */
async function untilAllAreUp(): Promise<void> {
  for (const { name, api } of net.peers)
    await until(`${name} has the figures of all peers`, async () => {
      const { unreported } = await api.call('stats.show', { query: { window_ms: 100 } })
      return unreported.length === 0
    })
}

async function deltasApplied({ api }: NetPeer): Promise<number> {
  return Number(/^shoal_log_deltas_applied_total\S* (\d+)/m.exec(await api.text('/metrics'))![1])
}

/** Makes changes until every peer that does not vote has received one by gossip. */
async function untilLogReachesAll(): Promise<void> {
  const { api } = net.peer('p1')
  const { voters } = await api.call('cluster.show')
  const followers = net.peers.filter(peer => !voters.includes(peer.name))
  const counts = () => Promise.all(followers.map(deltasApplied))
  const earlier = await counts()
  await until('the log reaches every follower by gossip', async () => {
    await createVolume(api, `v${++volumes}`, 2 ** 20)
    await sleep(1_000)
    return (await counts()).every((count, at) => count > earlier[at]!)
  })
}

function hasLinkToWest(name: string): boolean {
  const filter = `( sport = :${gossipPort} or dport = :${gossipPort} )`
  const list = ['-N', net.peer(name).namespace, '-Htn', 'state', 'established', filter]
  const sockets = execFileSync('ss', list, { encoding: 'utf8' })
  return west.some(other => sockets.includes(`${net.peer(other).address}:`))
}

test('two sites of five heal after an outage', async () => {
  await untilAllAreUp()
  net.split(east, west)
  await until('the links between the sites are closed', () => !east.some(hasLinkToWest))
  // Each site fills its own mesh at the next heartbeat of gossipsub.
  await sleep(10_000)
  net.heal()
  await untilAllAreUp()
  await untilLogReachesAll()
})

test('peers whose machines have 1,000 addresses are up', async () => {
  const addresses = Array.from({ length: 1_000 }, (_, at) => `10.96.${at >> 7}.${1 + (at & 127)}`)
  const input = addresses.map(address => `address add ${address}/32 dev lo\n`).join('')
  for (const name of west.slice(-2)) {
    await net.stop(name)
    execFileSync('ip', ['-n', net.peer(name).namespace, '-batch', '-'], { input })
    await net.start(name, ['env', `${envName('gossip.listen')}=0.0.0.0:${gossipPort}`])
  }
  await untilAllAreUp()
  await untilLogReachesAll()
})

test.run()
