// Tests the policy that a cluster creates for itself, and how it follows the number of peers.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type ClusterState, width } from '../../../src/data/state.ts'
import {
  initialRedundancy,
  planAutomaticPolicy,
} from '../../../src/services/cluster/policies/default-policy.ts'
import { failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { applyCommand } from '../../helpers/fixtures/apply-command.ts'
import {
  addDisk,
  addPeer,
  emptyState,
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import { statusOf } from '../../helpers/fixtures/status-fixture.ts'

const test = suite('default policy')

function step(state: ClusterState): number[] {
  const spaces = new Map(state.disks.map(disk => [disk.id, { used: 0, free: disk.size_bytes }]))
  for (const command of planAutomaticPolicy(state, spaces)) applyCommand(state, command)
  return [width(state.policies[0]!), state.policies[0]!.min_in_sync]
}

test('it gains replicas with the peers, and requires them only once they are in sync', () => {
  const state = threePeers()
  const policy = state.policies[0]!
  const place = (members: number[], inSync: number[]) => {
    policy.pgs = policy.pgs.map(pg => makePg(pg.index, members, inSync))
  }
  Object.assign(policy, { redundancy: { replicas: { copies: 1 } }, min_in_sync: 1 })
  place([1], [1])
  state.volumes.push(makeVolume(1, 'db'))
  assert.equal(step(state), [1, 1], "the operator's policies are left alone")
  state.automatic_policy = policy.id
  assert.equal(step(state), [3, 1])
  place([1, 2, 3], [1])
  assert.equal(step(state), [3, 1])
  place([1, 2, 3], [1, 2])
  assert.equal(step(state), [3, 1], 'a reboot would block writes')
  place([1, 2, 3], [1, 2, 3])
  assert.equal(step(state), [3, 2])
  state.disks[2]!.state = 'out'
  assert.equal(planAutomaticPolicy(state), [], 'it never loses replicas')
})

/** One peer with two disks of 100 bytes and one replica. */
function oneServer() {
  const state = emptyState()
  addDisk(state, addPeer(state, 'p1'))
  addDisk(state, 1)
  state.policies.push({
    ...makePolicy(1, 'default', 1),
    pgs: [0, 1, 2, 3].map(index => makePg(index, [1])),
  })
  state.volumes.push(makeVolume(1, 'db'))
  state.automatic_policy = 1
  const adjust = (used: number) => {
    const spaces = new Map(state.disks.map(disk => [disk.id, { used, free: 100 - used }]))
    for (const command of planAutomaticPolicy(state, spaces)) applyCommand(state, command)
    return [width(state.policies[0]!), state.policies[0]!.failure_domain]
  }
  return { state, adjust }
}

test('one server mirrors its disks if the data fits, until a second one has disks', () => {
  const { state, adjust } = oneServer()
  assert.equal(initialRedundancy(state), { copies: 2, failure_domain: 'disk' })
  assert.equal(adjust(40), [1, 'peer'], 'two replicas would fill 80 %')
  assert.equal(adjust(30), [2, 'disk'])
  addDisk(state, 1)
  assert.equal(adjust(30), [2, 'disk'])
  addDisk(state, addPeer(state, 'p2'))
  assert.equal(adjust(30), [2, 'peer'])
  state.peers[1]!.state = 'down'
  assert.equal(adjust(30), [2, 'peer'], 'a failure does not bring the replicas together')
})

test('a tiny second disk keeps one replica and gets a notice', () => {
  const { state, adjust } = oneServer()
  state.disks[1]!.size_bytes /= 8
  assert.equal(adjust(0), [1, 'peer'])
  const notice = statusOf(shown => Object.assign(shown, state)).reasons.find(
    one => one.code === 'single_replica',
  )
  assert.match(notice!.next, 'shoal policy set default --replicas 2 --domain disk')
})

test("the first volume creates it, and the operator's choice overrides it", async () => {
  const state = emptyState()
  const { api, mutate, close } = await startApi(data => {
    Object.assign(data, { state, selfId: addPeer(state, 'p1') })
  })
  const body = { name: 'db', size: 2 ** 20, policy: null, block_size: 512 } as const
  const show = () => api.call('policy.show', { params: { name: 'default' } })
  const own = { name: 'default', copies: 1, pg_count: 4 }
  try {
    assert.match((await failure(api.call('volume.create', { body }), 'not_found')).why!, 'no disks')
    await mutate(() => addDisk(state, 1))
    await api.call('policy.create_default')
    await api.call('policy.create', { body: own as never })
    assert.is((await show()).follows_peers, false, 'an unused one is replaced')
    await api.call('policy.delete', { params: own })
    await api.call('volume.create', { body })
    assert.is((await show()).follows_peers, true)
    await failure(api.call('policy.create', { body: own as never }), 'exists')
    const change = { type: 'policy_set', policy: 'default', change: { copies: 1 } }
    await api.call('placement.change', { body: { change } as never })
    assert.is((await show()).follows_peers, false)
  } finally {
    await close()
  }
})

test('the first volume is not created while its writes would wait for the new replicas', async () => {
  const state = threePeers()
  state.policies[0]!.pgs = [0, 1, 2, 3].map(index => makePg(index, [1, 2, 3], [1]))
  const { services, cluster, mutate, close } = await startApi(data => {
    Object.assign(data, { state, selfId: 1 })
  })
  const waiting = Promise.withResolvers<string>()
  const until = cluster.until.bind(cluster)
  cluster.until = (limitMs, probe) => {
    waiting.resolve('waits')
    return until(limitMs, probe)
  }
  try {
    const wanted = { name: 'db', size: 2 ** 20, policy: null, block_size: 512 } as const
    const created = services.volumes.create(wanted).then(volume => volume.state)
    assert.is(await Promise.race([created, waiting.promise]), 'waits')
    await mutate(now => Object.assign(now.policies[0]!, { pgs: threePeers().policies[0]!.pgs }))
    assert.is(await created, 'ok')
  } finally {
    await close()
  }
})

test.run()
