// Tests which deletions hold the name of an iSCSI target or the address of a share, and what identifies a
// volume to NVMe, NFS and SMB clients. It uses the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { assignCommand, isApplied, reportCommand } from '../../../src/services/failover/changes.ts'
import { fileServers } from '../../../src/services/failover/workloads/share-host.ts'
import { markTlsExports } from '../../../src/state/exports/awaited-addresses.ts'
import { isReserved } from '../../../src/state/exports/held-names.ts'
import { allServices } from '../../../src/state/exports/services.ts'
import { sharesOf } from '../../../src/state/exports/shares.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('held names')
let fixture: ApiFixture
let cluster: ClusterPort

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'old'), makeVolume(2, 'new')] }
    data.selfId = 1
  })
  cluster = fixture.cluster
})
test.after.each(() => fixture.close())

/** Acts as the peer p1 for the service that `creation` is waiting for. */
async function serve<T>(creation: Promise<T>): Promise<T> {
  let isDone = false
  const result = creation.finally(() => (isDone = true))
  result.catch(() => undefined)
  await until('the service', async () => {
    const state = await cluster.state()
    // An NVMe export is the last service that a test creates, and the first in this list.
    const [service] = allServices(state)
    if (!service) return isDone
    const { epoch, revision, owner, settings } = service
    const phase = owner === null ? 'standby' : 'serving'
    const fields = { epoch, revision, error: null, size_bytes: 0, sealing_key: '0'.repeat(64) }
    const command =
      settings.is_enabled && owner === null
        ? assignCommand(state, service, 1)
        : reportCommand(state, service, { peer: 1, phase, ...fields })
    await isApplied(cluster.change(() => command))
    return isDone
  })
  return result
}

function share(name: string, protocol: 'nfs' | 'smb', more: object = {}) {
  const body = { name, protocol, address: '10.0.0.50/24', peers: ['p1'], ...more }
  return serve(fixture.api.call('share.create', { body: body as never }))
}

function deleteShare(name: string, force: boolean) {
  return fixture.api.call('share.delete', { params: { name }, query: { force } })
}

function configuration(state: ClusterState, kind: 'nfs' | 'smb', file: string): string {
  const { volume, identity, settings } = sharesOf(state)[0]!
  const { share, address } = settings.protocol
  const dirs = { runDir: '/run', dataDir: '/data', stateDir: '/state' }
  const local = { name: 'new', volume, identity, hashes: new Map(), ...dirs }
  const launch = fileServers[kind].launch({ ...local, settings: { ...share, address } })
  return launch.files[file]!.text
}

test('the name of a target is held after a forced deletion, and after that of a disabled one', async () => {
  const name = 'iqn.2026-01.test:disk'
  await cluster.change(() => ({ type: 'set_portal', peer: 1, address: '10.0.0.1:3260' }))
  const create = (volume: number) =>
    cluster.change(() => ({ type: 'create_target', volume, name, peers: [1], access: [] }))
  const isHeldFrom = async (owner: number) =>
    isReserved(await cluster.state(), { kind: 'iscsi', name, owner })
  const remove = (volume: string, force: boolean) =>
    fixture.api.call('export.delete_of_volume', { params: { name: volume }, query: { force } })
  await create(1)
  await remove('old', true)
  assert.equal([await isHeldFrom(1), await isHeldFrom(2)], [false, true])
  const body = { volume: 'new', hosts: [], read_only_hosts: [], peers: ['p1'], target: name }
  const refused = await failure(fixture.api.call('iscsi.create', { body }), 'conflict')
  assert.match(refused.next!, '--reuse-name')
  await create(1)
  await failure(fixture.api.call('iscsi.create', { body: { ...body, reuse_name: true } }), 'exists')
  assert.ok(await isHeldFrom(2), 'a request that fails ends no hold')
  await remove('old', true)
  // No gateway serves here, and the command does not wait for one that is down.
  await cluster.change(() => ({ type: 'set_portal', peer: 2, address: '10.0.0.2:3260' }))
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
  })
  await fixture.api.call('iscsi.create', { body: { ...body, peers: ['p2'], reuse_name: true } })
  const disable = { params: { name: 'new' }, body: { enabled: false, force: true } as never }
  await fixture.api.call('iscsi.set', disable)
  await remove('new', false)
  assert.equal([await isHeldFrom(1), await isHeldFrom(2)], [true, false])
})

test('the hosts that have lost an iSCSI or NVMe export do not find the next one of their volume', async () => {
  await cluster.change(() => ({ type: 'set_portal', peer: 2, address: '10.0.0.2:3260' }))
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
  })
  const target = { volume: 'old', hosts: [], read_only_hosts: [], peers: ['p2'], target: null }
  const subsystem = {
    volume: 'new',
    hosts: [],
    peers: ['p1=10.0.0.1'],
    transports: ['tcp'],
    port: null,
  }
  const creations: Record<string, (more?: object) => Promise<unknown>> = {
    old: more => fixture.api.call('iscsi.create', { body: { ...target, ...more } }),
    new: more =>
      serve(fixture.api.call('nvme.create', { body: { ...subsystem, ...more } as never })),
  }
  const flags: Record<string, string> = {
    old: '--iscsi --peer p2',
    new: '--nvme --peer p1=10.0.0.1 --transport tcp',
  }
  for (const [name, create] of Object.entries(creations)) {
    await create()
    await fixture.api.call('export.delete_of_volume', { params: { name }, query: { force: true } })
    const { next } = await failure(create(), 'conflict')
    assert.match(next!, `shoal export create ${name} ${flags[name]} --reuse-name`)
    await create({ reuse_name: true })
  }
  await fixture.api.call('export.delete_of_volume', { params: { name: 'new' }, query: {} })
  await creations.new!()
})

test('an export that was disabled by force is enabled only while its volume is unchanged', async () => {
  await cluster.change(() => ({ type: 'set_portal', peer: 2, address: '10.0.0.2:3260' }))
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
  })
  const target = { volume: 'old', hosts: [], read_only_hosts: [], peers: ['p2'], target: null }
  await fixture.api.call('iscsi.create', { body: target })
  const subsystem = { volume: 'new', hosts: [], peers: ['p1=10.0.0.1'], transports: ['tcp'] }
  await serve(fixture.api.call('nvme.create', { body: { ...subsystem, port: null } as never }))
  for (const [name, route] of [
    ['old', 'iscsi.set'],
    ['new', 'nvme.set'],
  ] as const) {
    const set = (body: object) =>
      serve(fixture.api.call(route, { params: { name }, body } as never))
    await set({ enabled: false, force: true })
    await set({ enabled: true })
    await set({ enabled: false, force: true })
    // This is what an attachment or a rollback does.
    await fixture.mutate(state => {
      state.volumes.find(one => one.name === name)!.generation++
    })
    await set({ enabled: false, force: true })
    const { next } = await failure(set({ enabled: true }), 'conflict')
    assert.match(next!, `shoal export set ${name} --enable --reuse-name`)
    await set({ enabled: true, reuse_name: true })
  }
})

test('the clients that have lost a share by force do not resume on a changed volume', async () => {
  await share('old', 'nfs')
  const set = (body: object) =>
    serve(fixture.api.call('share.set', { params: { name: 'old' }, body } as never))
  await set({ enabled: false, force: true })
  await set({ enabled: true })
  await set({ enabled: false, force: true })
  await fixture.mutate(state => {
    state.volumes[0]!.generation++
  })
  const { next } = await failure(set({ enabled: true }), 'conflict')
  assert.match(next!, 'shoal share set old --enable --reuse-name')
  await set({ enabled: true, reuse_name: true })
})

test('the clients that have lost a share do not find the next one of their volume', async () => {
  await share('old', 'nfs')
  await deleteShare('old', true)
  const { message } = await failure(share('old', 'nfs'), 'conflict')
  assert.match(message, 'may be waiting at 10.0.0.50')
  await share('old', 'nfs', { reuse_name: true })
})

test('a client that was unreachable at an orderly end does not resume on a changed volume', async () => {
  const change = () =>
    fixture.mutate(state => {
      state.volumes[0]!.generation++
    })
  const set = (body: object) =>
    serve(fixture.api.call('share.set', { params: { name: 'old' }, body } as never))
  await share('old', 'nfs')
  await set({ enabled: false })
  await change()
  await failure(set({ enabled: true }), 'conflict')
  await set({ enabled: true, reuse_name: true })
  await deleteShare('old', false)
  await share('old', 'nfs')
  await deleteShare('old', false)
  await change()
  assert.match((await failure(share('old', 'nfs'), 'conflict')).message, 'may be waiting')
})

test('a name stays reserved for years, until the operator releases it', async () => {
  await fixture.mutate(state => {
    Object.assign(state, { level: 5, level_newest: 5 })
  })
  await share('old', 'nfs')
  await deleteShare('old', true)
  await fixture.mutate(state => {
    state.time_ms += 1_000 * 86_400_000
  })
  await failure(share('new', 'nfs'), 'conflict')
  const [reserved, ...others] = await fixture.api.call('reserved_name.list')
  assert.equal([reserved!.name, reserved!.kind, others], ['10.0.0.50', 'share', []])
  const release = () => fixture.api.call('reserved_name.release', { body: { name: '10.0.0.50' } })
  await release()
  await failure(release(), 'not_found')
  await share('new', 'nfs')
})

test('an iSCSI export that a cluster recovery has disabled is enabled only on request', async () => {
  await cluster.change(() => ({ type: 'set_portal', peer: 2, address: '10.0.0.2:3260' }))
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
  })
  const target = { hosts: [], read_only_hosts: [], peers: ['p2'], target: null }
  const set = (name: string, body: object) =>
    fixture.api.call('iscsi.set', { params: { name }, body } as never)
  await fixture.api.call('iscsi.create', { body: { volume: 'old', ...target } })
  await fixture.mutate(state => {
    state.incarnation++
    state.iscsi.targets[0]!.is_enabled = false
  })
  await set('old', { enabled: false, force: true })
  const { next } = await failure(set('old', { enabled: true }), 'conflict')
  assert.match(next!, 'shoal export set old --enable --reuse-name')
  await set('old', { enabled: true, reuse_name: true })
  // The recovery does not concern an export that is disabled or created later.
  await set('old', { enabled: false, force: true })
  await set('old', { enabled: true })
  await fixture.api.call('iscsi.create', { body: { volume: 'new', ...target, enabled: false } })
  await set('new', { enabled: true })
})

test('an address with TLS that moves to another peer is awaited there', async () => {
  const address = '10.0.0.50:10809'
  await fixture.mutate(state => {
    const endpoint = { type: 'nbd_tls' as const, address, access: [], error: null }
    state.exports.push({ id: 9, volume: 1, peer: 2, endpoint, owner: { type: 'operator' } })
    const request = { addresses: [], hosts: [], public_key: '' }
    state.api_endpoints.push({ peer: 1, request, certificate: null })
  })
  await markTlsExports(cluster, 2)
  const body = { volume: 'old', listen: address, hosts: [], read_only_hosts: [], takeover: true }
  const { message, next } = await failure(fixture.api.call('nbd.create', { body }), 'conflict')
  assert.match(message, `may be waiting at ${address}`)
  assert.match(next!, `export create old --listen ${address} --peer p1 --takeover --reuse-name`)
})

test('the address of a share is held after a forced deletion, until it is reused', async () => {
  await share('old', 'nfs')
  await deleteShare('old', false)
  await share('new', 'nfs')
  await deleteShare('new', true)
  await failure(share('old', 'smb'), 'conflict')
  // A request that fails ends no hold.
  await failure(share('old', 'nfs', { size: 2 ** 30, reuse_name: true }), 'exists')
  await failure(share('third', 'nfs', { size: 2 ** 30 }), 'conflict')
  assert.is((await cluster.state()).volumes.length, 2)
  await share('new', 'nfs', { reuse_name: true })
  const disable = { params: { name: 'new' }, body: { enabled: false, force: true } as never }
  await fixture.api.call('share.set', disable)
  await deleteShare('new', false)
  await share('old', 'nfs', { reuse_name: true })
  assert.equal((await cluster.state()).held_names, [])
})

test('the address of a share that was disabled is held too', async () => {
  await share('old', 'nfs')
  const disable = { params: { name: 'old' }, body: { enabled: false, force: true } as never }
  await fixture.api.call('share.set', disable)
  await deleteShare('old', false)
  await failure(share('new', 'nfs'), 'conflict')
})

test('NFS file handles, SMB addresses and NQNs depend on the ID of the volume', async () => {
  await share('new', 'nfs')
  assert.match(configuration(await cluster.state(), 'nfs', 'ganesha.conf'), 'Export_Id = 4;')
  await deleteShare('new', false)
  assert.is((await share('new', 'smb')).uri, 'smb://10.0.0.50/new~2')
  assert.match(configuration(await cluster.state(), 'smb', 'smb.conf'), '[new~2]\ncopy = new\n')
  const body = { volume: 'old', hosts: [], peers: ['p1=10.0.0.1'], transports: ['tcp'], port: null }
  const { nqn } = await serve(fixture.api.call('nvme.create', { body: body as never }))
  assert.match(nqn, /:old:1$/)
})

test.run()
