// Tests the policy and the preferred zone of a stretch cluster against the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { defaultMinInSync } from '../../../src/common/defaults.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { adjustedMinInSync } from '../../../src/services/cluster/policies/min-in-sync.ts'
import { runnerOf } from '../../../src/state/sites.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addDisk, addPeer, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite<{ fixture: ApiFixture }>('stretch cluster')

/** Peers 1 and 2 are in the east, 3 and 4 in the west, and 5 is the witness. */
function twoSites(): ClusterState {
  const state = threePeers()
  addDisk(state, addPeer(state, 'p4'))
  addPeer(state, 'p5')
  for (const [at, zone] of ['east', 'east', 'west', 'west', 'third'].entries())
    state.peers[at]!.domains.zone = zone
  state.peers[4]!.witness = true
  state.voters = [1, 2, 3, 4, 5]
  return state
}

test.before(async context => {
  context.fixture = await startApi(data => {
    data.state = twoSites()
    data.selfId = 1
  })
})
test.after(context => context.fixture.close())

test('a stretched policy keeps two replicas in each zone, and needs two', async ({ fixture }) => {
  const create = (more: object) =>
    fixture.api.call('policy.create', {
      body: { name: 'both', stretch: ['east', 'west'], ...more } as never,
    })
  await failure(create({ stretch: ['east'] }), 'bad_request')
  await failure(create({ stretch: ['east', 'north'] }), 'not_found')
  await failure(create({ stretch: ['east', 'third'] }), 'conflict')
  for (const more of [{ copies: 3 }, { copies: 6 }, { ec: '2+2' }, { max_per: { zone: 3 } }])
    await failure(create(more), 'bad_request')
  const { copies, min_in_sync, max_per } = await create({ pg_count: 4 })
  assert.equal([copies, min_in_sync, max_per], [4, 2, { zone: 2 }])
})

test('a peer without a zone gets no disk', async ({ fixture }) => {
  const body = { path: '/nonexistent/disk', size: null, class: null, wipe: false }
  await failure(fixture.api.call('disk.add', { body }), 'not_found')
  await fixture.mutate(state => {
    state.disks[0]!.peer = addPeer(state, 'p6')
    state.peers[5]!.domains.zone = 'east'
    state.peers[0]!.domains.zone = ''
  })
  const { next } = await failure(fixture.api.call('disk.add', { body }), 'refused')
  assert.is(next, 'shoal peer set p1 --domain zone=ZONE')
})

test('backups and mirrors run in the site that was kept', () => {
  const state = twoSites()
  const runners = () => new Set([...'abcdefghijklmnop'].map(job => runnerOf(state, job)))
  assert.equal([...runners()].sort(), [1, 2, 3, 4])
  state.faults.exclusions = [1, 2].map(peer => ({ peer, cause: 'partition', others: [3, 4] }))
  assert.equal([...runners()].sort(), [3, 4])
})

test('the preferred zone must exist, and stays until it is reset', async ({ fixture: { api } }) => {
  const set = async (body: object) =>
    (await api.call('cluster.set', { body: body as never })).preferred_zone
  await failure(set({ preferred_zone: 'north' }), 'not_found')
  assert.is(await set({ preferred_zone: 'west' }), 'west')
  assert.is(await set({ rebuild_after_ms: 5_000 }), 'west')
  assert.is((await api.call('cluster.show')).preferred_zone, 'west')
  await set({ preferred_zone: null })
  assert.is((await api.call('cluster.show')).preferred_zone, null)
})

test('the default minimum survives a limited domain, but not with a single replica', () => {
  assert.is(defaultMinInSync(6, { zone: 3, rack: 2 }), 3)
  assert.is(defaultMinInSync(3, { zone: 2 }), 2)
  assert.is(defaultMinInSync(2, { zone: 1 }), 1)
  const state = twoSites()
  assert.equal(adjustedMinInSync(state, state.policies[0]!, 4, { zone: 2 }), { min_in_sync: 2 })
})

test.run()
