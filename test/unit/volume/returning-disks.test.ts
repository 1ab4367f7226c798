// Tests that no route which gives data up counts the disk of a running peer as lost.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Digest } from '../../../src/daemon/gossip/port.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('the recovery beside a running peer')
let fixture: ApiFixture
let answeredAgoMs: number | null

// The only in-sync replicas are on p3, which is recorded as down. Only p2 may reach it.
test.before.each(async () => {
  const state = { ...threePeers(), volumes: [makeVolume(1, 'db')] }
  state.peers[2]!.state = 'down'
  for (const pg of state.policies[0]!.pgs) {
    pg.in_sync = [3]
    pg.out = [1, 2].map(disk => ({ disk, out_at: disk, full: false }))
  }
  answeredAgoMs = 100
  fixture = await startApi(data => Object.assign(data, { state, selfId: 1 }))
  fixture.data.overrides.set('net.paths', ({ elsewhere }) =>
    elsewhere ? [{ from: 2, to: 3, relay: null, answered_ago_ms: answeredAgoMs }] : [],
  )
})
test.after.each(() => fixture.close())

const recoverVolume = (accept: string | null = null, options = {}) =>
  fixture.api.call('volume.recover', { params: { name: 'db' }, body: { accept, ...options } })
const recoverPolicy = (accept: string | null = null, options = {}) =>
  fixture.api.call('policy.recover', { params: { name: 'default' }, body: { accept, ...options } })

test('a plan is neither made nor executed while the peer answers', async () => {
  answeredAgoMs = null
  const [ofVolume, ofPolicy] = await Promise.all([recoverVolume(), recoverPolicy()])
  assert.ok(ofVolume.groups > 0 && ofPolicy.resumed > 0)

  answeredAgoMs = 100
  const requests = [
    recoverVolume(),
    recoverPolicy(),
    recoverVolume(ofVolume.plan),
    recoverPolicy(ofPolicy.plan),
  ]
  for (const { message } of await Promise.all(requests.map(one => failure(one, 'busy'))))
    assert.is(message, 'disk 3 is not lost: its peer p3 is running')
  assert.not.match(JSON.stringify(fixture.data.proposals), 'pg_promote')
})

test('a peer that no probe has reached yet, and that returns meanwhile, leaves nothing to recover', async () => {
  const probed = Promise.withResolvers<void>()
  fixture.data.overrides.set('net.paths', () => {
    probed.resolve()
    return []
  })
  const plan = recoverPolicy()
  await probed.promise
  await fixture.mutate(state => Object.assign(state.peers[2]!, { state: 'in' }))
  const { resumed, abandoned } = await plan
  assert.equal([resumed, abandoned], [0, 0])
})

test('a disk that its running peer reports as failed can be given up', async () => {
  await fixture.mutate(state => {
    state.peers[2]!.state = 'in'
    state.disks[2]!.state = 'down'
  })
  fixture.peer.recordDigest(3, {
    disks: [{ id: 3, state: 'failed' }],
    scrubs: [],
  } as unknown as Digest)
  assert.ok((await recoverPolicy()).resumed > 0)
})

test('a replica that only waits to be vouched for is recovered only if its peer was restored', async () => {
  await fixture.mutate(state => {
    state.peers[2]!.state = 'in'
    state.disks[2]!.state = 'down'
    for (const pg of state.policies[0]!.pgs) {
      pg.in_sync = [2, 3]
      pg.out = [{ disk: 1, out_at: 1, full: false }]
    }
  })
  const disks = [{ id: 2, state: 'open', unverified: true }]
  fixture.peer.recordDigest(2, { disks, scrubs: [] } as unknown as Digest)
  const restored = { restored: true }
  const requests = [recoverVolume(), recoverPolicy(), recoverVolume('plan'), recoverPolicy('plan')]
  const [ofVolume, ofPolicy, ...refusals] = await Promise.all([
    recoverVolume(null, restored),
    recoverPolicy(null, restored),
    ...requests.map(one => failure(one, 'refused')),
  ])
  for (const { next } of refusals) assert.match(next!, /on p2, .*shoal cluster vouch.*--restored/)
  assert.not.match(JSON.stringify(fixture.data.proposals), 'pg_promote')
  assert.equal([ofVolume.newer, ofPolicy.discarded], [[3], [3]])
})

test.run()
