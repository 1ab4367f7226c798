// Tests the steps of `shoal peer replace` against the real state machine. The tests move the replicas
// themselves; test/e2e/cluster/replace.long.test.ts has real peers.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type ClusterState, type ServiceSettings, width } from '../../../src/data/state.ts'
import { planAutomaticPolicy } from '../../../src/services/cluster/policies/default-policy.ts'
import { sharesOf } from '../../../src/state/exports/shares.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import {
  addDisk,
  addPeer,
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import { addShare } from '../../helpers/fixtures/share-fixture.ts'

const test = suite<{ fixture: ApiFixture }>('peer replace')

/** p1 and p2 hold the default policy, and p3 has joined without a disk. */
function twoServers(): ClusterState {
  const state = threePeers()
  state.disks.pop()
  state.policies = [makePolicy(1, 'default', 2)]
  state.automatic_policy = 1
  place(state, [1, 2])
  return state
}

function place(state: ClusterState, members: number[], inSync = members): void {
  state.policies[0]!.pgs = [0, 1, 2, 3].map(index => makePg(index, members, inSync))
}

test.before.each(async context => {
  context.fixture = await startApi(data => Object.assign(data, { state: twoServers(), selfId: 1 }))
})
test.after.each(context => context.fixture.close())

function replace({ api }: ApiFixture, name: string, successor: string, dry_run = false) {
  return api.call('peer.replace', { params: { name }, query: { dry_run }, body: { successor } })
}

/** Changes the state, lets the leader take a step, and returns the state of p2 and of the tasks. */
async function step(fixture: ApiFixture, change: (state: ClusterState) => unknown = () => 0) {
  await fixture.mutate(change)
  await fixture.services.replacements.pass(await fixture.cluster.state())
  const tasks = (await fixture.api.call('task.list')).filter(one => one.id.endsWith('p2'))
  const old = fixture.data.state!.peers.find(peer => peer.name === 'p2')
  return [old?.state, ...tasks.map(one => `${one.id} ${one.state} ${one.done}/${one.total}`)].join()
}

test('a working peer is drained once its successor has a disk, and then removed', async ({
  fixture,
}) => {
  const state = () => fixture.data.state!
  await fixture.mutate(({ peers }) => Object.assign(peers[1]!.domains, { zone: 'west' }))
  const { effects } = await replace(fixture, 'p2', 'p3', true)
  assert.match(effects.join(), /^give p3 the zone.*,move the 4 replicas.*,permanently remove p2$/)
  assert.is(await step(fixture), 'in')
  await replace(fixture, 'p2', 'p3')
  assert.is(state().peers[2]!.domains.zone, 'west')
  assert.is(await step(fixture), 'in,replace-p2 blocked 0/4')
  const { reasons } = await fixture.api.call('status.show')
  assert.is(
    reasons.find(one => one.code === 'replacement_waiting')!.next,
    'on p3: shoal disk add DEV',
  )
  await fixture.mutate(one => addDisk(one, 3))
  assert.equal(planAutomaticPolicy(state()), [], 'the policy does not grow')
  assert.is(await step(fixture), 'draining,replace-p2 running 0/4')
  assert.is(await step(fixture, one => place(one, [1, 3], [1])), 'draining,replace-p2 running 0/4')
  assert.is(await step(fixture, one => place(one, [1, 3])), 'out,replace-p2 running 4/4')
  await failure(
    fixture.api.call('task.cancel', { params: { id: 'replace-p2' }, query: {} }),
    'refused',
  )
  await step(fixture, one => {
    Object.assign(one, { voters: [1], disks: one.disks.filter(disk => disk.peer !== 2) })
    one.peers.splice(1, 1)
  })
  assert.not(state().documents.some(one => one.key.startsWith('peer-replacement')))
})

test('a policy that the successor has made grow shrinks again, and the task can be cancelled', async ({
  fixture,
}) => {
  const { api, data } = fixture
  await fixture.mutate(state => {
    addDisk(state, 3)
    state.policies = [makePolicy(1, 'default', 3)]
    place(state, [1, 2, 3])
  })
  assert.not.match((await replace(fixture, 'p3', 'p1', true)).effects.join(), 'reduce')
  assert.match(
    (await replace(fixture, 'p2', 'p3')).effects[0]!,
    'reduce policy default to 2 replicas',
  )
  await replace(fixture, 'p2', 'p3')
  const policy = data.state!.policies[0]!
  assert.equal([width(policy), policy.min_in_sync, data.state!.automatic_policy], [2, 1, 1])
  const change = { type: 'peer_state', peer: 'p2', state: 'in' } as const
  await failure(api.call('placement.change', { body: { change } }), 'conflict')
  await api.call('task.cancel', { params: { id: 'replace-p2' }, query: {} })
  assert.is(await step(fixture), 'in')
})

test('the forecast shows what moves, and the replica that the policy loses', async ({
  fixture,
}) => {
  const change = { type: 'peer_replace', peer: 'p2', successor: 'p3' } as const
  const body = { change, bytes_per_second: null }
  const forecast = () => fixture.api.call('placement.plan', { body })
  await fixture.mutate(state => Object.assign(state, { volumes: [makeVolume(1, 'db')] }))
  assert.equal((await forecast()).moves, [])
  const { effects } = await replace(fixture, 'p2', 'p3', true)
  assert.ok(effects.includes('wait while p3 has no disk'))

  await fixture.mutate(state => addDisk(state, 3))
  const moving = await forecast()
  assert.equal(moving.moves, [{ from: 'p2', to: 'p3', members: 4 }])
  assert.equal([moving.automatic, moving.risks, moving.effects[0]!.after.members], [[], [], 2])

  await fixture.mutate(state => {
    state.policies = [makePolicy(1, 'default', 3)]
    place(state, [1, 2, 3])
  })
  const { moved, risks, policies } = await forecast()
  assert.equal([moved, risks.map(risk => risk.code)], [0, ['less_redundancy']])
  assert.equal(policies[0]!.table[0]!.toSorted(), [1, 3])
  assert.equal(fixture.data.proposals, [])
})

test('a dead peer is rebuilt at once, but its only copy is never given up', async ({ fixture }) => {
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
    addDisk(state, 3)
    place(state, [1, 2], [2])
  })
  await replace(fixture, 'p2', 'p3')
  assert.is(await step(fixture), 'down,replace-p2 blocked 0/4')
  assert.equal(fixture.data.state!.given_up, [2])
  const { reasons } = await fixture.api.call('status.show')
  assert.match(
    reasons.find(one => one.code === 'peer_down')!.next,
    /^on p3: .* --existing --confirm p2/,
  )
  assert.is(await step(fixture, one => place(one, [1, 2], [1])), 'down,replace-p2 running 0/4')
  assert.is(await step(fixture, one => place(one, [1, 3])), 'out,replace-p2 running 4/4')
})

test('the successor becomes a peer of a share', async ({ fixture }) => {
  await fixture.mutate(state => {
    place(state, [1, addDisk(state, 3)])
    state.volumes = [makeVolume(1, 'docs')]
    addShare(state, [1, 2])
  })
  await replace(fixture, 'p2', 'p3')
  await step(fixture)
  const { candidates } = sharesOf(await fixture.cluster.state())[0]!.settings
  assert.is(`${candidates.map(one => one.peer)}`, '1,2,3')
})

test('an NVMe export does not lose its standby unnoticed', async ({ fixture }) => {
  await fixture.mutate(state => {
    place(state, [1, addDisk(state, 3)])
    state.volumes = [makeVolume(1, 'docs')]
  })
  const candidates = [1, 2].map(peer => ({ peer, portal: `10.0.0.${peer}:4420`, slot: peer - 1 }))
  const protocol = { type: 'nvme', nqn: 'nqn.2026-01.test:docs', transports: ['tcp'], hosts: [] }
  const settings = { candidates, is_enabled: true, protocol } as ServiceSettings
  const identity = '1'.repeat(32)
  await fixture.cluster.change(() => ({ type: 'create_service', volume: 1, identity, settings }))
  const { effects } = await replace(fixture, 'p2', 'p3')
  await step(fixture)
  assert.match(await step(fixture), 'draining,replace-p2 blocked')
  assert.ok(effects.includes('wait until you have replaced p2 in the NVMe export docs'))
  const { reasons } = await fixture.api.call('status.show')
  assert.match(
    reasons.find(one => one.code === 'replacement_waiting')!.next,
    /^shoal export set docs --add-peer p3.*; .* --remove-peer p2$/,
  )
  const handOver = (state: ClusterState) =>
    Object.assign(state.services[0]!.settings.candidates[1]!, { peer: 3 })
  assert.match(await step(fixture, handOver), /^out,/)
})

test('an unsuitable successor is refused, and nothing changes', async ({ fixture }) => {
  await fixture.mutate(state => {
    for (const role of [{ witness: true }, { client: true }, { state: 'down' }])
      Object.assign(state.peers[addPeer(state, `p${state.peers.length + 1}`) - 1]!, role)
  })
  for (const name of ['p2', 'p4', 'p5', 'p6'])
    await failure(replace(fixture, 'p2', name), 'conflict')
  await failure(replace(fixture, 'p2', 'p9'), 'not_found')
  assert.is(await step(fixture), 'in')
  await replace(fixture, 'p2', 'p3')
  await failure(replace(fixture, 'p3', 'p2'), 'conflict')
})

test.run()
