// Tests the API for volume drivers (docs/operating/automation.md) on real peers, with data in the volumes.
import { existsSync, readFileSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { systemClock } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { DataClient } from '../../../src/data/client.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { until } from '../../helpers/until.ts'

const mib = 2 ** 20
const test = suite('driver API')
const demo = new DemoCluster()
const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
const show = (name: string) => api().call('volume.show', { params: { name } })

async function exportOn(peer: string, volume: string, settings: object = {}): Promise<string> {
  return (await api(peer).call('export.create', { body: { volume, kind: 'nbd', ...settings } })).uri
}

async function release(name: string, peer: string): Promise<string> {
  const body = { peer, force: false }
  const reply = await api().call('volume.release', { params: { name }, body })
  assert.is('changed' in reply && reply.changed, reply.outcome !== 'absent')
  return reply.outcome
}

before(test, () => demo.up('--disk-size', '256MiB'))
test.after(() => demo.down())

test('a handover admits one more peer, and ends with either attachment', async () => {
  await createVolume(api(), 'vm', 8 * mib)
  const source = await exportOn('p1', 'vm')
  await qemuIo(source, 'write -P 1 0 1M')
  await failure(exportOn('p2', 'vm'), 'busy')
  const target = await exportOn('p2', 'vm', { handover_from: 'p1' })
  await failure(exportOn('p3', 'vm', { handover_from: 'p1', takeover: true }), 'busy')
  await qemuIo(source, 'write -P 2 1M 1M')
  await qemuIo(target, 'read -P 2 1M 1M')
  const listed = JSON.parse(await tool('nbdinfo', '--list', '--json', source))
  assert.is(listed.exports.length, 1, 'the own socket does not offer the export of demo')
  const other = qemuIo(source.replace(/vm~\d+/, 'demo'), 'read 0 4k')
  assert.match(await other.then(() => 'opened', String), 'not available')
  await until('the clients to leave', async () =>
    (await api().call('device.list')).every(one => one.clients === 0),
  )
  assert.is(await release('vm', 'p1'), 'detached')
  assert.is(await release('vm', 'p1'), 'absent')
  assert.is(await release('vm', 'no-such-peer'), 'absent')
  await until('the socket to go', () => !existsSync(source.split('socket=')[1]!))
  const { shared, handover } = await show('vm')
  assert.equal([shared, handover], [false, false])
  await failure(exportOn('p1', 'vm'), 'busy')
  await qemuIo(target, 'write -P 3 2M 1M')
})

test('a volume in use is cloned once, however often the request is repeated', async () => {
  const body = { names: ['copy'], policy: null, size: 16 * mib, if_absent: true }
  const clone = (peer: string) =>
    api(peer).call('volume.clone_current', { params: { name: 'vm' }, body })
  const [[first], [second]] = await Promise.all([clone('p1'), clone('p3')])
  assert.equal([first!.id, first!.size], [second!.id, 16 * mib])
  assert.equal(await api('p3').call('snapshot.list', { query: { current: true } }), [])
  await failure(api().call('volume.clone_current', { params: { name: 'demo' }, body }), 'exists')
  await qemuIo(await exportOn('p1', 'copy'), 'read -P 3 2M 1M', 'read -P 0 8M 8M')
})

test('a snapshot outlives its volume, and a late retry spares the successor', async () => {
  await demo.json('p1', 'snapshot', 'create', 'vm@a', '--label', 'kept=yes')
  await until('the clients to leave', async () =>
    (await api('p2').call('device.list')).every(one => one.clients === 0),
  )
  assert.is(await release('vm', 'p2'), 'detached')
  const { id } = await show('vm')
  const query = { purge: true, keep_snapshots: true }
  const remove = () => api().call('volume.delete', { params: { name: 'vm' }, query, ifId: id })
  await remove()
  await createVolume(api(), 'vm', mib)
  await failure(remove(), 'not_found')
  await failure(
    api().call('volume.resize', { params: { name: 'vm' }, body: { size: 2 * mib }, ifId: id }),
    'not_found',
  )
  const [kept] = await api().call('snapshot.list', { query: { label: ['kept=yes'] } })
  assert.is(kept!.name, `vm~${id}@a`)
  await demo.json('p1', 'volume', 'clone', kept!.name, 'restored')
  await qemuIo(await exportOn('p1', 'restored'), 'read -P 1 0 1M', 'read -P 3 2M 1M')
})

test('a scoped token is confined on every peer, and finds one that responds', async () => {
  const limits = ['--role', 'operator', '--prefix', 'k-', '--quota', '3MiB']
  const { token } = await demo.json<{ token: string }>('p1', 'token', 'create', 'k', ...limits)
  const { url, ca_file } = demo.peer('p1')
  const ca = readFileSync(ca_file, 'utf8')
  const scoped = new ApiClient({ url: 'https://127.0.0.1:1', fallbackUrls: [url], token, ca })
  const created = await Promise.allSettled(
    [1, 2, 3, 4, 5].map(n => createVolume(scoped, `k-${n}`, mib)),
  )
  const errors = created.flatMap(one => (one.status === 'rejected' ? [one.reason.code] : []))
  assert.equal(errors, ['no_space', 'no_space'])
  const page = await scoped.call('volume.list', { query: { limit: 2, usage: false } })
  const rest = await scoped.call('volume.list', { query: { limit: 2, after: page[1]!.id } })
  assert.equal(
    [...page, ...rest].map(one => one.name.slice(0, 2)),
    ['k-', 'k-', 'k-'],
  )
  for (const client of [scoped, scoped.onPeer('p2')]) {
    await failure(client.call('volume.delete', { params: { name: 'vm' } }), 'denied')
    const subjects = (await client.call('event.list')).map(one => one.subject)
    assert.equal(
      subjects.filter(one => !one.startsWith('volume k-')),
      [],
    )
  }
  assert.not.equal(await api().call('event.list'), await scoped.call('event.list'))

  const own = { name: page[0]!.name }
  const labels = { 'docker.name': 'db' }
  await failure(scoped.call('volume.label', { params: own, body: { labels } }), 'denied')
  const body = { name: 'k-9', size: mib, policy: null, block_size: 512, labels } as const
  await failure(scoped.call('volume.create', { body }), 'denied')
  await scoped.call('volume.delete', { params: { name: rest[0]!.name } })
  const params = { name: `${own.name}@s` }
  const settings = { keep_ms: null, lock_ms: null, freeze: false }
  await scoped.call('snapshot.create', { body: { snapshots: [params.name], ...settings } })
  const clone = { names: ['k-9'], policy: null }
  await failure(scoped.call('volume.clone', { params, body: { ...clone, labels } }), 'denied')
  await api().call('volume.clone', { params, body: { names: ['secret'], policy: null } })
  await api().call('volume.clone_current', { params: { name: 'secret' }, body: clone })
  const replies = (client: ApiClient) =>
    Promise.all([
      client.call('snapshot.show', { params }),
      client.call('snapshot.list', { query: { prefix: 'k-' } }),
      client.call('volume.show', { params: { name: 'k-9' } }),
      client.call('volume.list', { query: { prefix: 'k-' } }),
    ])
  for (const reply of await replies(api())) assert.match(JSON.stringify(reply), 'secret')
  assert.not.match(JSON.stringify(await replies(scoped)), 'secret')
})

test('an unreachable peer is fenced, and a booted one gives up its transient attachments', async () => {
  for (const name of ['lost', 'booted', 'restarted']) await createVolume(api(), name, mib)
  await exportOn('p3', 'lost')
  await exportOn('p3', 'restarted', { transient: true })
  const socketPath = peerPaths(demo.peer('p3').dir).dataSocket
  const ignored = () => undefined
  const { client } = await DataClient.connect({
    socketPath,
    clock: systemClock,
    onEvent: ignored,
    onClose: ignored,
  })
  const options = { handover_from: null, boot: 'ab'.repeat(16), no_probe: false }
  await client.request('export.create', {
    volume: 'booted',
    kind: 'nbd',
    socket: null,
    takeover: false,
    options,
  })
  client.close()
  await demo.killAtOnce('p3')
  await until('the fence', async () => (await release('lost', 'p3')) !== 'detached')
  assert.equal([(await show('lost')).attachments, (await show('lost')).fencing], [[], []])
  await demo.act('start', 'p3')
  await until('the end of the attachment', async () => (await show('booted')).attached === null)
  assert.is((await show('restarted')).attached?.transient, true)
})

test.run()
