// Tests the leader's decisions about floating services against the real state machine, and the health
// findings and checks that describe them.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Command } from '../../../src/data/command.ts'
import { writeCommands } from '../../../src/data/documents.ts'
import type { ClusterState, MirrorRecord, ServicePhase } from '../../../src/data/state.ts'
import { serviceChecks } from '../../../src/services/doctor/service-checks.ts'
import { reportCommand, updateCommand } from '../../../src/services/failover/changes.ts'
import { serviceFindings } from '../../../src/services/failover/health.ts'
import { type FailoverInput, planFailover } from '../../../src/services/failover/plan.ts'
import { type NetworkView, networkViews } from '../../../src/state/exports/client-networks.ts'
import { sharesOf } from '../../../src/state/exports/shares.ts'
import { newWorkload, workloadsOf, workloadWrite } from '../../../src/state/exports/workloads.ts'
import { applyCommand } from '../../helpers/fixtures/apply-command.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { makeShare, putShare } from '../../helpers/fixtures/share-fixture.ts'

const test = suite('fail-over plan')
const holdMs = 10_000

function apply(state: ClusterState, command: Command): void {
  const outcome = applyCommand(state, command)
  assert.ok('applied' in outcome, JSON.stringify(outcome))
}

function report(state: ClusterState, peer: number, phase: ServicePhase, error?: string, at = 0) {
  const share = sharesOf(state)[at]!
  const { epoch, revision } = share
  const fields = { peer, epoch, revision, phase, size_bytes: 0, sealing_key: '0'.repeat(64) }
  apply(state, reportCommand(state, share, { ...fields, error: error ?? null }))
}

function disable(state: ClusterState): void {
  const share = sharesOf(state)[0]!
  apply(state, updateCommand(state, share, { ...share.settings, is_enabled: false }))
}

/** Adds a share for which all three peers stand by. */
function addShare(state: ClusterState): void {
  const volume = state.volumes.length + 1
  state.volumes.push(makeVolume(volume, `docs${volume}`))
  const share = makeShare(state.volumes.at(-1)!, [1, 2, 3], `10.0.0.5${volume}/24`)
  apply(state, writeCommands([workloadWrite(state, share, share)])[0]!)
  for (const peer of [1, 2, 3]) report(state, peer, 'standby', undefined, volume - 1)
}

/** Runs one pass, and returns the owners. */
function pass(state: ClusterState, seen: Partial<FailoverInput> = {}): (number | null)[] {
  const lapsed = seen.lapsed ?? new Set()
  const live = new Set([1, 2, 3].filter(peer => !lapsed.has(peer)))
  const input = { state, nowMs: state.time_ms, holdMs, live, lapsed, silent: new Set<number>() }
  for (const command of planFailover({ ...input, ...seen }).flatMap(step => step.commands))
    apply(state, command)
  return sharesOf(state).map(one => one.owner)
}

/** Returns a cluster in which peer 1 serves a share. */
function served(): ClusterState {
  const state = threePeers()
  addShare(state)
  assert.equal(pass(state), [1])
  const device = { via: 'ublk', read_only: false, queues: 0, takeover: null } as const
  const options = { handover_from: null, boot: null, no_probe: true }
  apply(state, { type: 'attach', volume: 1, peer: 1, ...device, options })
  report(state, 1, 'serving')
  return state
}

test('services are spread, and stay where they are served', () => {
  const state = served()
  addShare(state)
  addShare(state)
  assert.equal(pass(state), [1, 2, 3])
  assert.equal(pass(state, { live: new Set() }), [1, 2, 3], 'a new leader knows no session')
})

test('a service leaves an owner whose lease is over, for a standby that has one', () => {
  const state = served()
  assert.equal(pass(state, { lapsed: new Set([1]), live: new Set() }), [1])
  assert.equal(pass(state, { lapsed: new Set([1, 2]) }), [3])
  assert.is(state.events.at(-1)!.message, 'share docs1 moves from p1 to p3: its lease is over')
})

test('a start is a warning after a drain, and an error after a failure', () => {
  const codesAfter = (peerState: 'draining' | 'down') => {
    const state = served()
    state.peers[0]!.state = peerState
    assert.equal(pass(state, { lapsed: new Set(peerState === 'down' ? [1] : []) }), [2])
    return serviceFindings(state).map(one => `${one.health} ${one.code}`)
  }
  assert.equal(codesAfter('draining'), ['warn service_starting'])
  assert.equal(codesAfter('down'), ['error service_down'])
})

test('a share leaves a drained peer', () => {
  const state = served()
  state.peers[0]!.state = 'draining'
  assert.equal(pass(state), [2])
})

test('a service leaves the excluded side of a partition, and does not move within it', () => {
  const exclude = (state: ClusterState, ...peers: number[]) => {
    state.faults.exclusions = peers.map(peer => ({ peer, cause: 'partition', others: [] }))
    return state
  }
  const state = served()
  apply(state, { type: 'set_cut_off', peer: 1, disk: 3, is_cut_off: true })
  assert.equal(pass(exclude(state, 1, 2), { lapsed: new Set([3]) }), [1])
  assert.equal(pass(state), [3])
  assert.equal(pass(exclude(served(), 2), { lapsed: new Set([1]) }), [3])
  assert.equal(pass(exclude(served(), 2), { lapsed: new Set([1, 3]) }), [2])
})

test("the transfer to a mirror's secondary is not fenced for its disabled share", () => {
  const state = served()
  disable(state)
  const [nowMs, agesMs] = [state.time_ms, new Map([[sharesOf(state)[0]!.identity, 10 * holdMs]])]
  const [live, none] = [new Set([1, 2, 3]), new Set<number>()]
  const planned = () =>
    planFailover({ state, nowMs, agesMs, holdMs, live, lapsed: none, silent: none }).flatMap(
      step => step.commands,
    )
  assert.is(planned()[0]?.type, 'fence_attachment')
  state.sites.mirrors.push({ volumes: [1], state: { role: 'secondary' } } as MirrorRecord)
  assert.equal(planned(), [])
})

test('a failed owner keeps a service only while no other peer is able', () => {
  const state = served()
  report(state, 1, 'failed', 'x'.repeat(255))
  report(state, 2, 'unfit', 'it lacks smbd')
  report(state, 3, 'failed', 'mount failed')
  assert.equal(pass(state), [1])
  report(state, 3, 'starting')
  assert.equal(pass(state), [3])
})

test('a share leaves a silent daemon, unless all others seem silent too', () => {
  const state = served()
  assert.equal(pass(state, { silent: new Set([1, 2, 3]) }), [1])
  assert.equal(pass(state, { silent: new Set([1, 2]) }), [3])
  assert.equal(pass(state, { silent: new Set([1, 2, 3]), lapsed: new Set([1, 3]) }), [2])
})

test('the words of a reported failure do not decide where a service moves', () => {
  const state = served()
  report(state, 1, 'failed', 'its daemon does not respond')
  assert.equal(pass(state, { silent: new Set([2, 3]) }), [2])
})

test('a silent daemon loses the volume of a share as soon as the share has moved', () => {
  const state = served()
  pass(state, { silent: new Set([1, 2, 3]) })
  assert.is(state.volumes[0]!.attachments.length, 1)
  assert.equal(pass(state, { silent: new Set([1]) }), [2])
  pass(state, { silent: new Set([1]) })
  assert.equal(state.volumes[0]!.attachments, [])
})

test('a former owner is fenced, and a new one replaced, if they do not react', () => {
  const state = served()
  report(state, 1, 'unfit', 'its daemon was stopped')
  assert.equal(pass(state), [2])
  const after = (holds: number) => ({
    agesMs: new Map([[sharesOf(state)[0]!.identity, holds * holdMs]]),
  })
  pass(state, after(1.9))
  assert.is(state.volumes[0]!.attachments.length, 1)
  assert.equal(pass(state, after(2.1)), [2])
  assert.equal(state.volumes[0]!.attachments, [])
  assert.equal(pass(state, after(3.1)), [3])
})

test('an SMB share of an earlier release is noted until the operator decides on its encryption', () => {
  const state = served()
  const share = sharesOf(state)[0]!
  const codes = (require_encryption?: boolean) => {
    const changed = structuredClone(share)
    changed.settings.protocol.kind = 'smb'
    Object.assign(changed.settings.protocol.share, { require_encryption })
    putShare(state, changed)
    return serviceFindings(state).map(one => one.code)
  }
  assert.equal([codes(), codes(true), codes(false)], [['share_unencrypted'], [], []])
})

test('health and doctor name what is wrong', async () => {
  const state = served()
  const codes = () => serviceFindings(state).map(one => one.code)
  assert.equal(codes(), [])
  report(state, 2, 'unfit', 'it lacks smbd')
  assert.equal(codes(), ['service_degraded'])
  state.peers[0]!.state = 'down'
  assert.equal(codes(), ['service_down'])
  disable(state)
  assert.equal(codes(), ['service_disabled'])
  const checks = await serviceChecks(sharesOf(state), 1, async () => ({
    what: 'arping',
    next: 'install it',
  }))
  assert.equal(
    checks.map(one => one.result),
    ['error', 'ok', 'ok', 'ok'],
  )
  assert.is(checks[0]!.message, 'this peer lacks arping')
})

test('a share leaves a peer that has lost its clients, but only for one that reaches them', () => {
  const ownersAfter = (own: Partial<NetworkView>, other: Partial<NetworkView>) => {
    const state = served()
    const views: Record<number, NetworkView> = {
      1: { host: '10.0.0.1', neighbour: '10.0.0.9', state: 'silent', ...own },
      3: { host: '10.0.0.3', neighbour: '10.0.0.9', state: 'connected', ...other },
    }
    const writes = [networkViews.write(state, sharesOf(state)[0]!.identity, views)]
    apply(state, { type: 'write_documents', writes })
    return pass(state)
  }
  assert.equal(ownersAfter({}, {}), [3])
  assert.equal(ownersAfter({ state: 'unsure' }, {}), [1], 'the silence is short')
  assert.equal(ownersAfter({}, { state: 'silent' }), [1], 'the clients may be switched off')
  assert.equal(ownersAfter({}, { neighbour: '10.0.0.1' }), [1], 'the other has reached the owner')
  assert.equal(ownersAfter({ host: null }, { state: 'silent' }), [3], 'the owner has no carrier')
})

test('a workload leaves a drained peer, which may take its time to stop it', () => {
  const state = served()
  const share = sharesOf(state)[0]!
  const { identity, settings, reports } = share
  apply(state, { type: 'write_documents', writes: [workloadWrite(state, share)] })
  const parts = { volumes: [{ id: 1, name: 'docs1', dir: null }], address: null, access: [] }
  const protocol = { type: 'workload', name: 'db', kind: 'unit', target: 'db.service' } as const
  const created = newWorkload(identity, { ...settings, protocol: { ...protocol, ...parts } })
  const record = { ...created, owner: 1, epoch: 1, reports }
  apply(state, { type: 'write_documents', writes: [workloadWrite(state, record, record)] })
  const after = (ms: number) => {
    pass(state, { agesMs: new Map([[identity, ms]]), live: new Set(ms === 0 ? [1, 2, 3] : []) })
    return [workloadsOf(state)[0]!.owner, state.volumes[0]!.attachments.length]
  }
  for (const peer of state.peers) peer.state = 'draining'
  assert.equal(after(0), [1, 1], 'no peer is better')
  state.peers[2]!.state = 'in'
  assert.equal(after(0), [3, 1])
  assert.equal(after(10 * holdMs), [3, 1])
  assert.equal(after(11 * holdMs), [3, 0])
})

test.run()
