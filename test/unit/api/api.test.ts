// Tests the volume, device, export, policy, disk and peer routes against a fake data process.
import {
  mkdirSync,
  mkdtempSync,
  readlinkSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { request } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import type { EndpointName } from '../../../src/api/endpoints.ts'
import { poll, sleep } from '../../../src/common/clock.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { createFilledVolume } from '../../../src/drivers/mount/filled-volume.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { applyCommand } from '../../helpers/fixtures/apply-command.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const api = suite<{ fixture: ApiFixture }>('api')

api.before.each(async context => {
  context.fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
api.after.each(context => context.fixture.close())

const newVolume = { name: 'db', size: 2 ** 30, policy: null, block_size: 512 as const }

api('a volume is created, shown, resized, renamed and deleted', async ({ fixture }) => {
  const created = await fixture.api.call('volume.create', { body: newVolume })
  assert.is(created.state, 'ok')
  assert.is(created.policy, 'default')
  const params = { name: 'db' }
  await fixture.api.call('volume.resize', { params, body: { size: 2 ** 31 } })
  const shown = await fixture.api.call('volume.show', { params })
  assert.is(shown.size, 2 ** 31)
  assert.is(shown.used, 8192)
  await fixture.api.call('volume.rename', { params, body: { name: 'db2' } })
  assert.equal(
    (await fixture.api.call('volume.list')).map(one => one.name),
    ['db2'],
  )
  await fixture.api.call('volume.delete', { params: { name: 'db2' }, query: { purge: true } })
  const [tombstone] = await fixture.api.call('volume.list')
  assert.is(tombstone?.state, 'deleting')
  await fixture.mutate(state => {
    applyCommand(state, { type: 'purge_done', volume: tombstone!.id, disks: [1, 2, 3] })
  })
  assert.equal(await fixture.api.call('volume.list'), [])
})

api('invalid volume requests are rejected with a hint', async ({ fixture }) => {
  const create = (change: object) =>
    fixture.api.call('volume.create', { body: { ...newVolume, ...change } })
  await create({})
  assert.match((await failure(create({}), 'exists')).message, 'volume db already exists')
  assert.is((await failure(create({ name: 'Big DB' }), 'usage')).next, 'try big-db')
  assert.match((await failure(create({ name: 'a', size: 5 }), 'bad_request')).why ?? '', '512')
  assert.match(
    (await failure(create({ name: 'a', policy: 'x' }), 'not_found')).next ?? '',
    'default',
  )
  const shrink = fixture.api.call('volume.resize', {
    params: { name: 'db' },
    body: { size: 2 ** 20 },
  })
  assert.match((await failure(shrink, 'refused')).why ?? '', 'would be lost')
  await failure(fixture.api.call('volume.show', { params: { name: 'none' } }), 'not_found')
})

api('requests that violate the schema are rejected before any proposal', async ({ fixture }) => {
  for (const body of [{}, { ...newVolume, size: 'x' }, { ...newVolume, block_size: 1024 }]) {
    const error = await failure(
      fixture.api.call('volume.create', { body: body as typeof newVolume }),
      'bad_request',
    )
    assert.is(error.exit, 2)
  }
  assert.is(fixture.data.proposals.length, 0)
})

api('omitted fields get the defaults of the command line', async ({ fixture }) => {
  const call = (name: EndpointName, body?: object) => fixture.api.call(name, { body } as never)
  const policy = (await call('policy.create', { name: 'p' })) as Reply<'policy.create'>
  assert.equal([policy.copies, policy.min_in_sync, policy.failure_domain], [3, 2, 'peer'])
  const volume = (await call('volume.create', { name: 'v', size: 4096 })) as Reply<'volume.create'>
  assert.equal([volume.policy, volume.block_size], ['default', 512])
  await call('export.create', { volume: 'v' })
  await call('cluster.token')
  assert.is(
    fixture.data.calls.find(one => one.method === 'cluster.token')?.params.ttl_ms,
    3_600_000,
  )
  const change = { type: 'policy_set', policy: 'p', change: { reads: 'confirmed' } }
  await call('placement.change', { change })
  const changed = await fixture.api.call('policy.show', { params: { name: 'p' } })
  assert.equal([changed.reads, changed.copies, changed.class], ['confirmed', 3, null])
  const misspelled = await failure(call('policy.create', { name: 'q', copys: 1 }), 'bad_request')
  assert.is(misspelled.message, 'unknown field copys')
})

api('creating an export is idempotent', async ({ fixture }) => {
  await fixture.api.call('volume.create', { body: newVolume })
  const body = { volume: 'db', kind: 'nbd' as const }
  const first = await fixture.api.call('export.create', { body })
  assert.match(first.uri, /^nbd\+unix:\/\/\/db~\d+\?socket=\/.*\/run\/nbd\.d\/db\.sock$/)
  assert.equal(await fixture.api.call('export.create', { body }), first)
  const error = await failure(fixture.api.call('volume.delete', { params: { name: 'db' } }), 'busy')
  assert.is(error.next, 'on p1: shoal export delete db')
  await fixture.api.call('export.delete', { params: { id: first.id } })
  assert.equal(await fixture.api.call('export.list'), [])
})

api('an exported volume is renamed only with force', async context => {
  const { api, data } = context.fixture
  await api.call('volume.create', { body: newVolume })
  await api.call('export.create', { body: { volume: 'db', kind: 'nbd' } })
  const rename = (force?: boolean) =>
    api.call('volume.rename', { params: { name: 'db' }, body: { name: 'old', force } })
  const error = await failure(rename(), 'busy')
  assert.match(error.next ?? '', 'on p1: shoal export delete db')
  assert.match(error.next ?? '', 'shoal volume rename db old --force')
  assert.not(data.proposals.some(one => one.type === 'rename_volume'))
  assert.is((await rename(true)).name, 'old')
})

api('a volume attached on another peer is refused with a hint', async ({ fixture }) => {
  await fixture.mutate(state => state.volumes.push(attachedElsewhere()))
  const exporting = fixture.api.call('export.create', { body: { volume: 'db', kind: 'nbd' } })
  const error = await failure(exporting, 'busy')
  assert.is(error.message, 'db is attached on p2')
  assert.is(error.next, 'on p2: shoal detach db')
  const body = { volume: 'db', via: 'auto' as const, read_only: false, queues: 0 }
  assert.equal((await failure(fixture.api.call('device.attach', { body }), 'busy')).data, {
    holder: 'p2',
    generation: 1,
  })
  await failure(fixture.api.call('device.detach', { params: { volume: 'db' } }), 'busy')
  const taken = { body: { volume: 'db', kind: 'nbd' as const, takeover: true } }
  assert.is((await fixture.api.call('export.create', taken)).peer, 'p1')
})

api('without a driver, attach suggests an export if the volume is available', async context => {
  const { api, mutate } = context.fixture
  await api.call('volume.create', { body: newVolume })
  const attach = (takeover: boolean) => {
    const body = { volume: 'db', via: 'auto' as const, read_only: false, queues: 0, takeover }
    return api.call('device.attach', { body })
  }
  context.fixture.data.overrides.set('volume.attach', () => {
    throw new PretendError('unsupported', 'no ublk driver')
  })
  const next = async (takeover = false) =>
    (await failure(attach(takeover), 'unsupported')).next?.replace(/.*: /, '')
  assert.is(await next(), 'shoal export create db')
  await mutate(state => {
    state.volumes[0]!.attachments = attachedElsewhere().attachments
  })
  assert.is((await failure(attach(false), 'busy')).next, 'on p2: shoal detach db')
  assert.is(await next(true), 'shoal export create db --takeover')
  await mutate(state => {
    state.peers[1]!.state = 'down'
  })
  assert.is(await next(), 'shoal export create db', 'the lease of a down peer expires')
  const filling = { api, dir: context.fixture.dir, mkfs: 'ext4' as const, warn: assert.unreachable }
  const unfilled = createFilledVolume({ ...newVolume, name: 'files' }, filling)
  assert.match((await failure(unfilled, 'unsupported')).next!, /^--copy-from needs a local block/)
})

api('attach creates the device link, and detach removes it', async ({ fixture }) => {
  fixture.data.hasKernel = true
  await fixture.api.call('volume.create', { body: newVolume })
  const body = { volume: 'db', via: 'auto' as const, read_only: false, queues: 0 }
  const device = await fixture.api.call('device.attach', { body })
  const link = join(fixture.linkDir, 'db')
  assert.is(device.device, link)
  assert.is(readlinkSync(link), '/dev/ublkb1')
  const rename = fixture.api.call('volume.rename', { params: { name: 'db' }, body: { name: 'x' } })
  assert.match((await failure(rename, 'busy')).next ?? '', 'on p1: shoal detach db')
  assert.equal(await fixture.api.call('device.attach', { body }), device)
  // Only the data process knows whether the device is serving, and in the requested mode.
  fixture.data.overrides.set('volume.attach', params => {
    assert.is(params.read_only, true)
    throw new PretendError('conflict', 'db is attached here already, writable')
  })
  const readOnly = { ...body, read_only: true }
  const error = await failure(fixture.api.call('device.attach', { body: readOnly }), 'conflict')
  assert.match(error.message, 'writable')
  await fixture.api.call('device.detach', { params: { volume: 'db' } })
  assert.throws(() => readlinkSync(link))
  await failure(fixture.api.call('device.detach', { params: { volume: 'db' } }), 'conflict')
})

api('a benchmark stops when its client disconnects', async ({ fixture }) => {
  const { api, data } = fixture
  await api.call('volume.create', { body: newVolume })
  await api.call('export.create', { body: { volume: 'db', kind: 'nbd' } })
  const body = { rw: 'randwrite' as const, block_size: 4096, depth: 1, seconds: 3600 }
  const result = await api.call('volume.bench', { params: { name: 'db' }, body })
  assert.is(result.requests, 2_000)
  data.unanswered.add('volume.bench')
  const text = JSON.stringify(body)
  const headers = { 'content-type': 'application/json', 'content-length': text.length }
  const { socketPath } = api
  const benchRequest = request({
    socketPath,
    method: 'POST',
    path: '/v1/volumes/db/bench',
    headers,
  })
  benchRequest.on('error', () => undefined)
  benchRequest.end(text)
  const benches = () => data.calls.filter(call => call.method === 'volume.bench').length
  assert.ok(await poll(hangGuardMs, 5, () => benches() === 2 || undefined))
  await api.call('device.list')
  assert.is(data.connections, 2, 'the benchmark has its own connection')
  benchRequest.destroy()
  assert.ok(await poll(hangGuardMs, 5, () => data.connections === 1 || undefined))
})

api('a live device link of another daemon is not overwritten', async ({ fixture }) => {
  fixture.data.hasKernel = true
  await fixture.api.call('volume.create', { body: newVolume })
  mkdirSync(fixture.linkDir, { recursive: true })
  symlinkSync('/dev/null', join(fixture.linkDir, 'db'))
  const body = { volume: 'db', via: 'auto' as const, read_only: false, queues: 0 }
  const error = await failure(fixture.api.call('device.attach', { body }), 'conflict')
  assert.match(error.message, 'already points to /dev/null')
})

api('a policy is placed on creation and cannot be deleted while in use', async ({ fixture }) => {
  const body = {
    name: 'fast',
    copies: 2,
    min_in_sync: null,
    failure_domain: 'peer' as const,
    class: null,
    pg_count: 8,
    dry_run: false,
  }
  const dry = await fixture.api.call('policy.create', { body: { ...body, dry_run: true } })
  assert.is(dry.pg_count, 8)
  assert.is(fixture.data.proposals.length, 0)
  const created = await fixture.api.call('policy.create', { body })
  assert.is(created.state, 'ok')
  assert.is(created.min_in_sync, 1)
  const placed = fixture.data.state!.policies.find(one => one.name === 'fast')!
  assert.is(placed.pgs.length, 8)
  for (const pg of placed.pgs) assert.is(new Set(pg.members).size, 2)
  await fixture.api.call('volume.create', { body: { ...newVolume, policy: 'fast' } })
  const inUse = fixture.api.call('policy.delete', { params: { name: 'fast' } })
  assert.is((await failure(inUse, 'busy')).why, 'db')
  await failure(
    fixture.api.call('policy.create', { body: { ...body, name: 'x', min_in_sync: 3 } }),
    'bad_request',
  )
})

api('a non-empty disk is refused with a hint to wipe it', async ({ fixture }) => {
  fixture.data.overrides.set('disk.probe', () => ({
    size: 4096,
    kind: 'raw',
    found: { type: 'ext4' },
    refusal: 'it holds an ext4 file system',
  }))
  const path = join(mkdtempSync(join(tmpdir(), 'shoal-disk-')), 'disk')
  writeFileSync(path, '')
  truncateSync(path, 2 ** 30)
  const body = { path, size: null, class: null, wipe: false }
  const error = await failure(fixture.api.call('disk.add', { body }), 'refused')
  assert.is(error.why, 'it holds an ext4 file system')
  const next = `to destroy its contents: shoal disk add ${path} --wipe --confirm ${path}`
  assert.is(error.next, next)
  const log = `${path}-log`
  writeFileSync(log, Buffer.alloc(4096))
  const addWithLog = () =>
    failure(fixture.api.call('disk.add', { body: { ...body, log, encrypt: true } }), 'refused')
  assert.match((await addWithLog()).next ?? '', `both devices, add: --wipe --confirm ${path}`)
  const used = fixture.data.overrides.get('disk.probe')!
  const blank = { size: 4096, kind: 'raw', found: null, refusal: null }
  fixture.data.overrides.set('disk.probe', params => (params.path === log ? blank : used(params)))
  assert.match((await addWithLog()).next ?? '', `--log ${log} --encrypt --wipe`)
  const added = await fixture.api.call('disk.add', { body: { ...body, wipe: true } })
  assert.is(added.peer, 'p1')
  await failure(fixture.api.call('disk.add', { body: { ...body, path: 'rel' } }), 'bad_request')
  await failure(fixture.api.call('disk.add', { body: { ...body, path: '/none' } }), 'not_found')
})

api('a disk is added again only after the end of its removal', async ({ fixture }) => {
  const path = join(fixture.dir, 'removed')
  const list = (disks: object[]) =>
    writeFileSync(join(fixture.dir, 'disks.json'), JSON.stringify({ version: 1, disks }))
  list([{ disk_id: 99, path }])
  const body = { path, size: 2 ** 30, class: 'ssd', wipe: false } as const
  const adding = fixture.api.call('disk.add', { body })
  assert.is(await Promise.race([adding, sleep(300).then(() => 'waiting')]), 'waiting')
  list([])
  assert.is((await adding).path, path)
})

api('a disk of this cluster is identified, and wiping it is not suggested', async ({ fixture }) => {
  const path = join(mkdtempSync(join(tmpdir(), 'shoal-disk-')), 'disk')
  writeFileSync(path, '')
  truncateSync(path, 2 ** 30)
  const { cluster_id, disks } = fixture.data.state!
  const found = { type: 'a Shoal store', cluster_id, disk_id: 1, store_uuid: disks[0]!.store }
  const refused = async (wipe: boolean, change: object = {}) => {
    const probe = { size: 2 ** 30, kind: 'raw', found: { ...found, ...change }, refusal: 'held' }
    fixture.data.overrides.set('disk.probe', () => probe)
    const body = { path, size: null, class: null, wipe }
    return failure(fixture.api.call('disk.add', { body }), 'refused')
  }
  assert.match((await refused(false)).next ?? '', '--wipe', 'a clone of a disk that is in service')
  fixture.data.localDisk = { state: 'failed' }
  for (const wipe of [false, true]) {
    const own = await refused(wipe)
    assert.is(own.message, `${path} is disk 1 of this cluster`)
    assert.is(own.next, `add it with its data: shoal disk add ${path} --existing`)
    const others = await refused(wipe, { disk_id: 2, store_uuid: disks[1]!.store })
    assert.match(
      others.next ?? '',
      /^if p2 is no longer .* --existing; .* first run: shoal disk remove 2$/,
    )
  }
  const probe = { size: 2 ** 30, kind: 'raw', found, refusal: 'held' }
  fixture.data.overrides.set('disk.probe', () => probe)
  const asLog = { path: `${path}-new`, size: 2 ** 30, class: null, log: path, wipe: true }
  const overwriting = await failure(fixture.api.call('disk.add', { body: asLog }), 'refused')
  assert.is(overwriting.message, `${path} is disk 1 of this cluster`)
  const asDisk = await refused(true, { is_log: true })
  assert.is(asDisk.message, `${path} is the log device of disk 1 of this cluster`)
  // These disks were removed from the cluster or belong to another one.
  for (const change of [{ store_uuid: '00' }, { disk_id: 99 }, { cluster_id: '00' }])
    assert.match((await refused(false, change)).next ?? '', '--wipe')
})

api('the last replica is never removed, and degrading needs a flag', async ({ fixture }) => {
  const params = { id: 3 }
  const error = await failure(fixture.api.call('disk.remove', { params }), 'would_lose_data')
  assert.is(error.exit, 6)
  assert.match(error.next ?? '', '--allow-degraded')
  await fixture.mutate(state => setInSync(state, [3]))
  const forced = async () => {
    const query = { allow_degraded: true }
    return failure(fixture.api.call('disk.remove', { params, query }), 'would_lose_data')
  }
  assert.match((await forced()).message, 'last replica')
  assert.match((await forced()).next ?? '', 'shoal disk drain 3', 'others can copy from it')
  await fixture.mutate(state => {
    state.disks[2]!.state = 'down'
  })
  assert.match((await forced()).next ?? '', 'bring the other replicas back')
  await fixture.mutate(state => {
    state.disks[2]!.state = 'in'
  })
  await fixture.mutate(state => setInSync(state, [1, 2, 3]))
  const query = { allow_degraded: true }
  const removed = await fixture.api.call('disk.remove', { params, query })
  assert.is(removed.state, 'out')
})

api('the last voter and a peer with an attached volume cannot be removed', async ({ fixture }) => {
  const remove = (name: string) =>
    fixture.api.call('peer.remove', { params: { name }, query: { allow_degraded: true } })
  const others = (peerState: 'in' | 'down') =>
    fixture.mutate(state => {
      for (const peer of state.peers.slice(1)) peer.state = peerState
    })
  await others('down')
  assert.match((await failure(remove('p1'), 'conflict')).why ?? '', 'no other peer')
  await others('in')
  await fixture.mutate(state => state.volumes.push(attachedElsewhere()))
  assert.is((await failure(remove('p2'), 'busy')).next, 'on p2: shoal detach db')
  await fixture.mutate(state => {
    const volume = state.volumes.find(one => one.attachments[0]?.peer === 2)!
    volume.attachments[0]!.via = 'export'
    state.exports.push({
      id: 7,
      volume: volume.id,
      peer: 2,
      endpoint: { type: 'nbd_unix', path: '/run/nbd.sock' },
      owner: { type: 'operator' },
    })
  })
  assert.is((await failure(remove('p2'), 'busy')).next, 'on p2: shoal export delete db')
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
  })
  const advice = /p2 is down: take the volume over with shoal export create db, then/
  assert.match((await failure(remove('p2'), 'busy')).next ?? '', advice)
  const deleting = fixture.api.call('volume.delete', { params: { name: 'db' } })
  assert.match((await failure(deleting, 'busy')).next ?? '', advice)
  assert.is((await remove('p3')).state, 'out')
  await failure(remove('p9'), 'not_found')
})

api('a rejected or failed proposal becomes an API error', async ({ fixture }) => {
  fixture.data.overrides.set('propose', () => ({
    outcome: {
      rejected: {
        code: 'limit',
        message: 'the volume limit of 100000 has been reached',
        what: 'volume',
      },
    },
    index: 1,
  }))
  const error = await failure(fixture.api.call('volume.create', { body: newVolume }), 'conflict')
  assert.is(error.message, 'the volume limit of 100000 has been reached')
  fixture.data.overrides.set('propose', () => {
    throw new PretendError('unavailable', 'no leader answers')
  })
  const unavailable = await failure(
    fixture.api.call('volume.create', { body: newVolume }),
    'unavailable',
  )
  assert.is(unavailable.exit, 7)
})

api('serves metrics, health probes and OpenAPI, and rejects unknown paths', async ({ fixture }) => {
  const metrics = await fixture.api.text('/metrics')
  assert.match(metrics, 'shoal_health_status 0')
  assert.match(metrics, 'shoal_pretend 1')
  assert.match(await fixture.api.text('/healthz'), 'ok')
  assert.match(await fixture.api.text('/readyz'), 'ok')
  const description = JSON.parse(await fixture.api.text('/v1/openapi.json'))
  assert.is(description.openapi, '3.1.0')
  assert.ok(description.paths['/v1/volumes/{name}'].delete)
  await failure(fixture.api.text('/v1/nothing'), 'not_found')
})

api('metrics report the health of locally attached volumes', async () => {
  const here = makeVolume(2, 'here')
  here.attachments = [{ peer: 1, generation: 1, via: 'export', read_only: false, queues: 0 }]
  for (const peersDown of [0, 1, 2]) {
    const fixture = await startApi(data => {
      data.state = threePeers()
      data.state.volumes.push(attachedElsewhere(), here)
      for (const peer of data.state.peers.slice(3 - peersDown)) peer.state = 'down'
      data.selfId = 1
    })
    const lines = (await fixture.api.text('/metrics')).match(/^shoal_volume_health.*$/gm)
    assert.equal(lines, [`shoal_volume_health{volume="here"} ${peersDown}`])
    await fixture.close()
  }
})

api('a volume on a dead peer is an error in the status, the metrics and the probe', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.state.volumes.push(attachedElsewhere())
    data.selfId = 1
  })
  const probe = () => fixture.api.text('/healthz/cluster').then(String, () => 'failed')
  const stranded = 'shoal_health_detail{code="volumes_stranded",severity="error"} 1'
  assert.equal(JSON.parse(await probe()), { status: 'ok', errors: [] })
  await fixture.mutate(state => Object.assign(state.peers[1]!, { state: 'down' }))
  const { reasons } = await fixture.api.call('status.show')
  assert.match(reasons.find(one => one.code === 'volumes_stranded')!.message, 'use db, which p2')
  assert.match(await fixture.api.text('/metrics'), stranded)
  assert.not.match(await fixture.api.text('/metrics'), 'consequence{code="volumes_stranded"}')
  assert.is(await probe(), 'failed')

  const maintenance = { maintenance_until_ms: Date.now() + 3_600_000 }
  await fixture.mutate(state => Object.assign(state.peers[1]!, maintenance))
  assert.not.match(await fixture.api.text('/metrics'), stranded)
  await fixture.close()
})

function attachedElsewhere() {
  const volume = makeVolume(1, 'db')
  volume.attachments = [{ peer: 2, generation: 1, via: 'ublk', read_only: false, queues: 0 }]
  return volume
}

function setInSync(state: ClusterState, disks: number[]): void {
  for (const pg of state.policies[0]!.pgs) pg.in_sync = disks
}

api.run()
