// Tests how the other operations of a cluster treat a workload, against the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { MirrorRecord, ServicePhase } from '../../../src/data/state.ts'
import { DomainVolumes } from '../../../src/drivers/hypervisors/libvirt.ts'
import { forgetUsers } from '../../../src/filesystems/device-users.ts'
import { withMaintenance } from '../../../src/services/cluster/health/maintenance-findings.ts'
import { serviceFindings } from '../../../src/services/failover/health.ts'
import { planFailover } from '../../../src/services/failover/plan.ts'
import {
  newWorkload,
  refuseIfClaimed,
  type Workload,
  withReport,
  workloadsOf,
  workloadWrite,
} from '../../../src/state/exports/workloads.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('workloads and other operations')
const reported = { epoch: 0, revision: 1, error: null, size_bytes: 0, sealing_key: '' }
let fixture: ApiFixture

const current = async () => workloadsOf(await fixture.cluster.state())[0]!

async function write(record: Workload): Promise<void> {
  const writes = [workloadWrite(await fixture.cluster.state(), record, record)]
  await fixture.cluster.change(() => ({ type: 'write_documents', writes }))
}

/** Records a service that p1 runs. */
async function serve(peers: number[], kind: 'domain' | 'unit' = 'domain'): Promise<void> {
  const parts = { volumes: [{ id: 1, name: 'db', dir: null }], address: null, access: [] }
  const record = newWorkload('1'.repeat(32), {
    candidates: peers.map(peer => ({ peer, portal: null, slot: 0 })),
    is_enabled: true,
    protocol: { type: 'workload', name: 'vm', kind, target: 'vm', ...parts },
  })
  record.reports.push({ ...reported, peer: 1, phase: 'serving' })
  await write({ ...record, owner: 1, holder: { peer: 1, hold_ms: 10_000 } })
}

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'db')] }
    data.selfId = 1
  })
  await serve([1, 2])
})

test.after.each(() => fixture.close())

test('its volume gets no second user on the peer that runs it', async () => {
  const { api } = fixture
  const device = { volume: 'db', via: 'auto', read_only: false, queues: 0 } as const
  for (const use of [
    () => api.call('device.attach', { body: device }),
    () => api.call('export.create', { body: { volume: 'db', kind: 'nbd' } }),
  ])
    assert.is((await failure(use(), 'busy')).message, 'db belongs to the service vm')
})

test('its unit cannot be a template', async () => {
  await fixture.api.call('volume.create', {
    body: { name: 'pg', size: 2 ** 25, policy: null, block_size: 512 },
  })
  const unused = { address: null, hosts: [], read_only_hosts: [], peers: [] }
  const creating = fixture.api.call('service.create', {
    body: { name: 'pg', kind: 'unit', target: 'postgresql@.service', volumes: ['pg'], ...unused },
  })
  assert.match((await failure(creating, 'usage')).message, 'invalid unit')
})

test('a transient request gets no access either', async () => {
  const { api } = fixture
  const common = { volume: 'db', transient: true }
  const device = { ...common, via: 'auto', read_only: false, queues: 0 } as const
  const attach = () => api.call('device.attach', { body: device }).then(String, String)
  const refusal = 'db belongs to the service vm'
  for (const kind of ['nbd', 'vhost-user'] as const) {
    const request = api.call('export.create', { body: { ...common, kind } })
    assert.is((await failure(request, 'busy')).message, refusal)
  }
  assert.match(await attach(), refusal)
  await serve([1, 2], 'unit')
  assert.match(await attach(), refusal)
})

// The hook's locks need root.
const asRoot = process.getuid?.() === 0 ? test : test.skip

asRoot('the libvirt hook starts only the domain of the service, and only on its peer', async () => {
  const served = { volume: 'db', volume_id: 1, path: '/dev/null', generation: 1, clients: 0 }
  fixture.data.overrides.set('device.list', () => [{ ...served, kind: 'ublk', state: 'active' }])
  const start = (name: string) => {
    const domain = { uuid: '1', name, disks: [{ volume: 'db', socket: null }] }
    return new DomainVolumes(fixture.api, domain).attach()
  }
  await start('vm')
  await forgetUsers('db')
  await failure(start('other'), 'busy')
  await write({ ...workloadsOf(await fixture.cluster.state())[0]!, owner: 2 })
  await failure(start('vm'), 'busy')
})

test('its mirror does not yield while it is enabled, even between two attachments', async () => {
  const state = structuredClone(await fixture.cluster.state())
  state.sites.mirrors.push({ key: 'shop', volumes: [1] } as MirrorRecord)
  const yields = async () => {
    state.documents = (await fixture.cluster.state()).documents
    state.index++
    await refuseIfClaimed(
      [{ type: 'change_mirror', key: 'shop', change: { step: 'resync' } }],
      async () => state,
    )
  }
  assert.is((await failure(yields(), 'busy')).next, 'shoal service set vm --disable')
  const record = await current()
  await write({ ...record, settings: { ...record.settings, is_enabled: false } })
  await yields()
})

test('its volume receives no stream while it is disabled', async () => {
  const record = await current()
  await write({ ...record, settings: { ...record.settings, is_enabled: false } })
  const target = { volume: 'db', from: 'a', to: 'b', size: 4096 }
  const { signal } = new AbortController()
  await failure(fixture.services.transfers.receive(target as never, signal), 'busy')
})

test('the daemon that runs it is not safe to restart', async () => {
  const check = (name: string) =>
    fixture.api.call('peer.ok_to_stop', { params: { name }, query: { restart: true } })
  assert.match((await check('p1')).reasons.join(), 'service vm would be stopped')
  assert.equal((await check('p2')).reasons, [])
})

test('a standby that differs from the serving peer does not make the loss of that safe', async () => {
  const reasonsWith = async (error: string | null) => {
    await write(withReport(await current(), { ...reported, peer: 2, phase: 'standby', error }))
    const request = { params: { name: 'p1' }, query: { restart: false } }
    return (await fixture.api.call('peer.ok_to_stop', request)).reasons.length
  }
  assert.is(await reasonsWith('it lacks the user postgres'), (await reasonsWith(null)) + 1)
})

test('the successor of a replaced peer may run it', async () => {
  const { replacements } = fixture.services
  const { effects } = await replacements.begin('p2', 'p3', false)
  await replacements.pass(await fixture.cluster.state())
  const peers = (await current()).settings.candidates.map(one => one.peer)
  assert.equal(peers, [1, 2, 3])
  assert.ok(effects.includes('make p3 a peer of the service vm'))
})

test('the removal of its standby from the cluster stays a finding', async () => {
  const advice = async () => serviceFindings(await fixture.cluster.state()).map(one => one.next)
  await serve([1, 4])
  await write(await current())
  assert.equal(await advice(), ['shoal service set vm --add-peer p2'])
  const record = await current()
  const candidates = [1, 2].map(peer => ({ peer, portal: null, slot: 0 }))
  await write({ ...record, settings: { ...record.settings, candidates } })
  assert.equal(await advice(), [])
  await serve([1])
  assert.equal(await advice(), [], 'the operator has chosen a single peer')
})

test('a suspension of its supervision is a finding, until the leader ends it', async () => {
  const record = await current()
  const protocol = { ...record.settings.protocol, unsupervised_until_ms: 5_000 }
  await write({ ...record, settings: { ...record.settings, protocol } })
  const codesAt = async (nowMs: number) => {
    const none = new Set<number>()
    const seen = { nowMs, holdMs: 10_000, live: new Set([1, 2]), lapsed: none, silent: none }
    for (const command of planFailover({ state: await fixture.cluster.state(), ...seen }).flatMap(
      step => step.commands,
    ))
      await fixture.cluster.change(() => command)
    return serviceFindings(await fixture.cluster.state()).map(one => one.code)
  }
  assert.equal([await codesAt(4_999), await codesAt(5_000)], [['service_unsupervised'], []])
})

test('a failed start is forgotten once the same failure has passed on another peer', async () => {
  const errors = ['a has failed; at 1', 'a has failed; at 2', 'b has failed']
  const record = {
    ...(await current()),
    failures: errors.map((error, at) => ({ peer: at + 1, error })),
  }
  const left = (peer: number) =>
    withReport(record, { ...reported, peer, phase: 'serving' }).failures.map(one => one.peer)
  assert.equal([left(1), left(4)], [[3], [1, 2, 3]])
})

test('a standby that is stopped during its maintenance sends no alert', async () => {
  const record = await current()
  const stopped = { ...reported, peer: 2, phase: 'unfit', error: 'its daemon was stopped' } as const
  await write({ ...record, reports: [...record.reports, stopped] })
  const isPlanned = async (peer: number) => {
    const state = structuredClone(await fixture.cluster.state())
    state.peers[peer - 1]!.maintenance_until_ms = 1
    const seen = { nowMs: 0, presenceOf: () => 'up' as const }
    return withMaintenance(state, serviceFindings(state), seen)[0]!.planned === true
  }
  assert.equal([await isPlanned(2), await isPlanned(3)], [true, false])
})

/** Sends the report of a peer that has seen the present record. */
async function report(peer: number, phase: ServicePhase, error: string | null = null) {
  await fixture.cluster.change(state => {
    const record = workloadsOf(state)[0]!
    const { epoch, revision } = record
    const fields = { ...reported, epoch, revision, peer, phase, error }
    return [workloadWrite(state, record, withReport(record, fields))]
  })
}

const setService = (body: object) =>
  fixture.api.call('service.set', { params: { name: 'vm' }, body: body as never })

const untilProbe = (probe: string | undefined) =>
  until('the probe', async () => (await current()).settings.protocol.probe === probe)

test('a new probe is tried before the same command moves the service', async () => {
  await report(2, 'standby')
  const refused = failure(setService({ probe: 'ping', serve_on: 'p2' }), 'refused')
  await untilProbe('ping')
  await report(1, 'starting', 'the probe ping fails')
  assert.is((await current()).owner, 1)
  await untilProbe(undefined)
  await report(1, 'serving')
  assert.is((await refused).why, 'the probe ping fails')
})

test('a probe that has passed is taken back if the rest of the command fails', async () => {
  const refused = failure(setService({ probe: 'ping', serve_on: 'p3' }), 'conflict')
  await untilProbe('ping')
  await report(1, 'serving')
  await refused
  assert.is((await current()).settings.protocol.probe, undefined)
})

test('a new service is deleted if its peers fail one long after the other', async () => {
  await fixture.cluster.change(state => [workloadWrite(state, workloadsOf(state)[0]!, undefined)])
  const unused = { address: null, hosts: [], read_only_hosts: [], peers: ['p1', 'p2'] }
  const body = {
    name: 'pg',
    kind: 'unit' as const,
    target: 'pg.service',
    volumes: ['db'],
    ...unused,
  }
  const failed = failure(fixture.api.call('service.create', { body }), 'conflict')
  await until('the service', async () => (await current()) !== undefined)
  for (const peer of [1, 2]) await report(peer, 'standby')
  await until('its settings', async () => (await current()).settings.is_enabled)
  await write({ ...(await current()), failures: [{ peer: 1, error: 'it has timed out' }] })
  await report(2, 'failed', 'it has timed out')
  assert.is((await failed).message, 'service pg failed to start')
  assert.is(await current(), undefined)
  const [outcome] = await fixture.api.call('trend.tasks')
  assert.match(outcome!.message!, 'the first start of service pg has failed')
})

test.run()
