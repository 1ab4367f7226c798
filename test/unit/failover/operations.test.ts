// Tests the operations that move a share or change its peers, against the real state machine. The
// test sends the reports of the candidates.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { writeCommands } from '../../../src/data/documents.ts'
import type { ServicePhase } from '../../../src/data/state.ts'
import { assignCommand, isApplied, reportCommand } from '../../../src/services/failover/changes.ts'
import { serviceFindings } from '../../../src/services/failover/health.ts'
import { possibleCandidates } from '../../../src/services/failover/operations/lifecycle.ts'
import { requireWellFormed } from '../../../src/services/failover/servers/file-server.ts'
import { quietMs, SourcePortWatch } from '../../../src/services/failover/source-ports.ts'
import {
  type ShareOptions,
  sharesOf,
  updateMaintenance,
  withOutcome,
} from '../../../src/state/exports/shares.ts'
import { workloadWrite } from '../../../src/state/exports/workloads.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addPeer, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { makeShare } from '../../helpers/fixtures/share-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('share operations')

/** Creates the share "docs" with the given candidates, and assigns it to p2. */
async function startShare(peers: number[]) {
  const { api, cluster, close } = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'docs')] }
    data.selfId = 1
  })
  const service = async () => sharesOf(await cluster.state())[0]!
  const report = async (peer: number, phase: ServicePhase, error: string | null = null) => {
    for (let isDone = false; !isDone;) {
      const state = await cluster.state()
      const share = sharesOf(state)[0]!
      const { epoch, revision } = share
      const fields = { epoch, revision, error, size_bytes: 0, sealing_key: '0'.repeat(64) }
      isDone = await isApplied(
        cluster.change(() => reportCommand(state, share, { peer, phase, ...fields })),
      )
    }
  }
  const assign = async (owner: number) =>
    cluster.change(async () => assignCommand(await cluster.state(), await service(), owner))
  const set = (body: object) =>
    api.call('share.set', { params: { name: 'docs' }, body: body as never })
  const share = makeShare({ id: 1, name: 'docs' }, peers)
  const write = workloadWrite(await cluster.state(), share, share)
  await cluster.change(() => writeCommands([write]))
  await assign(2)
  const candidatesNow = async () => (await service()).settings.candidates.map(one => one.peer)
  return { api, cluster, service, report, assign, set, candidatesNow, close }
}

test('the default peers are taken from each zone in turn', () => {
  const state = threePeers()
  for (const name of ['p4', 'p5', 'p6']) addPeer(state, name)
  for (const peer of state.peers) peer.domains.zone = peer.id <= 3 ? 'east' : 'west'
  assert.is(`${possibleCandidates(state).map(peer => peer.id)}`, '1,4,2,5,3,6')
})

test('the status names an older NFS share with any source port, until the operator decides', async () => {
  const { cluster, service, set, close } = await startShare([2, 3])
  const notices = async () =>
    serviceFindings(await cluster.state()).filter(one => one.code === 'share_any_port').length
  try {
    await set({ enabled: false, force: true })
    const old = structuredClone(await service())
    delete old.settings.protocol.share.is_any_port_chosen
    await cluster.change(state => workloadWrite(state, old, old))
    assert.is(await notices(), 1)
    await set({ privileged_ports: false })
    assert.is(await notices(), 0)
  } finally {
    await close()
  }
})

test('an older NFS share requires privileged ports once no client has used another for a while', async () => {
  const { cluster, service, close } = await startShare([2, 3])
  let clients = ['10.0.0.7:800', '[fd00::7]:50000']
  const watch = new SourcePortWatch(cluster, async () => clients)
  const isClosedAt = async (nowMs: number) => {
    await watch.check(2, nowMs)
    return (await service()).settings.protocol.share.privileged_ports
  }
  try {
    const old = structuredClone(await service())
    old.settings.protocol.share.privileged_ports = false
    delete old.settings.protocol.share.is_any_port_chosen
    await cluster.change(state => workloadWrite(state, old, old))
    assert.equal([await isClosedAt(0), await isClosedAt(quietMs)], [false, false])
    clients = clients.slice(0, 1)
    assert.equal([await isClosedAt(2 * quietMs - 1), await isClosedAt(2 * quietMs)], [false, true])
  } finally {
    await close()
  }
})

test('a share moves only to a standby, and is disabled only by force if clients may exist', async () => {
  const { service, report, set, close } = await startShare([2, 3])
  try {
    await report(3, 'unfit')
    assert.match(
      await set({ serve_on: 'p3' }).then(String, String),
      'p3 is not a standby of share docs',
    )
    await report(3, 'standby')
    const moved = set({ serve_on: 'p3' })
    await until('the assignment', async () => (await service()).owner === 3)
    await report(3, 'serving')
    assert.is((await moved).serving_peer, 'p3')
    assert.match(
      await set({ enabled: false }).then(String, String),
      'may be in use: p3 did not reply',
    )
    assert.is((await set({ enabled: false, force: true })).state, 'disabled')
  } finally {
    await close()
  }
})

test('a move fails if the share returns to its former peer, and takes the other changes back', async () => {
  const { assign, service, report, set, close } = await startShare([2, 3])
  try {
    await report(2, 'serving')
    await report(3, 'standby')
    const before = (await service()).settings
    const failure = set({ serve_on: 'p3', networks: ['10.0.7.0/24'] }).catch(error => error)
    await until('the assignment', async () => (await service()).owner === 3)
    await report(3, 'failed', 'the mount has failed')
    await assign(2)
    await report(2, 'serving')
    const { message, why } = await failure
    assert.equal([message, why], ['share docs failed to move to p3', 'the mount has failed'])
    assert.equal((await service()).settings, before)
  } finally {
    await close()
  }
})

test('the only peer that can serve is removed only by force', async () => {
  const { report, set, candidatesNow, close } = await startShare([2, 3])
  try {
    await report(2, 'serving')
    await report(3, 'unfit')
    const refusal = 'only p2 can serve share docs'
    assert.match(await set({ remove_peers: ['p2'] }).then(String, String), refusal)
    const replaced = set({ add_peers: ['p1'], remove_peers: ['p2'] }).then(String, String)
    await until('the new candidate', async () => (await candidatesNow()).includes(1))
    await report(1, 'failed')
    assert.match(await replaced, refusal)
    assert.equal(await candidatesNow(), [2, 3])
    assert.match(
      await set({ remove_peers: ['p2'], force: true }).then(String, String),
      'not served',
    )
    assert.equal(await candidatesNow(), [3])
  } finally {
    await close()
  }
})

test('a peer that is removed while another one is being added stays removed', async () => {
  const { report, set, candidatesNow, close } = await startShare([2, 3])
  try {
    const added = set({ add_peers: ['p1'], enabled: false, force: true })
    await until('the new candidate', async () => (await candidatesNow()).includes(1))
    await set({ remove_peers: ['p3'], enabled: false, force: true })
    await report(1, 'standby')
    await added
    assert.equal(await candidatesNow(), [2, 1])
  } finally {
    await close()
  }
})

test('the status names the fault of the serving peer before that of a standby', async () => {
  const { cluster, report, close } = await startShare([3, 2])
  try {
    await report(3, 'unfit', 'it lacks ip')
    await report(2, 'serving', 'it is read-only')
    const [finding] = serviceFindings(await cluster.state())
    assert.is(finding!.message, 'share docs is impaired (p2: it is read-only)')
  } finally {
    await close()
  }
})

test('one task is pending at a time, and disabling the share cancels it', async () => {
  const { api, report, set, close } = await startShare([2])
  const params = { name: 'docs' }
  const check = (force: boolean) =>
    api.call('share.check', { params, body: { repair: false, discard_journal: false, force } })
  try {
    await report(2, 'serving')
    assert.match(await check(false).then(String, String), 'may be in use')
    await api.call('share.trim', { params })
    const task = await check(true)
    assert.equal([task.kind, await check(false)], ['check', task])
    assert.match(await api.call('share.trim', { params }).then(String, String), 'is running')
    assert.is((await set({ enabled: false, force: true })).task, null)
    assert.match(await check(true).then(String, String), 'is disabled')
    assert.is((await api.call('task.show', { params: { id: task.task } })).kind, 'maintain_share')
  } finally {
    await close()
  }
})

test('damage stays a finding until a check has shown that it is gone', async () => {
  const { cluster, service, report, close } = await startShare([2])
  const codesAfter = async (result: 'damaged' | 'failed' | 'repaired') => {
    const outcome = { id: '1', result, message: '', peer: 'p2', time_ms: 0 }
    await updateMaintenance(cluster, await service(), record => withOutcome(record, outcome))
    return serviceFindings(await cluster.state()).map(one => one.code)
  }
  try {
    await report(2, 'serving')
    assert.equal(await codesAfter('damaged'), ['share_damaged'])
    assert.equal(await codesAfter('failed'), ['share_damaged'])
    assert.equal(await codesAfter('repaired'), [])
  } finally {
    await close()
  }
})

test('the volume of a share stays with it, and the share is not among the named services', async () => {
  const { api, close } = await startShare([1])
  const params = { name: 'docs' }
  try {
    for (const attempt of [
      () => api.call('volume.delete', { params }),
      () => api.call('export.create', { body: { volume: 'docs', kind: 'nbd', transient: true } }),
    ])
      assert.match(await attempt().then(String, String), 'docs belongs to the share docs')
    assert.equal(await api.call('service.list'), [])
    assert.match(
      await api.call('service.delete', { params }).then(String, String),
      'does not exist',
    )
  } finally {
    await close()
  }
})

test('a record cannot add lines to the configuration of a server', () => {
  const check = (options: Partial<ShareOptions>) => {
    const share = makeShare({ id: 1, name: 'docs' }, [1])
    Object.assign(share.settings.protocol.share, options)
    requireWellFormed(share)
  }
  check({ networks: ['10.0.0.0/24', 'fd00::/64'] })
  assert.throws(() => check({ networks: ['10.0.0.0/24; }'] }), /malformed/)
  assert.throws(
    () => check({ users: [{ name: 'a\nb', read_only: false, copies: [] }] }),
    /malformed/,
  )
})

test.run()
