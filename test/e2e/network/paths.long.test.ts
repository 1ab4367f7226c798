// Faults of switches and ports, in a cluster with two networks and a client on every peer
// (docs/internals/paths.md). Shoal must name each fault, evict no replica, and return to the path.
import { execFileSync } from 'node:child_process'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { LinkFaults, switchFaults } from '../../helpers/faults/links.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

/** The interval at which a peer looks for changes of its addresses. */
const addressPollMs = 10_000
const [first, second] = ['10.77.0.0/24', '10.78.0.0/24']

requireRoot('a network namespace for each peer')
const test = suite('network faults')
const net = new NetCluster({ peers: 3, networks: 2, diskBytes: 128 * 2 ** 20 })
const harness = new PartitionHarness(net)
const faults = new LinkFaults(net)
const api = () => net.peer('p1').api
before(test, async () => {
  await net.up()
  for (const name of net.names) await harness.addClient(`v-${name}`, hangGuardMs)
  await net.waitHealthy(hangGuardMs)
})
test.after.each(() => faults.repair())
test.after(() => net.down())

const ip = (...args: string[]) => execFileSync('ip', args)

function waitForReason(code: string, message: RegExp): Promise<void> {
  return until(`the status reports ${code}`, async () => {
    const { reasons } = await api().call('status.show')
    return reasons.some(one => one.code === code && message.test(one.message))
  })
}

/** Waits until the six paths of a network have this state. */
async function waitForState(network: number, state: string): Promise<void> {
  await until(`eth${network} is ${state}`, async () => {
    const links = await api().call('network.links')
    const own = links.filter(one => one.interface === `eth${network}`)
    assert.equal(
      own.map(one => one.state),
      Array(6).fill(state),
      JSON.stringify(own),
    )
    return true
  }).catch((error: Error) => assert.unreachable(`${error.message}: ${error.cause}`))
}

/** Runs `act` under load, and checks that no replica has left its in-sync set. */
async function withoutEviction(name: string, act: () => Promise<void>): Promise<void> {
  for (const [index, client] of harness.clients.entries()) client.start(index)
  await harness.waitForReplies(100)
  await net.waitHealthy(hangGuardMs)
  const { map_epoch } = await api().call('cluster.show')
  const after = (await api().call('event.list')).at(-1)?.id ?? 0
  for (const client of harness.clients) client.longestStallMs = 0
  await act().finally(() => Promise.all(harness.clients.map(client => client.stop())))
  console.log(`      ${name}: stalls of ${harness.clients.map(one => one.longestStallMs)} ms`)
  const events = (await api().call('event.list')).filter(event => event.id > after)
  const messages = events.map(event => event.message).join('\n')
  assert.is((await api().call('cluster.show')).map_epoch, map_epoch, messages)
  await harness.history.expectLinearizable()
}

test('replication keeps to the chosen network, and uses the fallback when that fails', async () => {
  await api().call('network.set', { body: { replication: [second], fallback: [first] } })
  await waitForState(0, 'standby')
  const size = 2 ** 24
  await api().call('volume.create', {
    body: { name: 'bulk', size, policy: 'default', block_size: 4096 },
  })
  const { uri } = await api().call('export.create', { body: { volume: 'bulk', kind: 'nbd' } })
  const bytesOnFallback = async () => {
    const bytes = net.sentBytes('p1', 0)
    await tool('qemu-io', '-f', 'raw', '-c', `write -P 7 0 ${size}`, uri)
    return net.sentBytes('p1', 0) - bytes
  }
  assert.ok((await bytesOnFallback()) < size / 4)
  faults.failSwitch(1)
  assert.ok((await bytesOnFallback()) > 2 * size)
  faults.repair()
  await api().call('network.set', { body: { replication: [], fallback: [] } })
  await waitForState(1, 'active')
})

for (const [index, fault] of switchFaults.entries()) {
  test(`a switch fails by ${fault}, and returns`, () =>
    withoutEviction(fault, async () => {
      const network = index % 2
      faults.failSwitch(network, fault)
      await harness.waitForReplies(100)
      if (fault === 'carrier') await sleep(1.5 * addressPollMs)
      await waitForReason('path_down', new RegExp(`^the network between p1 \\(eth${network}`))
      faults.repair()
      await waitForState(network, 'active')
      await harness.waitForReplies(100)
    }))
}

test('a dead switch is named although its addresses are removed with the carrier, also after a restart', async () => {
  const change = (verb: string) => {
    for (const { name, namespace } of net.peers)
      ip('-n', namespace, 'address', verb, `10.78.0.${name.slice(1)}/24`, 'dev', 'eth1')
  }
  faults.failSwitch(1, 'carrier')
  change('del')
  try {
    await net.stop('p2')
    await net.start('p2')
    await sleep(1.5 * addressPollMs)
    const { addresses } = await api().call('peer.show', { params: { name: 'p2' } })
    assert.ok(addresses.includes('10.78.0.2:7440'), String(addresses))
    await waitForReason('path_down', /^the network between p1 \(eth1/)
  } finally {
    change('add')
  }
  faults.repair()
  await waitForState(1, 'active')
})

test('a slow port is named and avoided', () =>
  withoutEviction('slow', async () => {
    faults.limitRate('p3', 50, 1)
    await waitForReason('link_slow', /^the port of p3 \(eth1, 10\.78\.0\.3\)/)
    faults.repair()
    await waitForState(1, 'active')
  }))

test('a lossy port is named', () =>
  withoutEviction('lossy', async () => {
    await api().call('network.set', { body: { replication: [first], fallback: [] } })
    faults.losePackets('p2', 0.01)
    await waitForReason('link_lossy', /^the port of p2 \(.*10\.77\.0\.2\)/)
  }))

test('a peer without an address in the chosen network reaches the disks, and is named', async () => {
  await api().call('network.set', { body: { replication: [second], fallback: [] } })
  const outside = await net.addPeer('p4')
  ip('-n', outside.namespace, 'link', 'del', 'eth1')
  await net.join(outside)
  await until('p4 to use the other network', async () => {
    const links = await outside.api.call('network.links')
    return links.some(one => one.from === 'p4' && one.is_fallback && one.state === 'active')
  })
  const { uri } = await outside.api.call('export.create', {
    body: { volume: 'bulk', kind: 'nbd', takeover: true },
  })
  assert.not.match(await tool('qemu-io', '-f', 'raw', '-c', 'write 0 1M', uri), /failed/)
  await net.addDisk(outside)
  await waitForReason('network_missing', /^p4 has no address/)
})

test('cluster stop also ends a running peer that is recorded as down', async () => {
  // The peer loses its lease, but its API stays reachable.
  const { namespace } = net.peer('p4')
  for (const chain of ['INPUT', 'OUTPUT'])
    ip(
      'netns',
      'exec',
      namespace,
      'iptables',
      '-w',
      '-A',
      chain,
      '-p',
      'tcp',
      '--dport',
      '7440',
      '-j',
      'DROP',
    )
  await until('p4 to be down', async () => {
    return (await api().call('peer.show', { params: { name: 'p4' } })).state === 'down'
  })
  const env = { SHOAL_SERVER: `unix:${api().socketPath}` }
  const { stdout, stderr } = await runShoal(['cluster', 'stop', '--confirm', 'net'], { env })
  assert.match(stdout, 'p4 is stopping', stderr)
})

test.run()
