// Tests what the control process adds to a rotation of the authority, and the list of what a compromised
// peer exposes. authority-rotation.long.test.ts rotates a real cluster.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import { exposureOf } from '../../../src/services/cluster/membership/exposure.ts'
import { Secrets } from '../../../src/services/credentials/secrets.ts'
import { createCa } from '../../../src/services/remote-api/issuance.ts'
import { authorityOf } from '../../../src/state/authority.ts'
import { storageOf } from '../../../src/state/documents/tie-break.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import {
  type RemoteFixture,
  startRemoteApi,
  writeKey,
} from '../../helpers/fixtures/remote-fixture.ts'

const test = suite('authority')
const state = threePeers()
const remote = { name: 'far', cluster: '07'.repeat(16), urls: ['https://far:1'], ca: null }
let p1: RemoteFixture
let cluster: ClusterPort

before(test, async () => {
  state.voters = [1, 2, 3]
  p1 = await startRemoteApi(state, 1)
  cluster = p1.services.cluster as ClusterPort
})
test.after(() => p1.close())

async function reasonOf(code: string) {
  return (await p1.api.call('status.show')).reasons.find(one => one.code === code)
}

test('a credential that is committed just after the switch is sealed again', async () => {
  const paths = peerPaths(p1.dir)
  const key = writeKey(paths.nextAuthority, 'authority', 50)
  const ca = await createCa(state, Buffer.alloc(32, 50), ' next')
  const hold = (peer: number) =>
    cluster.change(() => ({ type: 'hold_next_authority', peer, key, is_held: true }))
  await cluster.change(() => ({ type: 'announce_authority', key, ca }))
  await hold(1)
  assert.match((await failure(p1.api.call('authority.finish'), 'unavailable')).why!, 'p2, p3')
  assert.match((await reasonOf('authority_rotating'))!.next, '--cancel')
  await hold(2)
  assert.match((await reasonOf('authority_rotating'))!.next, '--finish')
  assert.is((await p1.api.call('remote.show')).ca, p1.ca + ca)

  const secrets = new Secrets(cluster, paths)
  await secrets.store({ token: 'b' }, sealed => {
    const place = { type: 'directory', path: '/nas' } as const
    const breaker = { type: 'storage', id: '04'.repeat(8), place, sealed } as const
    return cluster.change(() => ({ type: 'set_tie_breaker', breaker, expected: 0 }))
  })
  await secrets.store({ token: 't' }, async sealed => {
    if (authorityOf(await cluster.state()).next) await p1.api.call('authority.finish')
    await cluster.change(() => ({ type: 'set_remote', remote: { ...remote, sealed } }))
  })
  const { authority_key, sites } = await cluster.state()
  assert.is(authority_key, key)
  assert.equal(await secrets.open(sites.remotes[0]!.sealed, ''), { token: 't' })
  assert.equal(await secrets.open(storageOf(await cluster.state())!.sealed, ''), { token: 'b' })
  assert.not(await reasonOf('authority_rotating'))
})

test('the status notes a removed peer that may know the key', async () => {
  await p1.mutate(() => Object.assign(state.authority!, { exposed_to: ['p9'] }))
  const { severity, message } = (await reasonOf('authority_exposed'))!
  assert.equal([severity, message.endsWith(': p9')], ['ok', true])
})

test('the exposure of a peer follows from its roles', () => {
  const own = threePeers()
  const wrapped = { id: '02'.repeat(8), wrapper: '01'.repeat(8), sealed: '' }
  own.voted = [1]
  own.peers[2]!.witness = true
  own.keys.current = wrapped.wrapper
  own.volumes.push(makeVolume(1, 'plain'), makeVolume(2, 'db'))
  own.volumes[1]!.encryption = { kind: 'encrypted', key: wrapped }
  own.sites.remotes.push({ ...remote, sealed: '' })
  const token = { used_by: null, witness: false }
  own.tokens.push({ ...token, hash: 'aa'.repeat(32), expires_ms: 9 })
  own.tokens.push({ ...token, hash: 'bb'.repeat(32), expires_ms: 1 })
  const known = (name: string) =>
    exposureOf(own, name, 5)
      .items.filter(one => one.knows_secret)
      .map(one => `${one.kind} ${one.names}`)
  const [open, keys] = ['join_token aaaaaaaaaaaa', ['cluster_key 0101010101010101', 'volume db']]
  assert.equal(known('p1'), [open, 'authority the key of the authority', ...keys, 'remote far'])
  assert.equal(known('p2'), [open, 'authority the certificate of p2', ...keys])
  assert.equal(known('p3'), [open, 'authority the certificate of p3'])
  assert.equal(known('removed'), known('p1'))

  own.peers[1]!.grants = [{ scope: { type: 'prefix', prefix: 'd' }, read_only: false }]
  const { items } = exposureOf(own, 'p2', 5)
  assert.equal([known('p2'), items.map(one => one.names)], [[], [['db']]])
})

test.run()
