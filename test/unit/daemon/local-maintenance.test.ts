// Tests how a peer keeps its registered addresses current.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { loadConfig } from '../../../src/common/config.ts'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { PeerState } from '../../../src/daemon/peer-state.ts'
import { LocalMaintenance } from '../../../src/daemon/reconcile/local-maintenance.ts'
import { addressesOf, watchAddresses } from '../../../src/daemon/self.ts'
import type { DataPort } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { Command } from '../../../src/data/command.ts'
import type { Address } from '../../../src/data/state.ts'
import type { Devices } from '../../../src/ublk/devices.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const maintenance = suite('local maintenance')

/** Sets up the third of three peers, on a host with these addresses. */
function thirdPeer(flags: Record<string, string>, hosts: string[]) {
  const clock = new SteppedClock()
  const state = threePeers()
  const registered: string[][] = []
  const propose = (command: Command) => {
    if (command.type !== 'update_peer') throw new Error(`unexpected proposal ${command.type}`)
    state.peers[2]!.addresses = command.addresses as Address[]
    registered.push(command.addresses!.map(one => one.address))
    return { outcome: { applied: {} } }
  }
  const data = {
    request: async (method: string, params: { command: Command }) =>
      method === 'propose' ? propose(params.command) : structuredClone(state),
  } as unknown as DataPort
  const peer = new PeerState(clock)
  peer.joined(3)
  const config = loadConfig({ flags })
  const addresses = () => addressesOf(config, hosts)
  const local = new LocalMaintenance({
    cluster: new ClusterPort(data, { clock, random: seededRandom(1) }),
    devices: { syncLinks: async () => undefined } as unknown as Devices,
    peer,
    log: createLog('error'),
    addresses,
    diskList: { run: async () => undefined },
  })
  return { clock, registered, local, addresses }
}

maintenance(
  'a peer that starts before its network registers no address until it has one',
  async () => {
    const hosts: string[] = []
    const { local, registered } = thirdPeer({}, hosts)
    await local.run()
    assert.equal(registered, [])
    hosts.push('10.0.0.33')
    await local.run()
    await local.run()
    assert.equal(registered, [['10.0.0.33:7440', '10.0.0.33:7441']])
    hosts.pop()
    await local.run()
    assert.is(registered.length, 1)
  },
)

maintenance('a configured address is registered even if it is loopback', async () => {
  const { local, registered } = thirdPeer({ 'net.listen': '127.0.0.1:7450' }, [])
  await local.run()
  assert.equal(registered, [['127.0.0.1:7450', '127.0.0.1:7451']])
})

maintenance("a change of the host's address is reported once", async () => {
  const hosts = ['10.0.0.3']
  const { clock, addresses } = thirdPeer({}, hosts)
  let changes = 0
  const loops = new Loops(clock, createLog('error'))
  const watch = watchAddresses({ loops, addresses, onChange: () => changes++ })
  await clock.pass(30_000)
  assert.is(changes, 0)
  hosts[0] = '10.0.0.4'
  await clock.pass(30_000)
  assert.is(changes, 1)
  watch.stop()
  hosts.pop()
  await clock.pass(30_000)
  assert.is(changes, 1)
})

maintenance.run()
