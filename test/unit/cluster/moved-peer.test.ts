// Tests how the status reports a peer whose address changed.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Address } from '../../../src/data/state.ts'
import { voterFindings } from '../../../src/services/cluster/availability/voter-findings.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const unseen = { presenceOf: () => undefined, isRunning: () => false }
const moved = suite('a peer whose address changed')

const at = (address: string): Address[] => [{ role: 'data', address }]

function findings(addresses: Address[] | undefined, reachable = false) {
  const state = threePeers()
  state.reachable = reachable
  state.peers[0]!.addresses = [...at('10.0.0.1:7440'), ...at('172.17.0.1:7440')]
  return voterFindings(state, 1, unseen, addresses)
}

moved('reports the change when no leader is reachable, and does not suggest a recovery', () => {
  const [first, ...others] = findings(at('10.1.0.1:7440'))
  assert.is(first?.code, 'addresses_changed')
  assert.match(first?.message ?? '', 'other peers still use 10.0.0.1:7440')
  assert.match(first?.next ?? '', 'net.seek')
  assert.not.match(JSON.stringify([first, ...others]), 'cluster recover')
})

moved('blames no other peer if this server has no address', () => {
  const [first, ...others] = findings([])
  assert.match(first?.message ?? '', 'this server has no network address')
  assert.equal(others, [])
})

moved('reports no change if one address is still valid, or if they are unknown', () => {
  for (const addresses of [at('10.0.0.1:7440'), undefined])
    assert.ok(findings(addresses).some(one => one.code === 'no_leader'))
  assert.equal(
    findings(at('10.1.0.1:7440'), true),
    [],
    'it registers the new address automatically',
  )
})

moved.run()
