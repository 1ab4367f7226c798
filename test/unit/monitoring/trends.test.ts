// Tests the database of the trends, the series and the capacity forecast, and drive identities.
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Loops } from '../../../src/common/loop.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import { withDocument } from '../../../src/data/documents.ts'
import { parseDriveIdentity } from '../../../src/disk/drive-identity.ts'
import { copyPeriods, offerPeriods } from '../../../src/services/monitoring/trends/catch-up.ts'
import { TrendDatabase } from '../../../src/services/monitoring/trends/database.ts'
import { foreignTo } from '../../../src/services/monitoring/trends/ownership.ts'
import {
  figuresOf,
  minuteMs,
  type Period,
  projectSubject,
  type Subject,
  summaryMs,
} from '../../../src/services/monitoring/trends/period.ts'
import { forecast, ioColumns } from '../../../src/services/monitoring/trends/series.ts'
import type { CallDatabase } from '../../../src/services/monitoring/trends/store.ts'
import { Trends } from '../../../src/services/monitoring/trends/trends.ts'
import { type Project, projects } from '../../../src/state/documents/projects.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { recordMinute, wholeMinute } from '../../helpers/fixtures/recorded-minutes.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { until } from '../../helpers/until.ts'

const test = suite('trends')
const [hourMs, dayMs] = [3_600_000, 86_400_000]
const state = threePeers()
state.volumes.push(makeVolume(1, 'db'))
const db: Subject = { kind: 'volume', id: 1 }
const all = [0, Number.MAX_SAFE_INTEGER] as const
let dir: string

test.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-trends-'))
})
test.after.each(() => rmSync(dir, { recursive: true }))

const filesOf = (name: string) => ({ path: join(dir, name), oldPath: join(dir, 'trends.json') })
const open = (name = 'trends.db', more = {}) =>
  new TrendDatabase({ ...filesOf(name), ...more }, 'c')

function minuteOf(index: number, iops = 100, us = 1_000, silent: string[] = []): Period {
  return recordMinute(state, index, wholeMinute({ volumes: { db: { iops, us } }, silent }))
}

/** Starts the service with its real thread, in a cluster whose time is that of the clock plus `startMs`. */
function startTrends(name: string, startMs = 0, lateMs = 0, now = state) {
  const clock = new SteppedClock(500)
  const loops = new Loops(clock, pino({ level: 'silent' }))
  const nowMs = async () => startMs + clock.nowMs()
  const trends = new Trends({
    cluster: { state: async () => now, nowMs } as unknown as ClusterPort,
    clock,
    files: filesOf(name),
    selfId: () => 1,
    survey: async (_state, windowMs) => {
      await new Promise<void>(resolve => clock.after(windowMs + lateMs, resolve))
      return [{ peer: 'p1', activity: { seconds: windowMs / 1000, volumes: [], disks: [] } }]
    },
    capacity: () => Promise.reject(new Error('unknown')),
    tasks: async () => [],
    requestedTasks: async () => [],
    askRecorder: () => Promise.reject(new Error('unreachable')),
  })
  return { trends, clock, loops, stop: trends.start(loops) }
}

test('a step has the mean rate, the highest latency and its minute, and downtime is a gap', () => {
  const minutes = [minuteOf(0, 100), minuteOf(1, 300, 60_000), minuteOf(4, 200)]
  assert.equal(ioColumns(minutes, 'hour', db).write_iops, [100, 300, null, 200])
  const { write_iops, write_p99_us, peak_ms } = ioColumns(minutes, 'day', db)
  assert.equal([write_iops, write_p99_us, peak_ms], [[200], [65_208], [minuteMs]])
  assert.equal(ioColumns(minutes, 'day', { kind: 'volume', id: 7 }).write_iops, [0])
  assert.equal(ioColumns(minutes, 'day', { kind: 'disk', id: 2 }).write_median_us, [300])
  const withoutP2 = [minuteOf(0, 100, 1_000, ['p2'])]
  assert.equal(ioColumns(withoutP2, 'hour', { kind: 'peer', id: 2 }).write_iops, [null])
})

test('a minute is stored whole and privately, and a less complete version does not replace it', () => {
  const first = open()
  first.put([minuteOf(5), minuteOf(5, 7, 1_000, ['p3'])])
  first.close()
  const database = open()
  const sorted = (period: Period) => ({
    ...period,
    figures: period.figures.toSorted((a, b) =>
      `${a.kind}${a.id}`.localeCompare(`${b.kind}${b.id}`),
    ),
  })
  assert.equal(sorted(database.whole('minute', 5 * minuteMs)!), sorted(minuteOf(5)))
  database.close()
  assert.is(statSync(join(dir, 'trends.db')).mode & 0o777, 0o600)
})

test('summaries keep a spike with its minute, and a clock that jumps ahead deletes nothing', () => {
  const database = open()
  database.put([minuteOf(0), minuteOf(77, 300, 60_000), minuteOf(120)])
  database.tidy(summaryMs + minuteMs)
  const columns = ioColumns(database.between('summary', ...all, [db]), 'month', db)
  assert.equal([columns.write_iops, columns.peak_ms], [[200], [77 * minuteMs]])
  database.put([minuteOf(1_000_000)])
  database.tidy(1_000_000 * minuteMs)
  assert.is(database.between('minute', ...all, []).length, 4)
  database.close()
})

test('two weeks of minutes and 30 days of summaries are kept', () => {
  const database = open()
  const empty = { seconds: 60, coverage: 60, figures: [], space: null, is_truncated: false }
  database.put([{ ...empty, tier: 'old_month', time_ms: 0 }])
  database.put(
    Array.from({ length: 400 }, (_, at) => ({
      ...empty,
      tier: 'summary',
      time_ms: at * summaryMs,
    })),
  )
  database.close()
  // Single transactions would take seconds.
  const direct = new DatabaseSync(join(dir, 'trends.db'))
  direct.exec(`WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 20199)
    INSERT INTO periods SELECT 0, ${20 * dayMs} + i * 60000, 60, 0, 0, NULL FROM n`)
  direct.close()
  const reopened = open()
  reopened.tidy(0)
  const tiers = Object.entries(Object.groupBy(reopened.stamps(...all), one => one.tier))
  assert.equal(
    tiers.map(([tier, own]) => `${tier} ${own.length}`),
    ['minute 20160', 'summary 360'],
  )
  reopened.close()
})

test('a full database drops its oldest minutes, and does not fetch them again', () => {
  const bytesMax = 2 ** 20
  const database = open('trends.db', { bytesMax })
  const figures = Array.from({ length: 100 }, (_, id) =>
    figuresOf({ kind: 'volume', id }, { write_bytes: 2 ** 40 }),
  )
  const minutes = Array.from({ length: 400 }, (_, at) => ({
    ...minuteOf(0),
    time_ms: at * minuteMs,
    figures,
  }))
  database.put(minutes)
  const kept = database.stamps(...all).map(one => one.time_ms / minuteMs)
  assert.ok(kept.length > 120 && kept.length < 300, `${kept.length} minutes`)
  assert.equal([kept[0], kept.at(-1)], [399, 400 - kept.length])
  assert.equal(database.lacking(minutes), [])
  database.close()
  assert.ok(statSync(join(dir, 'trends.db')).size <= bytesMax)
})

test('a recorder copies what it has missed or has seen only in part, and nothing else', async () => {
  const [own, other] = [open('own.db'), open('other.db')]
  const callerOf =
    (database: TrendDatabase): CallDatabase =>
    async (method, ...args) =>
      Reflect.apply(database[method], database, args)
  other.put(Array.from({ length: 250 }, (_, at) => minuteOf(at)))
  other.tidy(summaryMs)
  own.put([minuteOf(3, 5), minuteOf(4, 5, 1_000, ['p2', 'p3']), minuteOf(300, 5)])
  const span = { from_ms: all[0], to_ms: all[1] }
  const copy = (budget?: number) =>
    copyPeriods(callerOf(own), query => offerPeriods(callerOf(other), query), span, budget)
  assert.equal(await copy(1), { copied: 120, isComplete: false })
  assert.equal(await copy(), { copied: 130, isComplete: true })
  assert.equal(await copy(), { copied: 0, isComplete: true })
  const minutes = own.between('minute', 2 * minuteMs, 4 * minuteMs, [db])
  assert.equal(ioColumns(minutes, 'hour', db).write_iops, [100, 5, 100])
  assert.is(own.whole('minute', 0)!.names!['volume 1'], 'db')
  own.close()
  other.close()
})

test('the series of release 3.0 carry over, and an omitted volume stays unknown', async () => {
  const space = { raw: 9, policies: { 1: { used: 5, available: 3 } } }
  const totals = [30, 600, 3_000, 9_000, 250, 700]
  const bucket = { start_ms: dayMs, samples: 3, total: totals, is_truncated: true, space }
  const buckets = [{ ...bucket, volumes: { 1: totals }, projects: { 12: totals } }]
  const series = { hour: buckets, day: buckets, month: buckets }
  const file = { version: 1, cluster_id: state.cluster_id, series }
  writeFileSync(join(dir, 'trends.json'), JSON.stringify(file))
  const { trends, stop } = startTrends('trends.db', dayMs + 600_000)
  try {
    for (const range of ['hour', 'day', 'month'] as const) {
      for (const subject of [db, projectSubject('12'), { kind: 'cluster', id: 0 } as const]) {
        const { time_ms, write_iops, read_bytes, write_p99_us } = await trends.io(range, subject)
        assert.equal(
          [time_ms, write_iops, read_bytes, write_p99_us],
          [[dayMs], [200], [1_000], [700]],
        )
      }
      assert.equal((await trends.io(range, { kind: 'volume', id: 2 })).write_iops, [null])
      assert.equal((await trends.space(range))[0]!.usable, [8])
    }
    assert.equal(await trends.writesSince(dayMs), { sinceMs: dayMs, bytes: 90_000, lastMs: dayMs })
    assert.not(existsSync(join(dir, 'trends.json')))
  } finally {
    await stop()
  }
})

test('the database of another cluster is replaced, and that of a newer version is set aside', () => {
  const database = open()
  database.put([minuteOf(1)])
  database.close()
  const foreign = new TrendDatabase(filesOf('trends.db'), 'other')
  assert.is(foreign.oldestMinute(), null)
  foreign.close()
  const newer = new DatabaseSync(join(dir, 'trends.db'))
  newer.exec('PRAGMA user_version = 2')
  newer.close()
  open().close()
  assert.equal(readdirSync(dir), ['trends.db', 'trends.db.v2'])
})

test('a failed save is a warning that ends soon, loses no minute, and a damaged file is begun again', async () => {
  const { trends, clock, loops, stop } = startTrends('missing/trends.db', 49_000)
  try {
    await until('the failure', async () => {
      await clock.pass(10_000)
      // The thread replies in order, so this waits for the save.
      await trends.io('hour', db).catch(() => undefined)
      return loops.failures().length === 1
    })
    mkdirSync(join(dir, 'missing'))
    writeFileSync(join(dir, 'missing/trends.db'), 'this is not a database'.repeat(500))
    await clock.pass(11_000)
    await until('the end of the failure', () => loops.failures().length === 0)
    assert.is((await trends.minute(0, db, null)).seconds, 5)
    const future = await trends.minute(dayMs, db, null).catch(error => error)
    assert.is(future.next, 'choose a time in the past')
    // A time of day would be in another zone than the one that the caller has typed.
    assert.match(future.why, /^it is 23h\d+m ahead of the cluster's time$/)
  } finally {
    await stop()
  }
})

/** Returns a cluster with the projects `shop` and `lab`, in which the volume `db` has another name. */
function stateWith(volumeName: string) {
  let result = threePeers()
  result.volumes.push(makeVolume(1, volumeName))
  // A project of a release before 3.0 has no ID.
  for (const { name, id } of [{ name: 'shop' }, { name: 'lab', id: 7 }]) {
    const project = { name, prefix: `${name}-`, id, policies: null } as Project
    result = withDocument(result, projects.write(result, name, project))
  }
  return result
}

test('the figures of a volume without a recorded owner are hidden from a prefix', () => {
  const figures = figuresOf(db, {})
  const seenBy = (prefix: string | null) => !foreignTo(stateWith('lab-db'), prefix)(figures)
  assert.equal([seenBy(null), seenBy('lab-')], [true, false])
})

test('a project does not get what its volume has done in another project, or under another prefix', async () => {
  const database = new TrendDatabase(filesOf('trends.db'), state.cluster_id)
  for (const [index, name] of ['shop-db', 'other-db', 'lab-old', 'lab-old', 'lab-db'].entries()) {
    const us = name.startsWith('lab-') ? 9_000 : 7_777
    const volumes = { [name]: { iops: 100 + index, us, longestUs: us } }
    database.put([recordMinute(stateWith(name), index, wholeMinute({ volumes }))])
  }
  database.tidy(summaryMs)
  database.close()
  const { trends, stop } = startTrends('trends.db', 10 * minuteMs, 0, stateWith('lab-db'))
  const chart = async (range: 'hour' | 'month', prefix: string | null) =>
    (await trends.io(range, db, prefix)).write_iops
  try {
    assert.equal(await chart('hour', null), [100, 101, 102, 103, 104])
    assert.equal(await chart('hour', 'lab-'), [null, null, 102, 103, 104])
    assert.equal([await chart('month', null), await chart('month', 'lab-')], [[102], [null]])
    const { stats, slowest } = await trends.minute(0, { kind: 'cluster', id: 0 }, 'lab-')
    assert.equal([stats.volumes, stats.total.write.iops, slowest], [[], 0, []])
    const [foreign] = (await trends.minute(0, db, 'lab-')).verdicts
    assert.match(foreign!.summary, 'lab-db had another owner or name then')
    const [own] = (await trends.minute(4 * minuteMs, db, 'lab-')).verdicts
    assert.is(own!.usual_us, 9_009)
  } finally {
    await stop()
  }
})

test('a peer that replies late leaves no gap between the samples', async () => {
  const { trends, clock, stop } = startTrends('trends.db', 54_000, 1_500)
  try {
    // The thread must have started before the clock races ahead.
    await trends.io('hour', db)
    await clock.pass(68_000)
    assert.is((await trends.minute(minuteMs, db, null)).seconds, 60)
  } finally {
    await stop()
  }
})

test('the forecast follows the decline of the available space, and ignores a new disk', () => {
  const spaces: Parameters<typeof forecast>[0][number][] = []
  let at_ms = 0
  const fill = (untilMs: number, raw: number, atStart: number) => {
    for (; at_ms < untilMs; at_ms += 300_000)
      spaces.push({ at_ms, raw, policies: { 1: { used: 0, available: atStart - at_ms / 1_000 } } })
  }
  fill(hourMs / 2, 1, 1e6)
  assert.equal(forecast(spaces, 1), { bytes_per_day: null, full_ms: null })
  fill(2 * dayMs, 1, 1e6)
  assert.equal(forecast(spaces, 1), { bytes_per_day: 86_400, full_ms: 1e9 })
  fill(3 * dayMs, 2, 2e6)
  assert.equal(forecast(spaces, 1), { bytes_per_day: 86_400, full_ms: 2e9 })
})

test('a logical volume is identified by the drives under it', () => {
  const device = (type: string, model: string | null, serial: string | null) => ({
    type,
    model,
    serial,
  })
  const parse = (...blockdevices: object[]) => parseDriveIdentity(JSON.stringify({ blockdevices }))
  const drives = [device('disk', 'ACME 4TB ', 'S1'), device('disk', 'ACME 4TB', 'S2')]
  assert.equal(parse(device('lvm', null, null), ...drives), { model: 'ACME 4TB', serial: 'S1, S2' })
  assert.is(parse(device('disk', null, null)), null)
})

test.run()
