// Tests the placement and task routes against a fake data process.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Change } from '../../../src/cli/change-command.ts'
import { planResumedDrains } from '../../../src/daemon/reconcile/liveness.ts'
import { setDisk, updatePeer } from '../../../src/data/command.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import type { TreeNode } from '../../../src/placement/index.ts'
import { planMinInSync } from '../../../src/services/cluster/policies/min-in-sync.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import {
  addDisk,
  addPeer,
  makePg,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'

const api = suite<{ fixture: ApiFixture }>('api: placement and tasks')

/** Three peers that hold all data, and an empty fourth peer. */
function fourPeers(): ClusterState {
  const state = threePeers()
  addDisk(state, addPeer(state, 'p4'))
  return state
}

api.before.each(async context => {
  context.fixture = await startApi(data => {
    data.state = fourPeers()
    data.selfId = 1
  })
})
api.after.each(context => context.fixture.close())

function plan({ api: client }: ApiFixture, change: Change) {
  return client.call('placement.plan', { body: { change, bytes_per_second: 1 } })
}

const unchangedPolicy = {
  name: null,
  copies: null,
  min_in_sync: null,
  failure_domain: null,
  class: null,
  reads: null,
  max_per: null,
  labels: null,
  localize: null,
}

api('a plan changes nothing, uses names and matches the applied change', async ({ fixture }) => {
  const change: Change = { type: 'disk_state', disk: 3, state: 'draining' }
  await fixture.mutate(state => state.volumes.push(makeVolume(1, 'db')))
  const shown = await plan(fixture, change)
  assert.is(shown.moved, 4)
  assert.is(shown.policies[0]!.name, 'default')
  assert.equal(shown.moves, [{ from: 'p3', to: 'p4', members: 4 }])
  // The only disk that has reported stores 8192 bytes of the policy for as many members.
  assert.is(shown.moved_bytes, 8192)
  assert.is(shown.seconds, 8192)
  assert.equal(fixture.data.proposals, [])
  const applied = await fixture.api.call('placement.change', { body: { change } })
  assert.equal(applied.policies, shown.policies)
  assert.is(fixture.data.state!.disks[2]!.state, 'draining')
})

api('a drain outlasts a stall and a late report, but not its cancellation', async ({ fixture }) => {
  const { data } = fixture
  const request = async (state: 'in' | 'draining') => {
    const disk = { type: 'disk_state', disk: 3, state } as const
    for (const change of [disk, { type: 'peer_state', peer: 'p3', state } as const])
      await fixture.api.call('placement.change', { body: { change } })
  }
  const report = (state: 'in' | 'down') => {
    for (const command of [setDisk(3, { state }), updatePeer(3, { state })]) data.apply(command)
  }
  const statesAfter = (commands = planResumedDrains(data.state!)) => {
    for (const command of commands) data.apply(command)
    return [data.state!.disks[2]!.state, data.state!.peers[2]!.state]
  }
  await request('draining')
  report('down')
  assert.equal(statesAfter(), ['down', 'draining'])
  report('in')
  assert.equal(statesAfter(), ['draining', 'draining'])

  report('in')
  const outdated = planResumedDrains(data.state!)
  await request('in')
  assert.equal(statesAfter(outdated), ['in', 'in'])

  await request('draining')
  report('down')
  await request('in')
  report('in')
  assert.equal(statesAfter(), ['in', 'in'])
})

api('every change can be planned: disks, peers, domains, policies', async ({ fixture }) => {
  const moved = async (change: Change) => (await plan(fixture, change)).moved
  assert.is(await moved({ type: 'none' }), 3)
  assert.is(await moved({ type: 'disk_add', peer: null, size: 2 ** 31, class: 'ssd' }), 4)
  assert.is(await moved({ type: 'disk_set', disk: 4, weight: 0, labels: null }), 0)
  assert.is(await moved({ type: 'peer_state', peer: 'p2', state: 'out' }), 4)
  const domains: Change = { type: 'peer_domains', peers: ['p1'], rack: 'r1', zone: null }
  assert.is(await moved(domains), 3)
  const copies = { ...unchangedPolicy, copies: 4 }
  assert.is(await moved({ type: 'policy_set', policy: 'default', change: copies }), 4)
  assert.equal(fixture.data.proposals, [])
})

api('changes to weight, labels, domains and policy are applied', async ({ fixture }) => {
  const make = (change: Change) => fixture.api.call('placement.change', { body: { change } })
  await make({ type: 'disk_set', disk: 1, weight: 7, labels: ['new', 'fast', 'new'] })
  await make({ type: 'peer_domains', peers: ['p1'], rack: 'r1', zone: null })
  const change = { ...unchangedPolicy, copies: 2, class: 'ssd' as const, localize: 'peer:p1' }
  await make({ type: 'policy_set', policy: 'default', change: { ...change, name: 'two' } })
  const state = fixture.data.state!
  assert.is(state.disks[0]!.weight, 7)
  const reserve = (bytes: number): Change => ({
    ...{ type: 'disk_set', disk: 4, weight: null, labels: null, reserve: bytes },
  })
  await make(reserve(2 ** 30))
  assert.is((await fixture.api.call('disk.show', { params: { id: 4 } })).reserve, 2 ** 30)
  await failure(make(reserve(2 ** 31)), 'bad_request')
  assert.equal(state.disks[0]!.labels, ['fast', 'new'])
  assert.is(state.peers[0]!.domains.rack, 'r1')
  const policy = await fixture.api.call('policy.show', { params: { name: 'two' } })
  assert.equal(
    [policy.copies, policy.min_in_sync, policy.class, policy.localize],
    [2, 1, 'ssd', 'peer:p1'],
  )
  assert.equal(
    fixture.data.proposals.map(one => one.type),
    [
      'set_disk',
      'set_disk_labels',
      'update_peer',
      'set_policy',
      'set_policy_placement',
      'set_disk',
    ],
  )
})

api(
  'a change that is unplaceable or names an unknown object is rejected without effect',
  async ({ fixture }) => {
    const make = (change: Change) => fixture.api.call('placement.change', { body: { change } })
    await fixture.mutate(state => {
      state.peers[0]!.domains = { rack: 'r1', zone: 'a' }
    })
    const tree: Change = { type: 'peer_domains', peers: ['p2'], rack: 'r1', zone: 'b' }
    assert.match((await failure(make(tree), 'bad_request')).why ?? '', 'not_a_tree')
    await failure(make({ type: 'disk_state', disk: 9, state: 'draining' }), 'not_found')
    await failure(
      make({ type: 'peer_domains', peers: ['p1', 'p9'], rack: 'x', zone: null }),
      'not_found',
    )
    await failure(make({ type: 'peer_state', peer: 'p9', state: 'draining' }), 'not_found')
    const nowhere = { ...unchangedPolicy, localize: 'row:1' }
    const localize = { type: 'policy_set', policy: 'default', change: nowhere } as const
    await failure(make(localize), 'bad_request')
    const misspelt = { ...localize, change: { ...nowhere, localize: 'zone:b' } }
    await failure(make(misspelt), 'not_found')
    // Removal has its own route, which checks for data loss first.
    await failure(make({ type: 'disk_state', disk: 1, state: 'out' }), 'bad_request')
    await failure(make({ type: 'none' }), 'bad_request')
    await fixture.mutate(state => {
      state.disks[1]!.state = 'out'
      state.disks[2]!.state = 'down'
    })
    await failure(make({ type: 'disk_state', disk: 2, state: 'in' }), 'conflict')
    await failure(make({ type: 'disk_state', disk: 3, state: 'in' }), 'conflict')
    assert.equal(fixture.data.proposals, [])
  },
)

api('a rack moves to another zone only with all of its peers', async ({ fixture }) => {
  const make = (peers: string[], zone: string) => {
    const change: Change = { type: 'peer_domains', peers, rack: null, zone }
    return fixture.api.call('placement.change', { body: { change } })
  }
  await fixture.mutate(state => {
    for (const peer of state.peers.slice(0, 2)) peer.domains = { rack: 'r1', zone: 'a' }
  })
  await failure(make(['p1'], 'b'), 'bad_request')
  await make(['p1', 'p2'], 'b')
  assert.equal(
    fixture.data.state!.peers.map(peer => peer.domains.zone),
    ['b', 'b', '', ''],
  )
})

api('removing a disk needs force if it holds data, but not if it is empty', async ({ fixture }) => {
  const remove = (id: number, query = {}) =>
    fixture.api.call('disk.remove', { params: { id }, query })
  const refused = await failure(remove(3), 'busy')
  assert.match(refused.next ?? '', /shoal disk drain 3.*--force/)
  assert.is((await remove(3, { force: true })).state, 'out')
  const empty = await remove(4)
  assert.equal([empty.state, empty.groups, empty.only_copies], ['out', 0, 0])
  await fixture.mutate(state => {
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [2]
  })
  const shown = await fixture.api.call('disk.show', { params: { id: 2 } })
  assert.equal([shown.groups, shown.only_copies], [4, 4])
  await failure(remove(2, { force: true, allow_degraded: true }), 'would_lose_data')
  const peer = await fixture.api.call('peer.show', { params: { name: 'p2' } })
  assert.equal([peer.groups, peer.only_copies], [4, 4])
})

api('the rebalance task can be shown, paused, throttled and resumed', async ({ fixture }) => {
  const tasks = () => fixture.api.call('task.list')
  const params = { id: 'rebalance' }
  const [moving] = await tasks()
  assert.equal([moving!.id, moving!.state, moving!.members_left], ['rebalance', 'running', 3])
  assert.is(moving!.rate, null)
  assert.is((await fixture.api.call('task.pause', { params })).state, 'paused')
  assert.is((await fixture.api.call('task.show', { params })).state, 'paused')
  const status = await fixture.api.call('status.show')
  assert.is(status.tasks[0]!.state, 'paused')
  const body = { per_disk: 1, per_peer: null, total: 5 }
  await fixture.api.call('task.set', { params, body })
  await fixture.api.call('task.resume', { params })
  const limits = await fixture.api.call('task.limits', { params })
  const counts = { paused: false, per_disk: 1, per_peer: 8, total: 5 }
  assert.equal(limits, { ...counts, disk_rate: 0, peer_rate: 0 })
  const rates = { per_disk: null, per_peer: null, total: null, disk_rate: 2 ** 20, peer_rate: null }
  const slower = await fixture.api.call('task.set', { params, body: rates })
  assert.equal(slower, { ...counts, disk_rate: 2 ** 20, peer_rate: 0 })
  await fixture.mutate(state => {
    const pg = state.policies[0]!.pgs[0]!
    state.policies[0]!.pgs[0] = { ...makePg(0, [...pg.members.slice(1), 4]) }
    state.policies[0]!.table_epoch++
  })
  const later = await fixture.api.call('task.show', { params })
  assert.is(later.members_left, 2)
  assert.ok(later.done > 0 && later.rate! > 0 && later.eta_seconds! > 0)
  await failure(fixture.api.call('task.pause', { params: { id: 'x' } }), 'not_found')
  await failure(fixture.api.call('task.cancel', { params }), 'refused')
  await failure(fixture.api.call('task.show', { params: { id: 'x' } }), 'not_found')
})

api('a resync is one task, however many replicas catch up', async one => {
  const { fixture } = one
  await fixture.mutate(state => {
    state.disks.pop()
    state.peers.pop()
    const pgs = state.policies[0]!.pgs
    state.policies[0]!.pgs = pgs.map(({ index, members }) => makePg(index, members, [1, 2]))
  })
  const join = { policy: 1, index: 0, disk: 3, done: 4096, total: 12_288, running_ms: 1_000 }
  fixture.data.overrides.set('status.get', () => {
    return { stores: [], sessions: null, joins: [join, { ...join, index: 1 }], budget: {} }
  })
  const [resync, ...others] = await fixture.api.call('task.list')
  assert.equal(others, [])
  const { length } = fixture.data.state!.policies[0]!.pgs
  assert.equal([resync!.id, resync!.members_left], ['resync', length])
  assert.match(resync!.message!, 'catching up on disk 3; at least 16KiB to copy')
})

api('an idle rebalance is shown as done, or as paused after a pause', async one => {
  const { fixture } = one
  const params = { id: 'rebalance' }
  await fixture.mutate(state => {
    state.disks.pop()
    state.peers.pop()
  })
  const shown = async () => {
    const { state, members_left } = await fixture.api.call('task.show', { params })
    return [state, members_left]
  }
  assert.equal(await fixture.api.call('task.list'), [])
  assert.equal(await shown(), ['done', 0])
  await fixture.api.call('task.pause', { params })
  assert.equal(await shown(), ['paused', 0])
})

api('the time estimate of a change uses the given rate', async ({ fixture }) => {
  const change: Change = { type: 'disk_state', disk: 1, state: 'draining' }
  await fixture.mutate(state => state.volumes.push(makeVolume(1, 'db')))
  const request = { change, bytes_per_second: 1000 }
  const planned = await fixture.api.call('placement.plan', { body: request })
  const applied = await fixture.api.call('placement.change', { body: request })
  assert.ok(planned.seconds > 0)
  assert.is(applied.seconds, planned.seconds)
})

api('a policy is created with its rules, and a dry run matches it', async ({ fixture }) => {
  await fixture.mutate(state => {
    state.disks[3]!.labels = ['new']
    state.disks[2]!.labels = ['new']
    state.peers[3]!.domains = { rack: 'r1', zone: 'west' }
  })
  const body = {
    ...{ name: 'ruled', copies: 2, min_in_sync: null, failure_domain: 'peer' as const },
    ...{ class: null, pg_count: 4, max_per: { rack: 2 }, labels: ['new'], localize: 'zone:west' },
  }
  const shown = await fixture.api.call('policy.create', { body: { ...body, dry_run: true } })
  assert.equal([shown.max_per, shown.labels, shown.localize], [{ rack: 2 }, ['new'], 'zone:west'])
  assert.equal(fixture.data.proposals, [])
  const applied = await fixture.api.call('policy.create', { body: { ...body, dry_run: false } })
  assert.equal({ ...applied, id: shown.id, state: shown.state }, shown)
  assert.equal(
    fixture.data.proposals.map(one => one.type),
    ['create_policy', 'set_policy_placement', 'set_pg_table'],
  )
  const { pgs } = fixture.data.state!.policies[1]!
  for (const pg of pgs) assert.equal(pg.members.slice().sort(), [3, 4])
  const colon = { ...body, name: 'colon', localize: 'zone:west:1', dry_run: true }
  await failure(fixture.api.call('policy.create', { body: colon }), 'not_found')
  await fixture.mutate(state => {
    state.peers[3]!.domains.zone = 'west:1'
  })
  const withColon = await fixture.api.call('policy.create', { body: colon })
  assert.is(withColon.localize, 'zone:west:1')
  const lost = { ...body, name: 'lost', localize: 'zone', dry_run: false }
  await failure(fixture.api.call('policy.create', { body: lost }), 'bad_request')
})

api('more replicas than failure domains require allow_short', async ({ fixture }) => {
  const defaults = { min_in_sync: null, class: null, pg_count: null, dry_run: false }
  const five = { ...defaults, name: 'five', copies: 5, failure_domain: 'peer' as const }
  const create = (more: object) => fixture.api.call('policy.create', { body: { ...five, ...more } })
  const refused = await failure(create({}), 'bad_request')
  assert.match(refused.message, 'policy five: the topology has room for 4 of 5 members')
  assert.match(refused.why ?? '', 'a failure domain of its own')
  assert.is(refused.data?.placement_code, 'short_pgs')
  assert.match(refused.next ?? '', '--allow-short')
  const none = await failure(create({ copies: 1, class: 'hdd' }), 'bad_request')
  assert.match(none.why ?? '', 'no disk in service has the class')
  assert.equal(fixture.data.proposals, [])
  assert.is((await create({ allow_short: true })).copies, 5)

  const set = (change: object, more = {}) => {
    const whole = { type: 'policy_set' as const, policy: 'default' }
    const body = { change: { ...whole, change: { ...unchangedPolicy, ...change } }, ...more }
    return fixture.api.call('placement.change', { body })
  }
  const codeOf = async (change: object) =>
    (await failure(set(change), 'bad_request')).data?.placement_code
  assert.is(await codeOf({ copies: 7 }), 'short_pgs')
  assert.is(await codeOf({ class: 'hdd' }), 'no_eligible_disk')
  await set({ copies: 7 }, { allow_short: true })
  await set({ reads: 'confirmed' })
  assert.is(
    fixture.data.state!.policies[0]!.reads,
    'confirmed',
    'the policy was already undersized',
  )
})

api('an automatic PG count grows with the disks, and an explicit one is fixed', async context => {
  const { api: client, data } = context.fixture
  const rules = { copies: 3, min_in_sync: null, failure_domain: 'peer' as const, class: null }
  const create = (name: string, pg_count: number | null) =>
    client.call('policy.create', { body: { ...rules, name, pg_count, dry_run: false } })
  assert.equal([(await create('auto', null)).follows_disks, data.proposals.length], [true, 3])
  assert.equal([(await create('given', 8)).follows_disks, data.proposals.length], [false, 5])
  const set = (change: object) => {
    const policy_set = { type: 'policy_set' as const, policy: 'auto' }
    const body = { change: { ...policy_set, change: { ...unchangedPolicy, ...change } } }
    return client.call('placement.change', { body })
  }
  const shown = async () => {
    const { pg_count, follows_disks } = await client.call('policy.show', {
      params: { name: 'auto' },
    })
    return [pg_count, follows_disks]
  }
  assert.equal(await shown(), [256, true])
  await set({ pg_count: 512, follows_disks: false })
  assert.equal(await shown(), [512, false])
  await set({ follows_disks: true })
  assert.equal(await shown(), [512, true])
})

api('raising the PG count of a balanced policy moves no data', async context => {
  const { fixture } = context
  await fixture.mutate(state => {
    state.volumes.push(makeVolume(1, 'db'))
    state.disks.pop()
    state.peers.pop()
  })
  const grow = (pg_count: number): Change => ({
    type: 'policy_set',
    policy: 'default',
    change: { ...unchangedPolicy, pg_count },
  })
  const shown = await plan(fixture, grow(16))
  assert.equal([shown.moved, shown.moved_bytes, shown.policies[0]!.pgs], [0, 0, 16])
  await fixture.api.call('placement.change', { body: { change: grow(16) } })
  const request = fixture.data.proposals.at(-1)
  assert.equal(request, { type: 'grow_policy', policy: 1, expected: 4, pg_count: 16 })
  const policy = await fixture.api.call('policy.show', { params: { name: 'default' } })
  assert.equal([policy.pg_count, policy.pg_count_wanted, policy.state], [16, 128, 'ok'])
  const make = (count: number) =>
    fixture.api.call('placement.change', { body: { change: grow(count) } })
  assert.match((await failure(make(2), 'bad_request')).why ?? '', 'pg_count_shrinks')
  assert.match((await failure(make(24), 'bad_request')).why ?? '', 'bad_pg_count')
})

api('a split that could overflow the tables of a disk is refused', async ({ fixture }) => {
  await fixture.mutate(state => void state.volumes.push(makeVolume(1, 'db')))
  const usage = { layer_bytes: {}, root_bytes: 1000, root_bytes_max: 30_000 }
  fixture.data.overrides.set('store.usage', () => ({ disks: { 2: usage } }))
  const grow = (pg_count: number) => {
    const change = { ...unchangedPolicy, pg_count }
    const body = { change: { type: 'policy_set', policy: 'default', change } } as const
    return fixture.api.call('placement.change', { body })
  }
  assert.match((await failure(grow(512), 'no_space')).why ?? '', 'disk 2 on p2 would hold 512')
  assert.equal(fixture.data.proposals, [])
  await grow(256)
})

api('a drain with no eligible target is a blocked task and a warning', async ({ fixture }) => {
  await fixture.mutate(state => {
    state.disks[2]!.state = 'draining'
    state.peers[3]!.state = 'draining'
    state.topology_epoch++
  })
  const status = await fixture.api.call('status.show')
  assert.equal(
    status.tasks.map(task => [task.id, task.state, task.members_left]),
    [
      ['drain-disk-3', 'blocked', 4],
      ['drain-peer-p4', 'done', 0],
    ],
  )
  assert.is(status.health, 'warn')
  assert.is(status.reasons[0]!.code, 'placement_blocked')
  assert.match(status.reasons[0]!.message, 'under policy default')
  assert.match(status.reasons[0]!.next, 'add disks')
})

api('cancelling a drain takes the disk or the peer back in', async ({ fixture }) => {
  await fixture.mutate(state => {
    state.disks[2]!.state = 'draining'
    state.peers[1]!.state = 'draining'
    state.topology_epoch++
  })
  const cancel = (id: string, dry_run: boolean) =>
    fixture.api.call('task.cancel', { params: { id }, query: { dry_run } })
  const drains = async () =>
    (await fixture.api.call('task.list')).filter(one => one.kind === 'drain').map(one => one.id)
  assert.match((await cancel('drain-disk-3', true)).message!, 'disk 3 is in')
  assert.equal(await drains(), ['drain-disk-3', 'drain-peer-p2'])
  assert.is((await cancel('drain-disk-3', false)).state, 'cancelled')
  assert.equal(await drains(), ['drain-peer-p2'])
  await cancel('drain-peer-p2', false)
  assert.equal(await drains(), [])
  assert.ok((await fixture.api.call('disk.list')).every(disk => disk.state === 'in'))
  await failure(cancel('drain-disk-3', false), 'not_found')
})

api('a drain that only has to drop its old members is not blocked', async ({ fixture }) => {
  await fixture.mutate(state => {
    state.disks[2]!.state = 'draining'
    state.topology_epoch++
    // The replacements are in sync, but the PG table still lists the old member.
    for (const pg of state.policies[0]!.pgs) {
      Object.assign(pg, { members: [1, 2, 4, 3], in_sync: [1, 2, 4, 3] })
    }
  })
  const status = await fixture.api.call('status.show')
  assert.equal(
    status.tasks.map(task => [task.id, task.state, task.members_left]),
    [['drain-disk-3', 'running', 4]],
  )
  assert.is(status.health, 'ok')
})

api('an invalid topology is reported as placement_blocked with the cause', async ({ fixture }) => {
  await fixture.mutate(state => {
    state.peers[0]!.domains = { rack: 'r1', zone: 'a' }
    state.peers[1]!.domains = { rack: 'r1', zone: 'b' }
    state.topology_epoch++
  })
  const status = await fixture.api.call('status.show')
  assert.is(status.reasons[0]!.code, 'placement_blocked')
  assert.match(status.reasons[0]!.message, 'two zones')
})

api('the tree has names, weights and shares', async ({ fixture }) => {
  await fixture.mutate(state => {
    for (const peer of state.peers.slice(0, 2)) peer.domains = { rack: 'r1', zone: 'west' }
  })
  const tree = (await fixture.api.call('cluster.tree')) as unknown as TreeNode[]
  const west = tree.find(node => node.name === 'west')!
  assert.is(west.children[0]!.name, 'r1')
  assert.equal(
    west.children[0]!.children.map(peer => peer.name),
    ['p1', 'p2'],
  )
  assert.equal([west.members, west.weight], [8, 4])
  assert.ok(tree.some(node => node.name === 'peer p3' && node.children[0]!.name === 'peer p3'))
  const disk = west.children[0]!.children[0]!.children[0]!
  assert.equal([disk.name, disk.state, disk.fill], [1, 'in', 4096 / 2 ** 31])
})

api('the extent counts of a volume layout add up', async ({ fixture }) => {
  await fixture.mutate(state => {
    state.volumes.push(makeVolume(1, 'db'))
    state.policies[0]!.pgs[1] = makePg(1, [4, 1, 2], [4, 1])
  })
  const layout = await fixture.api.call('volume.layout', { params: { name: 'db' } })
  assert.is(layout.extents, 256)
  const sum = (list: { extents: number }[]) => list.reduce((all, one) => all + one.extents, 0)
  assert.is(sum(layout.groups), 256)
  const [moved] = layout.groups.filter(group => group.index === 1)
  assert.is(sum(layout.disks), 3 * 256 - moved!.extents)
  assert.equal(
    layout.disks.find(disk => disk.disk === 4),
    { disk: 4, peer: 'p4', rack: '', zone: '', extents: moved!.extents },
  )
  await failure(fixture.api.call('volume.layout', { params: { name: 'x' } }), 'not_found')
  await fixture.mutate(state => {
    state.volumes[0]!.size_bytes = 2 ** 43
  })
  const large = await fixture.api.call('volume.layout', { params: { name: 'db' } })
  assert.is(sum(large.groups), 2 ** 21)
})

api(
  'fewer replicas lower a default min_in_sync, so that one peer may still fail',
  async ({ fixture }) => {
    await fixture.api.call('policy.create', { body: { name: 'less', copies: 3 } as never })
    const change = { ...unchangedPolicy, copies: 2 }
    await fixture.api.call('placement.change', {
      body: { change: { type: 'policy_set', policy: 'less', change } },
    })
    assert.is((await fixture.api.call('policy.show', { params: { name: 'less' } })).min_in_sync, 1)
  },
)

api('more replicas raise min_in_sync as soon as one replica stays spare', async ({ fixture }) => {
  const grow = async (name: string, from: number, hasVolume: boolean, more = {}) => {
    await fixture.api.call('policy.create', { body: { name, copies: from } as never })
    const volume = { name, size: 4096, policy: name, block_size: 512 as const }
    if (hasVolume) await fixture.api.call('volume.create', { body: volume })
    const change = { ...unchangedPolicy, copies: 3, ...more }
    const body = { change: { type: 'policy_set' as const, policy: name, change } }
    await fixture.api.call('placement.change', { body })
    return (await fixture.api.call('policy.show', { params: { name } })).min_in_sync
  }
  assert.is(await grow('empty', 1, false), 2)
  assert.is(await grow('pair', 2, true), 1, 'a reboot would block writes')
  assert.is(await grow('single', 1, true), 1, 'the second replica is not in sync yet')
  assert.is(await grow('explicit', 2, true, { min_in_sync: 1 }), 1)

  const { data } = fixture
  const single = () => data.state!.policies.find(policy => policy.name === 'single')!
  assert.equal(planMinInSync(data.state!), [])
  for (const pg of single().pgs) Object.assign(pg, { members: [1, 2, 3], in_sync: [1, 2] })
  assert.is(planMinInSync(data.state!).length, 0)
  for (const pg of single().pgs) pg.in_sync = [1, 2, 3]
  const [raise, ...others] = planMinInSync(data.state!)
  data.apply(raise!)
  assert.equal([single().min_in_sync, single().deferred_min_in_sync, others], [2, undefined, []])
})

api.run()
