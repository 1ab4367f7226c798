// Tests when named schedules are due, what they keep, and how their volumes are reported.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { checkTiming, nextPeriodMs, periodAt, type Timing } from '../../../src/common/calendar.ts'
import { scheduleLabel, scratchLabel } from '../../../src/common/labels.ts'
import { parseRetention } from '../../../src/common/retention.ts'
import type { BackupJobRecord, ScheduleRecord, VolumeRecord } from '../../../src/data/state.ts'
import { backupJobViews } from '../../../src/services/protection/backups/job-views.ts'
import { newBackups } from '../../../src/services/protection/backups/writing/queue.ts'
import { scheduleFindings } from '../../../src/services/protection/schedules/health.ts'
import { shortenedVolumes } from '../../../src/services/protection/schedules/losses.ts'
import { planSchedules } from '../../../src/services/protection/schedules/plan.ts'
import {
  refuseTooManySnapshots,
  snapshotBudgetFindings,
} from '../../../src/services/protection/schedules/snapshot-budget.ts'
import { idleJob } from '../../../src/state/backup-queue.ts'
import { snapshotObstacle } from '../../../src/state/documents/pending-conversions.ts'
import { coverageOf } from '../../../src/state/schedules/coverage.ts'
import { type NamedSchedule, namedSchedules } from '../../../src/state/schedules/records.ts'
import { ownSnapshotSchedule } from '../../../src/state/schedules/short-forms.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { storeSchedule } from '../../helpers/fixtures/schedules.ts'

const test = suite('named schedules')
const [minuteMs, hourMs, dayMs] = [60_000, 3_600_000, 86_400_000]
const startMs = Date.parse('2030-01-01T00:00:00Z')
const keepsOne: ScheduleRecord = { every_ms: hourMs, keep: [[hourMs, 1]], lock_ms: null }

/** Returns the times at which a loop that checks every 5 minutes would run a schedule. */
function runsOf(timing: Timing, from: string, hours: number): string[] {
  const runs: string[] = []
  let lastMs = Date.parse(from)
  for (let ms = lastMs; ms < Date.parse(from) + hours * hourMs; ms += 5 * minuteMs) {
    if (periodAt(timing, ms) <= periodAt(timing, lastMs)) continue
    assert.is(nextPeriodMs(timing, lastMs), ms)
    runs.push(new Date(ms).toISOString().slice(5, 16))
    lastMs = ms
  }
  return runs
}

/** A cluster with the volumes `a` and `b`, which the hourly schedule `s` selects, and `c`. */
function world(fields: Partial<NamedSchedule> = {}) {
  const state = threePeers()
  const volumes = ['a', 'b', 'c'].map((name, at) => makeVolume(at + 1, name))
  state.volumes.push(...volumes)
  const [a, b, c] = volumes as [VolumeRecord, VolumeRecord, VolumeRecord]
  for (const one of [a, b]) one.labels = { tier: 'gold' }
  const place = { type: 'directory', path: '/t' } as const
  state.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '' })
  const schedule: NamedSchedule = {
    ...{ name: 's', labels: ['tier=gold'], policy: null, group: false, freeze: false },
    ...{ every_ms: hourMs, at: null, time_zone: 'UTC', keep: parseRetention('2h,2d', hourMs) },
    ...{ lock_ms: null, target: null, keep_min: null, full_every_ms: null, limit: null },
    ...{ decrypt: false, ...fields },
  }
  const store = (key: string, value: object) => {
    const others = state.documents.filter(one => one.key !== key)
    state.documents = [...others, { key, version: 1, volume: null, body: JSON.stringify(value) }]
  }
  store('schedule/s', schedule)
  const labels = { [scheduleLabel]: 's' }
  let id = 0
  /** Carries the plans out, and returns the volumes of each capture. */
  const settle = (hour: number): string[] => {
    const nowMs = startMs + hour * hourMs
    const { captures, deletions } = planSchedules(state, nowMs)
    for (const { tree } of volumes)
      tree.snapshots = tree.snapshots.filter(
        one => !deletions.flat().some(([, id]) => id === one.id),
      )
    for (const capture of captures) {
      const record = { group: id + 1, name: `${hour}`, layer: 1, size_bytes: 1, labels }
      const times = {
        created_ms: nowMs,
        expires_ms: null,
        locked_until_ms: null,
        schedule_ms: hourMs,
      }
      for (const { tree } of capture.volumes)
        tree.snapshots.push({ id: ++id, identity: `${id}`, state: 'sealed', ...record, ...times })
      const members = capture.volumes.map(({ id, tree }) => ({
        volume: id,
        identity: tree.snapshots.at(-1)!.identity,
      }))
      const request = { target: 't', is_full: false, limit: null, peer: 1 }
      const [task] = newBackups(capture.volumes, record.name, request).writes(state, members)
      if (schedule.target) store(task!.key, JSON.parse(task!.body!))
      const group = { taken_ms: nowMs, volumes: capture.volumes.map(one => one.id) }
      store('schedule-progress/s', { group, failures: [] })
    }
    const taken = captures.map(one => one.volumes.map(volume => volume.name).join('+'))
    return captures.length + deletions.length === 0 ? [] : [...taken, ...settle(hour)]
  }
  const statesAt = (hour: number) =>
    coverageOf(state, startMs + hour * hourMs).map(one => one.state)
  const codesAt = (hour: number) =>
    scheduleFindings(state, startMs + hour * hourMs).map(one => one.code)
  return { state, schedule, a, b, c, store, settle, statesAt, codesAt }
}

const hoursOf = ({ tree }: VolumeRecord) => tree.snapshots.map(one => Number(one.name))

test('a daily schedule runs once on the days on which its time is skipped or repeated', () => {
  const timing = { every_ms: dayMs, at: '02:30', time_zone: 'Europe/Berlin' }
  assert.equal(runsOf(timing, '2030-03-30T00:00Z', 72), [
    '03-30T01:30',
    '03-31T01:00',
    '04-01T00:30',
  ])
  assert.equal(runsOf(timing, '2030-10-26T00:00Z', 72), [
    '10-26T00:30',
    '10-27T00:30',
    '10-28T01:30',
  ])
})

test('an hourly schedule continues through a repeated hour, and a weekly one keeps its day', () => {
  const hourly = { every_ms: hourMs, at: '00:15', time_zone: 'Europe/Berlin' }
  assert.equal(runsOf(hourly, '2030-10-27T00:00Z', 3), [
    '10-27T00:15',
    '10-27T01:15',
    '10-27T02:15',
  ])
  const weekly = { every_ms: 7 * dayMs, at: 'sun 23:00', time_zone: 'America/St_Johns' }
  assert.equal(runsOf(weekly, '2030-01-01T00:00Z', 14 * 24), ['01-07T02:30', '01-14T02:30'])
})

test('a time of day that the interval cannot keep is refused', () => {
  const check =
    (every_ms: number, at: string, time_zone = 'UTC') =>
    () =>
      checkTiming({ every_ms, at, time_zone })
  assert.throws(check(dayMs, '24:00'), /invalid time of day/)
  assert.throws(check(dayMs, '02:00', 'Mars/Olympus'), /unknown time zone/)
  assert.throws(check(7 * hourMs, '02:00'), /does not return/)
  assert.throws(check(dayMs, 'sun 02:00'), /only a weekly/)
  assert.throws(check(7 * dayMs, '02:00'), /needs a weekday/)
})

test('a volume is captured as soon as it matches, and keeps its snapshots when it no longer does', () => {
  const { a, b, c, settle, statesAt } = world()
  assert.equal(statesAt(0), ['pending', 'pending', 'unprotected'])
  assert.equal([settle(0), settle(0.5)], [['a', 'b'], []])
  c.labels = a.labels
  assert.equal([settle(0.6), settle(1)], [['c'], ['a', 'b', 'c']])
  b.labels = {}
  for (let hour = 2; hour <= 52; hour++) settle(hour)
  assert.equal(
    [hoursOf(a), hoursOf(b)],
    [
      [24, 48, 51, 52],
      [0, 1],
    ],
  )
  assert.equal(statesAt(52), ['ok', 'unprotected', 'ok'])
  assert.equal(
    [settle(900), hoursOf(a)],
    [
      ['a', 'c'],
      [48, 52, 900],
    ],
  )
})

test('a policy narrows the selection', () => {
  const { settle, codesAt } = world({ policy: 'other' })
  assert.equal([settle(0), codesAt(0)], [[], ['schedule_failed']])
  assert.equal(world({ policy: 'default', labels: [] }).settle(0), ['a', 'b', 'c'])
})

test('a group is captured again when a volume joins, and is kept or deleted as a whole', () => {
  const { a, c, settle } = world({ group: true })
  assert.equal(settle(0), ['a+b'])
  c.labels = a.labels
  assert.equal([settle(0.5), settle(1)], [['a+b+c'], ['a+b+c']])
  assert.equal(
    [hoursOf(a), hoursOf(c)],
    [
      [0, 0.5, 1],
      [0.5, 1],
    ],
  )
  settle(2)
  assert.equal(
    [hoursOf(a), hoursOf(c)],
    [
      [0, 1, 2],
      [1, 2],
    ],
  )
  // The clock was set back by a day.
  assert.equal(settle(-22), ['a+b+c'])
})

test('nothing is deleted while it is locked, while expiry is suspended, or by another schedule', () => {
  const { state, a, settle } = world({ keep: parseRetention('1h', hourMs) })
  settle(0)
  a.tree.snapshots[0]!.locked_until_ms = startMs + dayMs
  state.clock.suspended_ms = startMs
  for (const hour of [1, 2]) settle(hour)
  assert.equal(hoursOf(a), [0, 1, 2])
  state.clock.suspended_ms = null
  const other = structuredClone(state)
  other.documents = []
  storeSchedule(other, ownSnapshotSchedule(a.id, keepsOne))
  assert.equal(planSchedules(other, startMs + 2 * hourMs).deletions, [])
  settle(2)
  assert.equal(hoursOf(a), [0, 2])
})

test("a snapshot without its label is not taken over by the volume's own schedule", () => {
  const { state, a, settle } = world()
  for (const hour of [0, 1]) settle(hour)
  for (const snapshot of a.tree.snapshots) snapshot.labels = {}
  storeSchedule(state, ownSnapshotSchedule(a.id, keepsOne))
  assert.equal(planSchedules(state, startMs + hourMs).deletions, [])
})

test('a replaced or revived schedule names the volumes that would lose snapshots', () => {
  const { state, schedule, settle } = world({ keep: parseRetention('9h', hourMs) })
  for (const hour of [0, 1, 2]) settle(hour)
  const losing = (keep: string) =>
    shortenedVolumes(state, { ...schedule, keep: parseRetention(keep, hourMs) })
  assert.equal([losing('3h'), losing('2h')], [[], ['a', 'b']])
  state.documents = []
  assert.equal(losing('2h'), ['a', 'b'])
})

test('a shorter retention names the volumes whose backups no other schedule keeps', () => {
  const { state, schedule, a, b, store } = world({ target: 't' })
  const job = { target: 't', schedule: null, base: { identity: '1' } }
  state.sites.backups = [a, b].map(({ id }) => ({ ...job, volume: id }) as BackupJobRecord)
  const losing = (next: Partial<NamedSchedule>) => shortenedVolumes(state, { ...schedule, ...next })
  assert.equal([losing({ keep_min: 5 }), losing({ keep_min: 1 })], [[], ['a', 'b']])
  const keep = parseRetention('2h', hourMs)
  a.labels = { ...a.labels, vip: '' }
  assert.equal([losing({ keep }), losing({ keep, labels: ['vip'] })], [['a', 'b'], ['a']])
  store('schedule/all', { ...schedule, name: 'all', labels: [] })
  assert.equal(losing({ keep }), [])
})

test('a group that waits for a change of policy names the volume', () => {
  const { state, b, store, settle } = world({ group: true })
  settle(0)
  store(`pending-conversion/${b.id}`, { policy: null })
  assert.equal(settle(3), [])
  assert.match(scheduleFindings(state, startMs + 3 * hourMs)[0]!.message, 'key of b changes')
})

test('only the newest snapshot waits for a backup job that does not advance', () => {
  const { a, settle } = world({ target: 't' })
  for (const hour of [0, 1, 2]) assert.equal(settle(hour), ['a', 'b'])
  assert.equal(hoursOf(a), [2])
})

test('an encrypted volume is not sent to a plain target, and stops only itself or its group', () => {
  for (const [fields, taken, states] of [
    [{}, ['b'], ['failing', 'pending']],
    [{ group: true }, [], ['failing', 'failing']],
    [{ decrypt: true }, ['a', 'b'], ['pending', 'pending']],
  ] as const) {
    const { a, settle, statesAt } = world({ target: 't', ...fields })
    a.encryption = { kind: 'encrypted' } as VolumeRecord['encryption']
    assert.equal([settle(0), statesAt(0).slice(0, 2)], [taken, states])
  }
})

test('the peer that has all devices freezes them, unless it is down', () => {
  const { state, a, b } = world({ group: true, freeze: true })
  const freezer = () => planSchedules(state, startMs).captures[0]!.freezer
  const attachment = { generation: 1, via: 'ublk', read_only: false, queues: 1 }
  const attachedOn = (peer: number) => [{ ...attachment, peer }] as VolumeRecord['attachments']
  a.attachments = attachedOn(2)
  assert.is(freezer(), 2)
  b.attachments = attachedOn(3)
  assert.is(freezer(), null)
  b.attachments = [{ ...attachedOn(2)[0]!, via: 'export' }]
  assert.is(freezer(), 2)
  state.peers[1]!.state = 'down'
  assert.is(freezer(), null)
})

test('late, stalled and failed snapshots are warnings', () => {
  const { state, a, b, store, settle, statesAt, codesAt } = world()
  settle(0)
  assert.equal([codesAt(2), codesAt(2.1)], [[], ['snapshot_late']])
  settle(3)
  a.tree.snapshots.at(-1)!.state = 'pending'
  assert.equal([statesAt(3.1)[0], codesAt(3.1)], ['failing', ['schedule_failed']])
  a.labels = {}
  store('schedule-progress/s', { failures: [{ volume: b.id, message: 'no room' }] })
  assert.equal(statesAt(3.1), ['unprotected', 'failing', 'unprotected'])
  b.labels = {}
  assert.match(scheduleFindings(state, startMs)[0]!.message, 'selects no volume')
})

test('a new key deletes no snapshot that a group backup or a lost block needs', () => {
  const alone = world({ target: 't' })
  alone.settle(0)
  assert.is(snapshotObstacle(alone.state, alone.a, startMs), null)
  const { state, a, settle } = world({ target: 't', group: true })
  settle(0)
  const why = () => snapshotObstacle(state, a, startMs)?.why ?? ''
  const [snapshot] = a.tree.snapshots
  assert.match(why(), 'the backups of its group')
  snapshot!.expires_ms = startMs
  assert.is(why(), '')
  state.damage.push({ volume: a.id } as (typeof state.damage)[number])
  assert.match(why(), 'lost blocks')
})

test('no schedule selects a scratch volume, but the label alone ends no protection', () => {
  const { b, c, settle } = world({ labels: [], group: true, lock_ms: dayMs })
  for (const one of [b, c]) one.labels = { [scratchLabel]: 'drill' }
  c.name = 'shoal-qualify-drill-1'
  assert.equal(settle(0), ['a+b'])
})

test('the snapshots of all schedules must fit into the cluster', () => {
  const { state } = world()
  const keep = parseRetention('3900h', hourMs)
  const many = { ...namedSchedules(state)[0]!, keep }
  const grow = (count: number) => {
    const ids = Array.from({ length: count }, (_, at) => state.volumes.length + at + 1)
    const added = ids.map(id => ({ ...makeVolume(id, `v${id}`), labels: { tier: 'gold' } }))
    return { ...state, volumes: [...state.volumes, ...added] }
  }
  refuseTooManySnapshots(grow(23), many)
  assert.throws(() => refuseTooManySnapshots(grow(24), many), /would keep 101400 snapshots/)
  storeSchedule(state, many)
  assert.equal(
    [23, 24].map(count => snapshotBudgetFindings(grow(count)).length),
    [0, 1],
  )
  refuseTooManySnapshots(grow(24), { ...many, keep: parseRetention('3899h', hourMs) })
})

test('the status of a backup shows a next time at the previous level, and none below it', () => {
  const { state } = world({ target: 't' })
  const nextTime = () => backupJobViews(state, [idleJob(1, 't')], startMs)[0]!.next_at
  assert.ok(nextTime())
  state.level = 5
  assert.ok(nextTime())
  state.level = 4
  assert.is(nextTime(), null)
})

test.run()
