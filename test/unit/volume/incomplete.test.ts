// Tests that nothing takes the volume of an unfinished import or restore for a sound one, and that
// a device is that of the volume which its request has checked.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { streamMark } from '../../../src/common/unfinished-imports.ts'
import { dumpCluster } from '../../../src/daemon/cluster-dump.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('incomplete volumes')
let fixture: ApiFixture

const call = (operation: string, input: object) =>
  fixture.api.call(operation as never, input as never)
const create = (name: string, labels = {}) =>
  call('volume.create', { body: { name, size: 2 ** 20, labels } })
const volumes = async () => (await fixture.cluster.state(0)).volumes

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
    data.hasKernel = true
  })
  const place = { type: 'directory', path: '/vault' } as const
  const target = { name: 'vault', place, is_encrypted: false, sealed: '' }
  await fixture.cluster.change(() => ({ type: 'set_backup_target', target }))
  await create('sound', { tier: 'gold' })
  await create('vm.partial', { 'shoal.import': 'vm', tier: 'gold' })
})
test.after.each(() => fixture.close())

test('the volume of an unfinished import or stream cannot be copied or used', async () => {
  const volume = 'vm.partial'
  const requests = {
    'snapshot.create': { body: { snapshots: [`${volume}@s`] } },
    'volume.clone_current': { params: { name: volume }, body: { names: ['copy'] } },
    'backup.create': { body: { volume, target: 'vault' } },
    'export.create': { body: { volume, kind: 'nbd' } },
    'device.attach': { body: { volume } },
  }
  const ofDrivers = {
    'export.create': { body: { volume, kind: 'nbd', transient: true } },
    'device.attach': { body: { volume, transient: true } },
  }
  for (const mark of ['vm', streamMark]) {
    await call('volume.label', {
      params: { name: volume },
      body: { labels: { 'shoal.import': mark } },
    })
    for (const [operation, input] of [requests, ofDrivers].flatMap(Object.entries))
      assert.is((await failure(call(operation, input), 'busy')).message, `${volume} is incomplete`)
  }
})

test('a schedule and a dump leave it out, and that of a restore too', async () => {
  const source = {
    target: 'vault',
    volume: 'db',
    chain: 'c',
    sequence: 0,
    snapshot: 's',
    skips_damage: false,
  }
  const volume = { name: 'test-restore-1', size_bytes: 2 ** 20, block_size: 512, policy: 1 }
  await fixture.cluster.change(() => ({ type: 'start_restore', volume, source }))
  const keep = [{ period_ms: 3_600_000, count: 1 }]
  await call('named_schedule.set', {
    body: { name: 'gold', every_ms: 3_600_000, keep, labels: ['tier'] },
  })
  const [schedule] = await fixture.api.call('named_schedule.list')
  assert.equal(schedule!.volumes, ['sound'])
  const states = (await fixture.api.call('volume.list', { query: { usage: false } })).map(
    one => one.state,
  )
  assert.equal(states, ['ok', 'incomplete', 'incomplete'])
  const dump = (await dumpCluster(fixture.api.socketPath)) as { volume: { name: string }[] }
  assert.equal(
    dump.volume.map(one => one.name),
    ['sound'],
  )
})

test('an attachment is undone if another volume takes the name just before it', async () => {
  const { data } = fixture.cluster
  const { request } = data
  data.request = (async (method: never, params: never) => {
    if (method === 'volume.attach') {
      await fixture.api.call('volume.rename', {
        params: { name: 'sound' },
        body: { name: 'moved' },
      })
      await create('sound')
    }
    return request(method, params)
  }) as typeof request
  await failure(call('device.attach', { body: { volume: 'sound' } }), 'not_found')
  assert.equal(
    (await volumes()).flatMap(one => one.attachments),
    [],
  )
})

test.run()
