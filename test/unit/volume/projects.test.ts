// Tests the limits of projects through the API of three peers that share one real state machine.
// test/e2e/volumes/projects.long.test.ts repeats the races in a real cluster, and fills a project with data.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Contract } from '../../../src/api/contract.ts'
import type { Command } from '../../../src/data/command.ts'
import { checkProjects } from '../../../src/services/cluster/projects/limits.ts'
import { longestLockMs } from '../../../src/services/cluster/projects/records.ts'
import { newBackups } from '../../../src/services/protection/backups/writing/queue.ts'
import { ProjectMeter } from '../../../src/services/volume/space/project-meter.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { partsOf } from '../../helpers/fixtures/apply-command.ts'
import { makePolicy, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const test = suite('projects')
const [MiB, hourMs] = [2 ** 20, 3_600_000]
const state = threePeers()
state.policies.push({ ...makePolicy(2, 'fast'), pgs: state.policies[0]!.pgs })
const peers: ApiFixture[] = []
const api = (at = 0) => peers[at % peers.length]!.api

before(test, async () => {
  for (const selfId of [1, 2, 3])
    peers.push(await startApi(data => Object.assign(data, { state, selfId })))
})
test.after(async () => {
  for (const peer of peers) await peer.close()
})

type Limits = Contract['project.set']['body']
const project = (name: string, limits: Limits, prefix: string | null = null, at = 0) =>
  api(at).call('project.create', { body: { name, prefix, ...limits } })
const limit = (name: string, body: Limits) => api().call('project.set', { params: { name }, body })
const create = (name: string, size = MiB, at = 0, policy = 'default') =>
  api(at).call('volume.create', { body: { name, size, policy, block_size: 512 } })
const resize = (name: string, size: number, at = 0) =>
  api(at).call('volume.resize', { params: { name }, body: { size } })
const snapshot = (name: string, lock_ms: number | null = null, at = 0) =>
  api(at).call('snapshot.create', {
    body: { snapshots: [name], keep_ms: null, lock_ms, freeze: false, force: true },
  })
const clone = (name: string, ...names: string[]) =>
  api().call('volume.clone', { params: { name }, body: { names, policy: null } })
const rename = (name: string, to: string) =>
  api().call('volume.rename', { params: { name }, body: { name: to } })
const remove = (name: string) => api().call('volume.delete', { params: { name } })
const volume = (name: string) => state.volumes.find(one => one.name === name)!

/** Runs `count` requests at once, and returns their sorted outcomes. */
async function race(count: number, run: (at: number) => Promise<unknown>): Promise<string> {
  const all = await Promise.allSettled(Array.from({ length: count }, (_, at) => run(at)))
  return all
    .map(one => (one.status === 'fulfilled' ? 'done' : one.reason.code))
    .sort()
    .join(' ')
}

test('prefixes do not nest, even if they are created at once', async () => {
  assert.is(await race(2, at => project(`n${at}`, {}, ['n-', 'n-a'][at]!, at)), 'conflict done')
})

test('concurrent requests through three peers fill a limit exactly', async () => {
  await project('race', { volumes_max: 3, size_max: 5 * MiB, snapshots_max: 1 })
  const created = await race(6, at => create(`race-${at}`, MiB, at))
  assert.is(created, 'done done done no_space no_space no_space')
  const names = state.volumes.map(one => one.name)
  assert.is(await race(3, at => resize(names[at]!, 2 * MiB, at)), 'done done no_space')
  assert.is(await race(3, at => snapshot(`${names[at]}@s`, null, at)), 'done no_space no_space')
})

test('every way into a project is limited, and the recycle bin counts', async () => {
  await project('ways', { volumes_max: 2, keep_deleted: true })
  for (const name of ['ways-a', 'outside', 'deleted']) await create(name)
  await snapshot('ways-a@s')
  await failure(clone('ways-a@s', 'ways-b', 'ways-c'), 'no_space')
  await create('ways-b')
  await rename('ways-b', 'ways-c')
  await remove('ways-c')
  await remove('deleted')
  assert.match((await failure(create('ways-d'), 'no_space')).why!, '1 in the recycle bin')
  await failure(rename('outside', 'ways-d'), 'no_space')
  const restore = (name: string, to: string) =>
    api().call('volume.restore', { params: { name }, body: { name: to } })
  await failure(restore('deleted', 'ways-d'), 'no_space')
  const copy = { name: 'ways-d', size: MiB, block_size: 512 as const }
  const cluster = { id: 'b'.repeat(32), name: 'far' }
  const mirror = { key: 'a'.repeat(32), name: 'm', cluster, policy: null, every_ms: hourMs }
  await failure(api().call('replica.create', { body: { ...mirror, volumes: [copy] } }), 'no_space')
  await restore('ways-c', 'ways-d')
  await remove('ways-d')
  await api().call('volume.purge', { params: { name: 'ways-d' } })
  await create('ways-e')
})

test('policies and locks are limited, also those of schedules', async () => {
  await project('opt', { policies: ['default'], lock_max_ms: hourMs })
  await failure(create('opt-a', MiB, 0, 'fast'), 'refused')
  await create('opt-a')
  const params = { name: 'opt-a' }
  const move = { policy: 'fast', dry_run: true }
  await failure(api().call('volume.set_policy', { params, body: move as never }), 'refused')
  await failure(snapshot('opt-a@s', hourMs + 1), 'refused')
  await snapshot('opt-a@s', hourMs)
  const schedule = (every_ms: number, lock_ms: number | null) => {
    const body = { every_ms, keep: [{ period_ms: every_ms, count: 2 }], lock_ms }
    return api().call('schedule.add', { params, body: body as never })
  }
  await failure(schedule(hourMs, 2 * hourMs), 'refused')
  await schedule(hourMs, hourMs)
  await limit('opt', { lock_max_ms: 60_000 })
  await schedule(24 * hourMs, null)
  assert.is(longestLockMs(state, [volume('outside'), volume('opt-a')]), 60_000)
})

test('a project above its used space gets nothing new except backups, until it is below', async () => {
  await project('full', { used_max: 10 * MiB, keep_deleted: true })
  for (const name of ['full-a', 'full-b']) await create(name)
  await snapshot('full-a@s')
  await remove('full-b')
  const space = {
    used: 99 * MiB,
    live: 4 * MiB,
    snapshots: 2 * MiB,
    freeing: 0,
    top: 4 * MiB,
    is_estimate: false,
  }
  const measure = async (found: typeof space | null) =>
    new ProjectMeter(peers[0]!.cluster, { spaceOf: () => found }).pass(
      await peers[0]!.cluster.state(),
    )
  await measure(space)
  const { why } = await failure(create('full-c'), 'no_space')
  assert.is(why, 'its snapshots hold 2MiB, and the recycle bin 6MiB')
  // A new leader has no measurements at first.
  await measure(null)
  await failure(snapshot('full-a@t'), 'no_space')
  await failure(clone('full-a@s', 'full-c'), 'no_space')
  await failure(resize('full-a', 2 * MiB), 'no_space')
  assert.match(JSON.stringify(await api().call('status.show')), 'project_full')
  assert.match(await api().text('/metrics'), `shoal_project_used_bytes{project="full"} ${12 * MiB}`)
  const snapshots = [
    { volume: volume('full-a').id, name: 'b', identity: 'c'.repeat(32), labels: {} },
  ]
  const times = { keep_ms: null, lock_ms: null, schedule_ms: null }
  const begin = { type: 'begin_snapshots', snapshots, ...times } as const
  const request = { target: 'nas', is_full: false, limit: null, peer: 1 }
  const writes = newBackups([volume('full-a')], 'b', request).writes(state, snapshots)
  assert.throws(() => checkProjects(state, { type: 'batch', commands: [begin] }))
  checkProjects(state, { type: 'batch', commands: [begin, { type: 'write_documents', writes }] })
  await api().call('volume.purge', { params: { name: 'full-b' } })
  await measure(space)
  await create('full-c')
})

test('a command with an unknown outcome cannot take the room that a later one has used', async () => {
  await project('doubt', { volumes_max: 1 })
  const { data } = peers[0]!
  let delayed!: Command
  data.overrides.set('propose', ({ command }) => {
    if (partsOf(command as Command)[0]!.type !== 'create_volume')
      return { outcome: data.apply(command as never), index: state.index }
    delayed = command as Command
    throw new PretendError('timeout', 'the outcome is unknown')
  })
  await failure(create('doubt-a'), 'timeout')
  data.overrides.clear()
  await create('doubt-b')
  assert.ok('rejected' in data.apply(delayed))
})

test('a project cannot be deleted while that would free a token of its limits', async () => {
  const params = { name: 'doubt' }
  const body = { name: 't', role: 'operator', project: 'doubt', ttl_ms: 1e11 } as const
  assert.is((await api().call('token.create', { body })).prefix, 'doubt-')
  await failure(api().call('project.delete', { params }), 'busy')
  await api().call('token.revoke', { params: { name: 't' } })
  await api().call('project.delete', { params })
  await failure(api().call('token.create', { body }), 'not_found')
  await create('doubt-c')
})

test.run()
