// The leader's switch port drops jumbo frames. Leases and consensus still pass, but no data does.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/scenarios/interrupted-command.ts'

const limitMs = 120_000
const jumbo = 9000

requireRoot('a network namespace for each peer')
const test = suite('path MTU')
const net = new NetCluster({ peers: 3, diskBytes: 64 * 2 ** 20 })
before(test, async () => {
  await net.up()
  for (const name of net.names) net.setMtu(name, jumbo)
})
test.after(() => net.down())

async function exportNew(volume: string, at: string): Promise<string> {
  const { api } = net.peer(at)
  const body = { name: volume, size: 2 ** 24, policy: 'default', block_size: 512 as const }
  await api.call('volume.create', { body })
  return (await api.call('export.create', { body: { volume, kind: 'nbd' } })).uri
}

async function mtuCheck(at: string) {
  const { checks } = await net.peer(at).api.call('doctor.show')
  return checks.find(check => check.name === 'path MTU')!
}

/** Waits until `leader` has recorded that it gave up the leadership because of its link. */
function waitForTransfer(leader: string, at: string): Promise<void> {
  return until('the event is recorded', async () => {
    const events = await net.peer(at).api.call('event.list')
    return events.some(one => one.code === 'leader_link_failed' && one.subject === `peer ${leader}`)
  })
}

const write = (uri: string) => tool('qemu-io', '-f', 'raw', '-c', 'write 0 1M', uri)

// With 1500 bytes even the TLS handshake fails; with 4000 bytes only the data does.
for (const portMtu of [1500, 4000]) {
  test(`writes continue if the leader's port has an MTU of ${portMtu}`, async () => {
    await net.waitHealthy(limitMs)
    const leader = await net.leader()
    const user = net.names.find(name => name !== leader)!
    const uri = await exportNew(`v${portMtu}`, user)
    await write(uri)
    assert.is((await mtuCheck(user)).result, 'ok')

    net.setMtu(leader, jumbo, portMtu)
    await write(uri)
    assert.is.not(await net.leader(user), leader)
    assert.equal(await net.outOfSync(`v${portMtu}`, user), [leader])
    await waitForTransfer(leader, user)
    const { message } = await mtuCheck(user)
    assert.match(message, `to or from ${leader} are dropped, but packets of 1500 bytes pass`)
    const { reasons } = await net.peer(leader).api.call('status.show')
    assert.not.match(reasons.map(one => one.next).join(), `start shoal on ${leader}`)
    net.setMtu(leader, jumbo)
  })
}

test.run()
