// Stores the recorded periods in the SQLite file `trends.db`, and bounds its size
// (docs/internals/formats/peer.md). All calls block, so only the thread of database-main.ts makes them.
import { existsSync, readFileSync, renameSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { DatabaseSync, type SQLInputValue, type StatementSync } from 'node:sqlite'
import { carriedPeriods } from './carry-over.ts'
import {
  type Figures,
  figureNames,
  keyOf,
  type Period,
  type Stamp,
  type Subject,
  subjectKinds,
  summaryMs,
  summaryOf,
  type Tier,
  tiers,
} from './period.ts'

/** Where the recording is kept. */
export interface TrendFiles {
  path: string
  /** The file of release 3.0, whose figures are carried over. */
  oldPath: string
  /** The greatest size of the database. The default is `databaseBytesMax`. */
  bytesMax?: number
}

/** The greatest size of the database. Two weeks of 1,000 busy volumes fit into it. */
export const databaseBytesMax = 2 * 2 ** 30
/** The size that it may always have, which holds hours of a small cluster. */
const bytesMin = 4 * 2 ** 20
/** The free space that it leaves: the smaller of the two, and twice that at which the status warns. */
const leftFree = { bytes: 2 * 2 ** 30, share: 0.1 }
/** More than a row of figures and its name take. */
const rowBytesMax = 250
/**
 * How many periods are kept: two weeks of minutes, and 30 days of summaries. They are counted, because
 * by their age, a clock that jumps ahead would delete all of them.
 */
const periodsKept = { minute: 14 * 1_440, summary: 30 * 12 }
const version = 1
const [minute, summary] = [tiers.indexOf('minute'), tiers.indexOf('summary')]

// Each key begins with the time, so that a new minute is appended, and dirties few pages.
const schema = `
  CREATE TABLE IF NOT EXISTS cluster (id TEXT NOT NULL);
  CREATE TABLE IF NOT EXISTS periods (
    tier INT, time_ms INT, seconds REAL, coverage INT, is_truncated INT, space TEXT,
    PRIMARY KEY (tier, time_ms)) WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS figures (
    tier INT, time_ms INT, kind INT, id INT, ${figureNames.map(name => `${name} INT`).join(', ')},
    PRIMARY KEY (tier, time_ms, kind, id)) WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS details (time_ms INTEGER PRIMARY KEY, json TEXT);
  CREATE TABLE IF NOT EXISTS names (subject TEXT PRIMARY KEY, name TEXT, time_ms INT) WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS dropped (tier INTEGER PRIMARY KEY, time_ms INT);
  PRAGMA user_version = ${version};`

const selectPeriods = 'SELECT time_ms, seconds, coverage, is_truncated, space FROM periods'
const selectFigures = `SELECT kind, id, ${figureNames.join(', ')} FROM figures WHERE tier = ? AND time_ms = ?`
const insertFigures = `INSERT INTO figures VALUES (?, ?, ?, ?${', ?'.repeat(figureNames.length)})`
// A name is written again only now and then, so that a minute does not rewrite the whole table.
const upsertName = `INSERT INTO names VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET name = ?2, time_ms = ?3
  WHERE ?3 > time_ms AND (name <> ?2 OR ?3 > time_ms + ${summaryMs})`

type PeriodRow = Pick<Period, 'time_ms' | 'seconds' | 'coverage'> & {
  is_truncated: number
  space: string | null
}

/** The recording of one cluster. Its methods throw the errors of SQLite. */
export class TrendDatabase {
  readonly #files: TrendFiles
  readonly #db: DatabaseSync
  readonly #statements = new Map<string, StatementSync>()

  /**
   * Opens or creates the database. That of another cluster is deleted, and that of a newer version
   * renamed.
   */
  constructor(files: TrendFiles, clusterId: string) {
    this.#files = files
    this.#db = openFor(files.path, clusterId)
    if (!existsSync(files.oldPath)) return
    try {
      this.put(carriedPeriods(readFileSync(files.oldPath, 'utf8'), clusterId))
      rmSync(files.oldPath)
    } catch (thrown) {
      this.close()
      throw thrown
    }
  }

  close(): void {
    this.#db.close()
  }

  /** Stores each period, unless a more complete version of it is stored. The oldest ones make room. */
  put(periods: readonly Period[]): void {
    const limit = this.#sizeLimit()
    for (const period of periods) {
      if (period.coverage < this.#coverageOf(period)) continue
      const details = period.details ? JSON.stringify(period.details) : null
      const needed = period.figures.length * rowBytesMax + 2 * (details?.length ?? 0) + 32_768
      while (this.#usedBytes() + needed > limit && this.#dropOldest());
      this.#transaction(() => this.#insert(period, details))
    }
  }

  /** Returns a period with all that it has, or null. */
  whole(tier: Tier, timeMs: number): Period | null {
    const [period] = this.at(tier, [timeMs], null)
    if (!period) return null
    period.names = {}
    for (const key of period.figures.map(keyOf)) {
      const name = this.#value<string>('SELECT name FROM names WHERE subject = ?', key)
      if (name !== undefined) period.names[key] = name
    }
    if (tier !== 'minute') return period
    const json = this.#value<string>('SELECT json FROM details WHERE time_ms = ?', timeMs)
    return json === undefined ? period : { ...period, details: JSON.parse(json) }
  }

  /**
   * Returns the periods that begin at `times`, with the figures of `subjects`, or with null all
   * figures.
   */
  at(tier: Tier, times: readonly number[], subjects: readonly Subject[] | null): Period[] {
    const sql = `${selectPeriods} WHERE tier = ? AND time_ms = ?`
    const rows = times.flatMap(time => this.#rows<PeriodRow>(sql, tiers.indexOf(tier), time))
    return rows.map(row => this.#periodOf(tier, row, subjects))
  }

  /**
   * Returns the periods that begin from `fromMs` to `toMs`, oldest first, with the figures of
   * `subjects`.
   */
  between(tier: Tier, fromMs: number, toMs: number, subjects: readonly Subject[]): Period[] {
    const sql = `${selectPeriods} WHERE tier = ? AND time_ms BETWEEN ? AND ? ORDER BY time_ms`
    const rows = this.#rows<PeriodRow>(sql, tiers.indexOf(tier), fromMs, toMs)
    return rows.map(row => this.#periodOf(tier, row, subjects))
  }

  /** Returns the start of the oldest recorded minute, or null. */
  oldestMinute(): number | null {
    return (
      this.#value<number | null>('SELECT min(time_ms) FROM periods WHERE tier = ?', minute) ?? null
    )
  }

  /**
   * Lists the periods of all tiers that begin from `fromMs` to `toMs`, newest first within each
   * tier.
   */
  stamps(fromMs: number, toMs: number): Stamp[] {
    const sql = `SELECT time_ms, coverage FROM periods WHERE tier = ? AND time_ms BETWEEN ? AND ?
      ORDER BY time_ms DESC`
    return tiers.flatMap((tier, index) =>
      this.#rows<Omit<Stamp, 'tier'>>(sql, index, fromMs, toMs).map(row => ({ tier, ...row })),
    )
  }

  /** Returns those of another recorder's periods that are missing here, or clearly more complete. */
  lacking(offered: readonly Stamp[]): Stamp[] {
    const sql = 'SELECT time_ms FROM dropped WHERE tier = ?'
    const dropped = new Map(tiers.map((tier, index) => [tier, this.#value<number>(sql, index)]))
    // The recorders never measure exactly the same time.
    const isBetter = (one: Stamp) => one.coverage > 1.05 * this.#coverageOf(one)
    return offered.filter(one => one.time_ms > (dropped.get(one.tier) ?? -1) && isBetter(one))
  }

  /** Brings the summaries that end by `untilMs` up to date, and drops the periods that are too old. */
  tidy(untilMs: number): void {
    const sql = `SELECT time_ms / ${summaryMs} * ${summaryMs} AS time_ms, sum(coverage) AS coverage
      FROM periods WHERE tier = ? GROUP BY 1`
    for (const { time_ms, coverage } of this.#rows<Omit<Stamp, 'tier'>>(sql, minute)) {
      const isOutdated = coverage > this.#coverageOf({ tier: 'summary', time_ms })
      if (isOutdated && time_ms + summaryMs <= untilMs)
        this.put([summaryOf(time_ms, this.#minutesFrom(time_ms))])
    }
    for (const tier of ['minute', 'summary'] as const) {
      const excess = 'SELECT time_ms FROM periods WHERE tier = ? ORDER BY 1 DESC LIMIT -1 OFFSET ?'
      const index = tiers.indexOf(tier)
      for (const { time_ms } of this.#rows<PeriodRow>(excess, index, periodsKept[tier]))
        this.#drop(index, time_ms)
    }
    const carried = `SELECT tier, time_ms FROM periods
      WHERE tier > ?1 AND time_ms <= (SELECT time_ms FROM dropped WHERE tier = ?1) + ${summaryMs}`
    for (const row of this.#rows<{ tier: number; time_ms: number }>(carried, summary))
      this.#drop(row.tier, row.time_ms)
    this.#run('DELETE FROM names WHERE time_ms < ?', (this.oldestMinute() ?? 0) - 2 * summaryMs)
  }

  /** Yields the minutes of one summary singly, because together they can be large. */
  *#minutesFrom(startMs: number): Iterable<Period> {
    for (const { time_ms } of this.between('minute', startMs, startMs + summaryMs - 1, []))
      yield* this.at('minute', [time_ms], null)
  }

  #periodOf(tier: Tier, row: PeriodRow, subjects: readonly Subject[] | null): Period {
    const key = [tiers.indexOf(tier), row.time_ms]
    const ofSubject = ({ kind, id }: Subject) =>
      this.#arrays(
        `${selectFigures} AND kind = ? AND id = ?`,
        ...key,
        subjectKinds.indexOf(kind),
        id,
      )
    const rows = subjects ? subjects.flatMap(ofSubject) : this.#arrays(selectFigures, ...key)
    const figures = rows.map(values => {
      const one = { kind: subjectKinds[values[0]!], id: values[1] } as Figures
      for (const [index, name] of figureNames.entries()) one[name] = values[index + 2]!
      return one
    })
    const space = row.space === null ? null : JSON.parse(row.space)
    return { ...row, tier, figures, space, is_truncated: row.is_truncated === 1 }
  }

  #insert(period: Period, details: string | null): void {
    const { time_ms, seconds, coverage, is_truncated, space, figures, names = {} } = period
    const tier = tiers.indexOf(period.tier)
    this.#delete(tier, time_ms)
    const values = [seconds, coverage, Number(is_truncated), space && JSON.stringify(space)]
    this.#run('INSERT INTO periods VALUES (?, ?, ?, ?, ?, ?)', tier, time_ms, ...values)
    // Rows that arrive in the order of their key fill each page.
    const kindOf = (one: Figures) => subjectKinds.indexOf(one.kind)
    for (const one of figures.toSorted((a, b) => kindOf(a) - kindOf(b) || (a.id < b.id ? -1 : 1)))
      this.#run(
        insertFigures,
        tier,
        time_ms,
        kindOf(one),
        one.id,
        ...figureNames.map(name => one[name]),
      )
    if (details !== null) this.#run('INSERT INTO details VALUES (?, ?)', time_ms, details)
    for (const [key, name] of Object.entries(names)) this.#run(upsertName, key, name, time_ms)
  }

  #delete(tier: number, timeMs: number): void {
    for (const table of ['periods', 'figures'])
      this.#run(`DELETE FROM ${table} WHERE tier = ? AND time_ms = ?`, tier, timeMs)
    if (tier === minute) this.#run('DELETE FROM details WHERE time_ms = ?', timeMs)
  }

  /** Deletes a period, and notes that it must not be fetched from another recorder again. */
  #drop(tier: number, timeMs: number): void {
    const note =
      'INSERT INTO dropped VALUES (?1, ?2) ON CONFLICT DO UPDATE SET time_ms = max(time_ms, ?2)'
    this.#transaction(() => {
      this.#delete(tier, timeMs)
      this.#run(note, tier, timeMs)
    })
  }

  /**
   * Drops the oldest minute, or if only two hours of those are left, the oldest period. False if
   * there is none.
   */
  #dropOldest(): boolean {
    const hasSpare = this.#value('SELECT 1 FROM periods WHERE tier = ? LIMIT 1 OFFSET 120', minute)
    const sql = `SELECT tier, time_ms FROM periods ${hasSpare ? `WHERE tier = ${minute}` : ''}
      ORDER BY time_ms LIMIT 1`
    const [oldest] = this.#rows<{ tier: number; time_ms: number }>(sql)
    if (oldest) this.#drop(oldest.tier, oldest.time_ms)
    return oldest !== undefined
  }

  /**
   * On a disk that is nearly full, the file stops growing, and reuses the pages of its oldest
   * periods.
   */
  #sizeLimit(): number {
    const { bsize, blocks, bavail } = statfsSync(dirname(this.#files.path))
    const spare = bavail * bsize - Math.min(leftFree.bytes, leftFree.share * blocks * bsize)
    const allowed = Math.max(bytesMin, this.#pragmaBytes('page_count') + Math.max(0, spare))
    return Math.min(allowed, this.#files.bytesMax ?? databaseBytesMax)
  }

  #usedBytes(): number {
    return this.#pragmaBytes('page_count') - this.#pragmaBytes('freelist_count')
  }

  #pragmaBytes(name: string): number {
    return this.#value<number>(`PRAGMA ${name}`)! * this.#value<number>('PRAGMA page_size')!
  }

  /** Returns -1 for a period that is not stored. */
  #coverageOf({ tier, time_ms }: Omit<Stamp, 'coverage'>): number {
    const sql = 'SELECT coverage FROM periods WHERE tier = ? AND time_ms = ?'
    return this.#value<number>(sql, tiers.indexOf(tier), time_ms) ?? -1
  }

  #transaction(work: () => void): void {
    this.#db.exec('BEGIN')
    try {
      work()
      this.#db.exec('COMMIT')
    } finally {
      if (this.#db.isTransaction) this.#db.exec('ROLLBACK')
    }
  }

  #prepared(sql: string, returnArrays: boolean): StatementSync {
    if (!this.#statements.has(sql)) this.#statements.set(sql, this.#db.prepare(sql))
    const statement = this.#statements.get(sql)!
    statement.setReturnArrays(returnArrays)
    return statement
  }

  #run(sql: string, ...values: SQLInputValue[]): void {
    this.#prepared(sql, false).run(...values)
  }

  #rows<T>(sql: string, ...values: SQLInputValue[]): T[] {
    return this.#prepared(sql, false).all(...values) as T[]
  }

  #arrays<T = number>(sql: string, ...values: SQLInputValue[]): T[][] {
    return this.#prepared(sql, true).all(...values) as unknown as T[][]
  }

  #value<T>(sql: string, ...values: SQLInputValue[]): T | undefined {
    return this.#arrays<T>(sql, ...values)[0]?.[0]
  }
}

/** Deletes a database that is not open. */
export function deleteDatabase(path: string): void {
  for (const file of [`${path}-wal`, path]) rmSync(file, { force: true })
}

function openFor(path: string, clusterId: string): DatabaseSync {
  // SQLite would let every user read the file.
  writeFileSync(path, '', { flag: 'a', mode: 0o600 })
  const db = new DatabaseSync(path)
  let found: number
  try {
    // With the exclusive lock, the log needs no shared memory. A power cut may lose the last minutes.
    db.exec(`PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
      PRAGMA wal_autocheckpoint = 256; PRAGMA journal_size_limit = ${2 ** 20}; PRAGMA temp_store = MEMORY`)
    found = Number(db.prepare('PRAGMA user_version').get()!.user_version)
    if (found < version) db.exec(`BEGIN; ${schema} COMMIT`)
    if (found <= version && belongsTo(db, clusterId)) return db
  } catch (thrown) {
    db.close()
    throw thrown
  }
  db.close()
  if (found > version) renameSync(path, `${path}.v${found}`)
  deleteDatabase(path)
  return openFor(path, clusterId)
}

/** Returns whether the database is that of the cluster. A new one becomes so. */
function belongsTo(db: DatabaseSync, clusterId: string): boolean {
  const owner = db.prepare('SELECT id FROM cluster').get()?.id
  if (owner === undefined) db.prepare('INSERT INTO cluster VALUES (?)').run(clusterId)
  return (owner ?? clusterId) === clusterId
}
