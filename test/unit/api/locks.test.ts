// Tests that neither an operator's nor an admin's token gets past a snapshot lock.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { makePolicy, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const dayMs = 86_400_000
const test = suite('snapshot locks')
const state = threePeers()
const db = { name: 'db' }
let p1: RemoteFixture
let admin: ApiClient
let operator: ApiClient

const shoal = (line: string) =>
  runShoal(line.split(' '), { env: { SHOAL_SERVER: `${p1.dir}/api.sock` } })

function lock(client: ApiClient, name: string, lock_ms: number) {
  const body = { snapshots: [name], keep_ms: null, lock_ms, freeze: false }
  return client.call('snapshot.create', { body })
}

before(test, async () => {
  state.time_ms = Date.now()
  state.volumes.push(makeVolume(1, 'db'), makeVolume(2, 'plain'))
  // The snapshot of a volume that never had a head needs no cut.
  for (const volume of state.volumes) volume.head.epoch = 0
  state.policies.push(makePolicy(2, 'single', 1))
  p1 = await startRemoteApi(state, 1)
  admin = p1.clientWith(await p1.createToken('admin', 'admin'))
  operator = p1.clientWith(await p1.createToken('operator', 'operator'))
  await lock(operator, 'db@a', 90 * dayMs)
})
test.after(() => p1.close())

test('a token cannot admit a peer, overwrite a disk or force a removal', async () => {
  const disk = { path: '/dev/sdb', size: null, class: null, wipe: true }
  const calls = [
    () => admin.call('cluster.token', { body: { ttl_ms: 60_000 } }),
    () => admin.call('disk.add', { body: disk }),
    () => admin.call('disk.add', { body: { ...disk, wipe: false } }),
    () => admin.call('cache.add', { body: { path: '/dev/sdb', size: null, wipe: false } }),
    () => admin.call('disk.remove', { params: { id: 3 }, query: { force: true } }),
    () => admin.call('peer.remove', { params: { name: 'p3' }, query: { allow_degraded: true } }),
    () => admin.call('cluster.recover', { body: { name: 'test', dry_run: false } }),
    () => admin.call('cluster.continue_alone'),
    () => admin.call('cluster.vouch'),
    () => admin.call('volume.recover', { params: db, body: { accept: 'plan' } }),
    () => admin.call('policy.recover', { params: { name: 'default' }, body: { accept: 'plan' } }),
    () => admin.call('authority.begin'),
    () => admin.call('authority.finish'),
    () => admin.call('authority.cancel'),
    () => admin.call('time.step', { body: { mode: 'accept', by_ms: dayMs } }),
  ]
  for (const call of calls) assert.match((await failure(call(), 'denied')).next!, 'on a peer')
  await p1.api.call('cluster.token', { body: { ttl_ms: 60_000 } })
})

test('a setting of the peer allows that', async () => {
  const open = await startRemoteApi(threePeers(), 1, { 'api.remote_provisioning': true })
  const client = open.clientWith(await open.createToken('admin', 'admin'))
  await client.call('cluster.token', { body: { ttl_ms: 60_000 } }).finally(open.close)
})

test('locked data keeps its name and its replicas, even on the local socket', async () => {
  const refused = [
    'volume rename db hidden',
    'policy set default --replicas 1 --min-in-sync 1 --confirm default',
    'disk remove 3 --allow-degraded --confirm 3',
    'peer remove p3 --allow-degraded --confirm p3',
  ]
  for (const line of refused) assert.match((await shoal(line)).stderr, 'db@a is locked until', line)
})

test('a disk with locked data can be removed once it has failed', async () => {
  await p1.mutate(() => {
    state.disks[2]!.state = 'down'
    state.disks_down.push({ disk: 3, since_ms: state.time_ms })
  })
  await p1.api.call('disk.check_removal', { params: { id: 3 }, query: { allow_degraded: true } })
})

test('only an admin can move a volume to a weaker policy', async () => {
  const request = { params: { name: 'plain' }, body: { policy: 'single', dry_run: true } }
  await failure(operator.call('volume.set_policy', request), 'denied')
  // The policy has no disks.
  await failure(admin.call('volume.set_policy', request), 'unavailable')
})

test('an admin sets the longest lock, for snapshots and for schedules', async () => {
  const tooLong = await failure(lock(operator, 'db@b', 36_500 * dayMs), 'refused')
  assert.match(tooLong.message, '365d')
  assert.is((await shoal('cluster set --longest-lock 7d')).code, 0)
  const add = (lockFor: string, every = '1h') =>
    shoal(`schedule add --volume plain --every ${every} --keep 24h --lock-for ${lockFor}`)
  assert.match((await add('8d')).stderr, 'at most 1w')
  assert.match((await add('7d', '1m')).stderr, 'would keep 10080 snapshots')
  assert.is((await add('7d')).code, 0)
  assert.match((await shoal('volume show plain')).stdout, 'locked for 1w')
  const body = { every_ms: 3_600_000, keep: [{ period_ms: dayMs, count: 1 }], lock_ms: null }
  await failure(operator.call('schedule.add', { params: { name: 'plain' }, body }), 'exists')
})

test.run()
