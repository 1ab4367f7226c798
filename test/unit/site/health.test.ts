// Tests when mirrors and backups are reported as late or failing, in the health findings and in the metrics.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { siteLines } from '../../../src/daemon/api/site-metrics.ts'
import type { ClusterState, SnapshotRecord } from '../../../src/data/state.ts'
import { serviceFindings } from '../../../src/services/failover/health.ts'
import { backupFindings } from '../../../src/services/protection/backups/health.ts'
import { verifyJobView } from '../../../src/services/protection/backups/job-views.ts'
import { startDefaultVerification } from '../../../src/services/protection/backups/targets/default-verification.ts'
import { mirrorFindings } from '../../../src/services/protection/mirrors/health.ts'
import { isRequested } from '../../../src/services/protection/mirrors/points.ts'
import { Sender } from '../../../src/services/protection/mirrors/sender.ts'
import { planSchedules } from '../../../src/services/protection/schedules/plan.ts'
import { iscsiFindings } from '../../../src/services/volume/iscsi/health.ts'
import { ownBackupSchedule } from '../../../src/state/schedules/short-forms.ts'
import { applyCommand } from '../../helpers/fixtures/apply-command.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { storeSchedule } from '../../helpers/fixtures/schedules.ts'

const test = suite('health of the second site')
const minuteMs = 60_000
const id = '1'.repeat(32)

/** A mirror and a backup schedule, each with an interval of 5 minutes and a success at time 0. */
function withJobs(): ClusterState {
  const state = threePeers()
  const every_ms = 5 * minuteMs
  state.volumes.push(makeVolume(9, 'db'))
  state.sites.mirrors.push({
    name: 'm',
    key: id,
    partner: id,
    partner_name: 'far',
    volumes: [9],
    settings: { every_ms, limit: null, keep: [], is_paused: false },
    created_ms: 0,
    requested_ms: 0,
    state: {
      role: 'primary',
      term: 0,
      revision: 0,
      base: { id, taken_ms: 0, is_final: false },
      current: null,
      cutting: null,
      incoming: null,
      is_handed_over: false,
      is_diverged: false,
    },
    status: { progress: null, error: null },
  })
  const times = { every_ms, keep_ms: every_ms, full_every_ms: every_ms, limit: null }
  storeSchedule(state, ownBackupSchedule(9, { target: 't', decrypt: false }, times))
  state.sites.backups.push({
    volume: 9,
    target: 't',
    schedule: null,
    request: null,
    base: { identity: id, name: 'b', started_ms: 0, request: { is_full: false, limit: null } },
    current: null,
    status: { progress: null, error: null },
  })
  return state
}

const codes = (state: ClusterState, nowMs: number) =>
  [...mirrorFindings(state, nowMs), ...backupFindings(state, nowMs)].map(one => one.code)

/** Returns the samples of all peers that are not 0. */
const samples = (state: ClusterState, nowMs: number) =>
  state.peers
    .flatMap(peer => siteLines(state, peer.id, nowMs))
    .filter(line => !/^#| 0$/.test(line))
    .sort()

test('a job is late after two intervals and a minute, and one peer reports it', () => {
  const state = withJobs()
  assert.equal(codes(state, 11 * minuteMs), [])
  assert.equal(codes(state, 12 * minuteMs), ['mirror_late', 'backup_late'])
  assert.equal(samples(state, 12 * minuteMs), [
    'shoal_backup_age_seconds{volume="db",target="t"} 720',
    'shoal_backup_late{volume="db",target="t"} 1',
    'shoal_mirror_lag_seconds{mirror="m",role="primary"} 720',
    'shoal_mirror_late{mirror="m",role="primary"} 1',
  ])
})

test('a diverged side that cannot meet the other one names that cause first', () => {
  const state = withJobs()
  const mirror = state.sites.mirrors[0]!
  mirror.state.is_diverged = true
  mirror.status.error = { code: 'conflict', message: 'far is a primary too', next: null }
  assert.match(mirrorFindings(state, 0)[0]!.next, /^on the side .* shoal mirror demote m --force$/)
  mirror.status.error = { code: 'not_found', message: 'no remote leads to far', next: 'add one' }
  const { message, next } = mirrorFindings(state, 0)[0]!
  assert.match(message, 'no remote leads to far')
  assert.match(next, /^add one; then, unless one side has yielded/)
  mirror.settings.is_paused = true
  assert.match(mirrorFindings(state, 0)[0]!.next, /^shoal mirror set m --no-pause; then/)
})

test('a late secondary names the way out if both sides have yielded', () => {
  const state = withJobs()
  state.sites.mirrors[0]!.state.role = 'secondary'
  assert.match(mirrorFindings(state, 12 * minuteMs)[0]!.next, 'shoal mirror promote m --force')
})

test('a secondary is late although the clock of its sender was ahead', () => {
  const state = withJobs()
  const mirror = state.sites.mirrors[0]!
  mirror.state.role = 'secondary'
  mirror.state.base!.taken_ms = 1_000 * minuteMs
  const point = { identity: id, state: 'sealed', created_ms: 0, labels: {} } as SnapshotRecord
  state.volumes.at(-1)!.tree.snapshots.push(point)
  assert.ok(codes(state, 12 * minuteMs).includes('mirror_late'))
})

test('times that a correction by release 1.0 has left in the future stop no job', () => {
  const state = withJobs()
  const [mirror, job] = [state.sites.mirrors[0]!, state.sites.backups[0]!]
  const point = {
    identity: id,
    state: 'sealed',
    created_ms: state.time_ms + 1,
    labels: {},
  } as SnapshotRecord
  state.volumes.at(-1)!.tree.snapshots.push(point)
  mirror.requested_ms = job.base!.started_ms = state.time_ms + 1_000 * minuteMs
  const place = { type: 'directory', path: '/t' } as const
  state.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '' })
  assert.is(planSchedules(state, state.time_ms).captures.length, 1)
  assert.not(isRequested(state, mirror))
})

test('a verification is overdue one interval and a minute after it was due', () => {
  const state = threePeers()
  const place = { type: 'directory', path: '/t' } as const
  state.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '' })
  state.sites.verifications.push({
    target: 't',
    schedule: { every_ms: 5 * minuteMs, limit: 1, restores: false },
    created_ms: 0,
    finished_ms: 0,
    position: '',
    status: { progress: null, error: null },
  })
  assert.equal(codes(state, 11 * minuteMs), [])
  state.sites.damaged.push({ target: 't', volume: 'db', chain: 'c', sequence: 0 })
  assert.equal(codes(state, 12 * minuteMs), ['backup_damaged', 'backup_unverified'])
  assert.equal(samples(state, 12 * minuteMs), [
    'shoal_backup_unverified{target="t"} 1',
    'shoal_backup_verify_age_seconds{target="t"} 720',
    'shoal_backups_damaged{target="t"} 1',
  ])
})

test('the error of a default verification ends with the last backup job of its target', () => {
  const state = withJobs()
  const place = { type: 'directory', path: '/t' } as const
  state.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '' })
  for (const command of startDefaultVerification(state, 't')) applyCommand(state, command)
  const job = state.sites.verifications[0]!
  job.status.error = { code: 'unavailable', message: 'no link', next: 'check it' }
  const reports = () => [
    codes(state, 0).includes('backup_unverified'),
    samples(state, 0).includes('shoal_backup_unverified{target="t"} 1'),
    verifyJobView(state, job, 0).state,
  ]
  assert.equal(reports(), [true, true, 'failed'])
  state.sites.backups = []
  assert.equal(reports(), [false, false, 'idle'])
})

test('a failed attempt is reported at once, with its next step', () => {
  const state = withJobs()
  for (const job of [...state.sites.mirrors, ...state.sites.backups])
    job.status.error = { code: 'unavailable', message: 'no link', next: 'check it' }
  assert.equal(
    [...mirrorFindings(state, 0), ...backupFindings(state, 0)].map(one => [one.code, one.next]),
    [
      ['mirror_failed', 'check it'],
      ['backup_failed', 'check it'],
    ],
  )
  assert.equal(samples(state, 0), [
    'shoal_backup_failing{volume="db",target="t"} 1',
    'shoal_mirror_failing{mirror="m",role="primary"} 1',
  ])
})

test('a disabled export is a warning only where it can be enabled', () => {
  const state = withJobs()
  const target = { gateways: [], last_tag: 0, access: [], is_enabled: false, was_shared: false }
  state.iscsi.targets.push({ id: 1, volume: 9, name: 'iqn.db', ...target })
  const protocol = { type: 'nvme' as const, nqn: 'nqn.db', transports: [], hosts: [] }
  const settings = { candidates: [], is_enabled: false, protocol }
  const unassigned = { owner: null, epoch: 0, assigned_ms: 0, has_served: false, reports: [] }
  state.services.push({ id: 2, volume: 9, identity: id, revision: 1, settings, ...unassigned })
  const found = () => [...iscsiFindings(state), ...serviceFindings(state)].map(one => one.code)
  assert.equal(found(), ['service_disabled', 'service_disabled'])
  state.sites.mirrors[0]!.state.role = 'secondary'
  assert.equal(found(), [])
})

test('an attempt does not fail because its side has begun to yield meanwhile', async () => {
  const state = withJobs()
  const own = state.sites.mirrors[0]!.state
  own.is_diverged = true
  state.sites.remotes.push({ cluster: id } as never)
  const meet = async () => {
    Object.assign(own, { role: 'yielding', is_diverged: false })
    return { summary: { role: 'primary', term: 1, base: id, current: null } }
  }
  const cluster = { state: async () => state, catchUp: async () => {}, nowMs: async () => 0 }
  const sender = new Sender({ cluster } as never, { connect: async () => ({ meet }) } as never)
  const { signal } = new AbortController()
  await sender
    .jobs(state)[0]!
    .run({ signal, pace: async () => undefined, progress: () => null, hasAdvanced: false })
  assert.is(own.role, 'yielding')
})

test.run()
