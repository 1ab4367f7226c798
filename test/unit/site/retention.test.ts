// Tests which backups a schedule keeps, and the order of chains.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { nextPeriodMs } from '../../../src/common/calendar.ts'
import { timeStamp } from '../../../src/common/names.ts'
import { parseBackupRetention } from '../../../src/common/retention.ts'
import type { Entry } from '../../../src/services/protection/backups/format/catalog.ts'
import {
  isFrom,
  type Manifest,
  nextChain,
  parseManifest,
} from '../../../src/services/protection/backups/format/layout.ts'
import {
  defaultFullEveryMs,
  expiredBackups,
  expiredPositions,
  keptBackups,
  mayGrow,
  type RetentionRules,
  recordedRules,
} from '../../../src/services/protection/backups/history/retention.ts'

const test = suite('backup retention')
const dayMs = 86_400_000
const startMs = Date.parse('2030-01-03T00:00:00Z')

/** A target with the daily backups of one volume. */
class History {
  entries: (Entry & { day: number })[] = []
  schedules: RetentionRules[]
  readonly #chainLength: number

  constructor(keepDays: number, chainLength: number, more: Partial<RetentionRules> = {}) {
    this.schedules = [{ every_ms: dayMs, keep_ms: keepDays * dayMs, ...more }]
    this.#chainLength = chainLength
  }

  get days(): number[] {
    return this.entries.map(one => one.day)
  }

  /** Takes a backup on each of `days`, and applies the retention after it. */
  backUp(days: number[], fields: Partial<Entry> = {}): this {
    for (const day of days) {
      const name = `backup-${timeStamp(startMs + day * dayMs)}-0000`
      const last = this.entries.at(-1)
      const position =
        last && last.sequence + 1 < this.#chainLength
          ? { chain: last.chain, sequence: last.sequence + 1 }
          : {
              chain: nextChain(this.entries, 'a'.repeat(32), { name, identity: '0000' }),
              sequence: 0,
            }
      const known = { isIntact: true, isPinned: false, verifiedMs: null, restoredMs: null }
      const trust = { lineage: null, versions: [], isSigned: false, doubt: null, isVoid: false }
      const entry = { volume: 'db', snapshot: name, manifest: {} as Manifest, day, ...position }
      this.entries.push({ ...entry, ...known, ...trust, ...fields })
      const older = [...new Set(this.entries.map(one => one.chain))].slice(0, -1)
      for (const start of expiredPositions('db', older, this.entries, this.schedules))
        this.entries = this.entries.filter(
          one => one.chain !== start.chain || one.sequence < start.sequence,
        )
    }
    return this
  }
}

const range = (first: number, last: number) =>
  Array.from({ length: last - first + 1 }, (_, at) => first + at)

test('every backup is kept for the whole time, with those that it builds on', () => {
  assert.equal(new History(5, 1).backUp(range(0, 20)).days, range(16, 20))
  assert.equal(new History(5, 4).backUp(range(0, 20)).days, range(16, 20))
  assert.equal(new History(6, 4).backUp(range(0, 20)).days, range(12, 20))
})

test('the backups of a schedule that has ended stay until they are older than its retention', () => {
  const recording = ({ schedules }: History) => ({
    manifest: { retention: recordedRules(schedules) } as Manifest,
  })
  const short = { name: 'all', every_ms: dayMs, keep_ms: 2 * dayMs }
  // Only the last backup has the record if release 1.0 has taken the others, and it then stays with them.
  for (const [firstRecorded, expected] of [
    [0, [11, 18, 25]],
    [30, [11, 18, 25, 30]],
  ] as const) {
    const history = new History(2, 1, { tiers: [[7 * dayMs, 4]] })
    history.backUp(range(0, firstRecorded - 1)).schedules.push(short)
    history.backUp(range(firstRecorded, 30), recording(history)).schedules.shift()
    assert.equal(history.backUp(range(31, 40), recording(history)).days, [...expected, 38, 39, 40])
    assert.equal(history.backUp(range(41, 60), recording(history)).days, [58, 59, 60])
  }
})

test('a schedule that is shortened does not keep its earlier retention', () => {
  const history = new History(9, 1, { name: 'all' })
  history.backUp(range(0, 9), {
    manifest: { retention: recordedRules(history.schedules) } as Manifest,
  })
  history.schedules[0]!.keep_ms = 2 * dayMs
  assert.equal(history.backUp([10]).days, [8, 9, 10])
})

test('a pause or a clock that jumps ahead counts as one interval', () => {
  assert.equal(new History(5, 1).backUp([...range(0, 9), 900]).days, [...range(6, 9), 900])
})

test('a clock that is set back neither reorders the backups nor keeps them for ever', () => {
  const history = new History(3, 1).backUp([900, 901, 0, 1])
  const chains = history.entries.map(one => one.chain)
  assert.equal(chains.toSorted(), chains)
  assert.equal(history.backUp([2]).days, [0, 1, 2])
})

test('many backups in one interval push no older one out', () => {
  const { days } = new History(3, 1).backUp([0, 1, 2, 2.1, 2.2, 2.3, 2.4])
  assert.equal(days.slice(0, 2), [0, 1])
})

test('a minimum is always kept, and damaged backups do not count', () => {
  assert.equal(new History(1, 1).backUp(range(0, 9)).days, [7, 8, 9])
  const history = new History(1, 1).backUp(range(0, 3)).backUp(range(4, 9), { isIntact: false })
  // The newest three stay too, because their damage may be feigned.
  assert.equal(history.days, [1, 2, 3, 7, 8, 9])
})

test('feigned damage and forged backups together displace no backup', () => {
  const forgeries: Partial<Entry>[] = [{ manifest: null, isIntact: false }, { doubt: 'unsigned' }]
  for (const [isSigned, forged] of [
    ...forgeries.map(one => [false, one] as const),
    [true, {}] as const,
  ]) {
    const history = new History(2, 1).backUp(range(0, 2), { isSigned, isIntact: false })
    assert.equal(history.backUp(range(3, 9), forged).days.slice(0, 3), [0, 1, 2])
  }
})

test('each tier keeps the first backup of its periods, and a chain loses its unneeded end', () => {
  const { keep_ms, tiers } = parseBackupRetention('2d,3w,3mo', dayMs)
  const rules = { keep_ms, tiers: tiers.map((one): [number, number] => [one.period_ms, one.count]) }
  // Day 4 is a Monday, and the days 29 and 57 begin a month.
  assert.equal(
    new History(0, 1, rules).backUp(range(0, 80)).days,
    [0, 29, 57, 60, 67, 74, 78, 79, 80],
  )
  assert.equal(
    new History(0, 10, rules).backUp(range(0, 80)).days.slice(0, 6),
    [0, 20, 21, 22, 23, 24],
  )
})

test('a pinned backup stays with its base, and the minimum can be chosen', () => {
  const history = new History(1, 3, { keep_min: 4 }).backUp([0]).backUp([1], { isPinned: true })
  assert.equal(history.backUp(range(2, 12)).days, [0, 1, 9, 10, 11, 12])
})

test('an abandoned attempt is deleted', () => {
  const rules = { every_ms: dayMs, keep_ms: dayMs }
  assert.equal(expiredPositions('db', ['c'], [], [rules]), [
    { volume: 'db', chain: 'c', sequence: 0 },
  ])
})

test('a backup stays while any schedule keeps it, and a tier keeps the first of a group too', () => {
  const grouped = { manifest: { group_size: 2 } as Entry['manifest'] }
  const { entries } = new History(99, 1).backUp([0]).backUp([1, 2], grouped).backUp([7, 8, 9])
  const daily = { every_ms: dayMs, keep_ms: dayMs, keep_min: 1 }
  const weekly: RetentionRules = { ...daily, tiers: [[7 * dayMs, 2]] }
  const days = (...all: RetentionRules[]) =>
    entries.filter(one => keptBackups(entries, all).has(one)).map(one => one.day)
  assert.equal(days(daily), [9])
  assert.equal(days(daily, weekly), [0, 1, 7, 9])
})

/**
 * Backs a volume of 100 bytes up at each local midnight of a year, with `--keep 7d,4w,12mo`. Returns the local
 * dates that are listed, and the bytes that are stored and that were uploaded.
 */
function simulateYear(first: string, time_zone: string, changedBytes: number) {
  const { keep_ms, tiers } = parseBackupRetention('7d,4w,12mo', dayMs)
  const pairs = tiers.map((one): [number, number] => [one.period_ms, one.count])
  const rules = { every_ms: dayMs, keep_ms, tiers: pairs, time_zone }
  const schedules = [{ ...rules, full_every_ms: defaultFullEveryMs(rules), limit: null }]
  const template = new History(1, 1).backUp([0]).entries[0]!
  let all: Entry[] = []
  for (let day = 0, nextMs = Date.parse(first); day < 365; day++) {
    const snapshot = `backup-${timeStamp(nextMs)}-0000`
    const links = all.filter(one => one.chain === all.at(-1)!.chain).map(one => one.manifest!)
    const grows = day > 0 && mayGrow(links, { nextMs, gapMs: dayMs }, schedules)
    const chain = grows ? all.at(-1)!.chain : nextChain(all, 'a', { name: snapshot, identity: '' })
    const manifest = {
      stored_bytes: grows ? changedBytes : 100,
      taken_at: new Date(nextMs).toISOString(),
      retention: recordedRules(schedules),
    } as Manifest
    all.push({ ...template, snapshot, chain, sequence: grows ? links.length : 0, manifest })
    nextMs = nextPeriodMs({ every_ms: dayMs, at: null, time_zone }, nextMs)
  }
  const bytes = () => all.reduce((sum, one) => sum + one.manifest!.stored_bytes, 0)
  const uploaded = bytes()
  for (const start of expiredPositions('db', [...new Set(all.map(e => e.chain))], all, schedules))
    all = all.filter(one => !isFrom(one, start))
  const expired = expiredBackups(all)
  const listed = all
    .filter(one => !expired.has(one))
    .map(one => new Date(one.manifest!.taken_at).toLocaleDateString('sv', { timeZone: time_zone }))
  return { listed, stored: bytes(), uploaded }
}

test('after a year, the list has exactly the days, Mondays and months of its time zone', () => {
  const months = range(4, 12).map(month => `2030-${String(month).padStart(2, '0')}-01`)
  const days = ['01-01', '02-01', '02-17', '02-24', '03-01', '03-03']
  const last = range(8, 14).map(day => `03-${String(day).padStart(2, '0')}`)
  const calendar = [...months, ...[...days, ...last].map(day => `2031-${day}`)]
  for (const [first, zone] of [
    ['2030-03-15T00:00:00Z', 'UTC'],
    ['2030-03-15T00:00:00+13:00', 'Pacific/Auckland'],
  ] as const) {
    const { listed, stored, uploaded } = simulateYear(first, zone, 1)
    assert.equal(listed, calendar)
    // Release 1.1 stores at least 1,233 bytes.
    assert.ok(stored <= 616 && uploaded <= 616, `${stored} stored, ${uploaded} uploaded`)
  }
})

test('a volume that changes fast gets a full backup for each month, which holds no increments', () => {
  const { stored } = simulateYear('2030-03-15T00:00:00Z', 'UTC', 10)
  assert.ok(stored <= 12 * 100 + 500, `${stored} stored`)
})

test('a manifest with an unknown time zone is invalid', () => {
  const id = { volume: 'db', chain: 'c', sequence: 0, snapshot: 's' }
  const fields = { format: 1, identity: 'a'.repeat(32), from: null, size: 1, stored_bytes: 1 }
  const more = { block_size: 512, cluster: 'c', taken_at: '2030-01-01T00:00:00Z' }
  const parse = (time_zone: string) => {
    const retention = [{ every_ms: dayMs, keep_ms: dayMs, time_zone }]
    return parseManifest(JSON.stringify({ ...id, ...fields, ...more, retention }), id) !== null
  }
  assert.equal(['Asia/Tokyo', 'Mars/Olympus'].map(parse), [true, false])
})

test('a snapshot that is stored twice counts once towards the minimum', () => {
  const repeated = { manifest: { identity: 'same' } as Manifest }
  const history = new History(1, 1, { keep_min: 3 }).backUp([1, 2]).backUp([3, 3], repeated)
  assert.equal(history.days, [1, 2, 3, 3])
  assert.equal(history.backUp([4, 5, 6]).days, [4, 5, 6])
})

test('a backup whose snapshot an outage has delayed is kept for the period of that snapshot', () => {
  const manifest = { taken_at: new Date(startMs + 9 * dayMs).toISOString() } as Manifest
  const history = new History(4, 1).backUp([1], { manifest }).backUp(range(9, 12))
  assert.equal(history.days, [1, ...range(9, 12)])
  assert.equal(history.backUp([13]).days, range(10, 13))
})

test('a weekly backup keeps its place when the time of day or the zone changes', () => {
  for (const change of [{ at: '03:00' }, { time_zone: 'America/New_York' }]) {
    const history = new History(2, 1, { name: 'all', tiers: [[7 * dayMs, 4]] })
    const backUp = (days: number[]) =>
      history.backUp(days, {
        manifest: { retention: recordedRules(history.schedules) } as Manifest,
      }).days
    // Day 4 is a Monday, whose midnight belongs to the week of day 0 after the change.
    assert.equal(backUp(range(0, 15)), [0, 4, 11, 13, 14, 15])
    Object.assign(history.schedules[0]!, change)
    assert.equal(backUp([16]).slice(0, 3), [0, 4, 11])
    assert.equal(backUp(range(17, 50)), [26, 33, 40, 47, 48, 49, 50])
  }
})

test.run()
