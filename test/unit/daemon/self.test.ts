// Tests the addresses that a peer listens on and advertises.
import type { NetworkInterfaceInfo } from 'node:os'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { loadConfig } from '../../../src/common/config.ts'
import { hostDefaults, resolveListenAddresses } from '../../../src/daemon/listen-addresses.ts'
import { addressesOf, gossipListen, ownHosts, reachable, selfOf } from '../../../src/daemon/self.ts'
import { noObservations } from '../../../src/data/presence.ts'
import { Membership } from '../../../src/services/cluster/membership/membership.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const self = suite('self')

self('advertises exactly the addresses that it listens on', () => {
  const one = (family: string, address: string, internal = false) =>
    ({ family, address, internal }) as NetworkInterfaceInfo
  const interfaces = {
    lo: [one('IPv4', '127.0.0.1', true)],
    eth0: [one('IPv4', '10.0.0.1'), one('IPv6', 'fd00::2'), one('IPv6', 'fe80::1')],
  }
  const hosts = ownHosts(interfaces)
  assert.equal(reachable('0.0.0.0:7440', hosts), ['10.0.0.1:7440'])
  assert.equal(reachable('[::]:7440', hosts), ['10.0.0.1:7440', '[fd00::2]:7440'])
  assert.equal(reachable('10.0.0.1:1', hosts), ['10.0.0.1:1'])
  assert.equal(reachable('0.0.0.0:7440', ownHosts({ lo: interfaces.lo })), [])
})

self('a cluster can be created on a host without a network', () => {
  const config = loadConfig({ flags: { 'peer.name': 'p1' } })
  const onLoopback = ['127.0.0.1:7440', '127.0.0.1:7441']
  assert.equal(
    selfOf(config, () => []).addresses.map(one => one.address),
    onLoopback,
  )
  assert.equal(addressesOf(config, []), [])
  assert.match(selfOf(config, () => []).addressWarning ?? '', 'other hosts cannot reach')
  assert.match(selfOf(config, () => ['[fd00::2]']).addressWarning ?? '', 'to use IPv6')
  assert.is(selfOf(config, () => ['10.0.0.1']).addressWarning, undefined)
})

self(
  'a machine without a host name does not join as localhost, unless that is configured',
  async () => {
    const joinAs = (name: string | undefined, machine: string) => {
      const own = selfOf(loadConfig({ flags: { 'peer.name': name } }), () => ['10.0.0.1'], machine)
      const cluster = { data: { request: async () => ({}) }, invalidate: () => undefined }
      const local = { peerId: null, joined: () => undefined, left: () => undefined }
      const seen = () => noObservations
      const membership = new Membership(
        cluster as never,
        own,
        () => 'up',
        local,
        seen,
        async () => {},
      )
      return membership.join('token', { witness: false, client: false })
    }
    const refusal = await failure(joinAs(undefined, 'localhost.localdomain'), 'refused')
    assert.match(refusal.next ?? '', 'set its host name, or peer.name')
    assert.is((await joinAs('localhost', 'localhost')).warning, undefined)
    assert.is((await joinAs(undefined, 'n1.example.org')).peer, 'n1')
  },
)

self('the default address follows the IP families of the host', () => {
  const advertised = (...hosts: string[]) =>
    addressesOf(loadConfig({ defaults: hostDefaults(hosts) }), hosts).map(one => one.address)
  assert.equal(advertised('[fd00::2]'), ['[fd00::2]:7440', '[fd00::2]:7441'])
  assert.equal(advertised('[fd00::2]', '10.0.0.1'), ['10.0.0.1:7440', '10.0.0.1:7441'])
})

self('gossip is advertised at the hosts of net.advertise', () => {
  const config = loadConfig({ flags: { 'net.advertise': ['p1.example.org:7440'] } })
  const gossip = addressesOf(config, ['172.17.0.2']).filter(one => one.role === 'gossip')
  assert.equal(gossip, [{ role: 'gossip', address: 'p1.example.org:7441' }])
})

self('a host name to listen on resolves to an address that other hosts can use', async () => {
  const listen = (...found: string[]) =>
    resolveListenAddresses(
      loadConfig({ flags: { 'net.listen': 'p1:7450' } }),
      ['[fd00::2]'],
      async () => found,
    )
  assert.is((await listen('127.0.1.1', '10.9.9.9', '[fd00::2]'))['net.listen'], '[fd00::2]:7450')
  assert.match(await listen('127.0.1.1').then(String, error => error.why), 'only to 127.0.1.1')
})

self('gossip uses the next port unless it is configured', () => {
  const listen = (flags: Record<string, string>) => gossipListen(loadConfig({ flags }))
  assert.is(listen({}), '0.0.0.0:7441')
  assert.is(listen({ 'net.listen': '127.0.0.1:7450' }), '127.0.0.1:7451')
  assert.is(listen({ 'net.listen': '[::]:65535' }), '[::]:65534')
  assert.is(listen({ 'gossip.listen': '10.0.0.1:9' }), '10.0.0.1:9')
})

self.run()
