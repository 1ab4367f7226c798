// The latest result of each long test. The journal is committed, so that a run can be continued later or on
// another machine, and docs/internals/long-tests.md is generated from it.
import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Build, Result } from './result.ts'

/** The journal, relative to the repository. It has one `Entry` per line, as JSON. */
export const journalPath = 'test/long-results.jsonl'

/** The generated page, relative to the repository. */
export const tablePath = 'docs/internals/long-tests.md'

/** The folder that keeps the output of long tests, relative to the repository. */
export const outputPath = '.cache/long-tests'

/** What a test ran on, and when. */
export interface Run {
  /** An abbreviated commit ID. It ends in `+` if the sources had uncommitted changes. */
  commit: string
  build: Build
  /** The end of the test in the form of ISO 8601, in UTC. Old entries have only the day. */
  date: string
}

/** The latest result of one test. */
export interface Entry extends Run {
  name: string
  outcome: 'passed' | 'failed' | 'skipped'
  passed: number
  failed: number
  /** The elapsed time. */
  seconds: number
  /** The processor time. Old entries lack it. */
  cpu_seconds?: number
  /** Starts as the first failed case or the reason for a skip. A maintainer replaces it with the cause. */
  note: string
  /** See `Result.inputs`. A pass without it is stale. */
  inputs?: string | undefined
  /** For a skip, the commit on which the test has last passed. */
  last_pass?: string | undefined
}

const introduction = `# Results of the long tests

This table has the latest result of each test of the gate and of the full run that has run. It is generated
from \`${journalPath}\`. [Contributing](../../CONTRIBUTING.md#the-gate-and-the-full-run) describes
how to continue a run or to repeat one test. A commit that ends in \`+\` had uncommitted changes.
The shipped build is that of the packages. A release build has no link-time optimization, and a checked
build has debug assertions. The processor time of a test includes its daemons and guests.

A result may be older than the sources. \`bin/with-node scripts/long-tests.ts --pending\` lists the
tests that have never run, and those whose code has changed since.`

/** Reads and writes the journal of one repository. */
export class Journal {
  readonly #root: string

  constructor(root: string) {
    this.#root = root
  }

  /** Returns the entries by name. The file is read each time, so that a run keeps edited notes. */
  entries(): Map<string, Entry> {
    const path = join(this.#root, journalPath)
    return new Map(existsSync(path) ? readEntries(path).map(entry => [entry.name, entry]) : [])
  }

  /**
   * Replaces the entry of a long test, and rewrites the table. `names` lists all long tests. A result of
   * another name is ignored, and the entries of deleted tests are dropped.
   */
  record(result: Result, run: Run, names: readonly string[]): void {
    if (!names.includes(result.name)) return
    const entries = this.entries()
    entries.set(result.name, successorOf(entries.get(result.name), entryOf(result, run)))
    this.#replace([...entries.values()].filter(entry => names.includes(entry.name)))
    const output = join(outputPath, `${result.name}.txt`)
    if (result.failed > 0) this.#write(output, result.detail)
    else rmSync(join(this.#root, output), { force: true })
  }

  /** Takes over each entry of the journal at `path` that is newer than the own one. */
  merge(path: string): void {
    const entries = this.entries()
    for (const entry of readEntries(path)) {
      const own = entries.get(entry.name)
      if (!own || own.date < entry.date) entries.set(entry.name, entry)
    }
    this.#replace([...entries.values()])
  }

  /** Returns the page in Markdown. It depends only on the journal, so a new test does not change it. */
  table(): string {
    const entries = [...this.entries().values()]
    const totals = ['passed', 'failed', 'skipped'].map(
      outcome => `${entries.filter(entry => entry.outcome === outcome).length} ${outcome}`,
    )
    return [
      introduction,
      '',
      `Of ${entries.length} results: ${totals.join(', ')}.`,
      '',
      '| Test | Result | Cases passed | Seconds | Processor seconds | Commit | Build | Date | Note |',
      '|---|---|--:|--:|--:|---|---|---|---|',
      ...entries.map(row),
      '',
    ].join('\n')
  }

  /** Writes `table()` to its page. */
  writeTable(): void {
    this.#write(tablePath, this.table())
  }

  #replace(entries: Entry[]): void {
    const sorted = entries.toSorted((a, b) => (a.name < b.name ? -1 : 1))
    this.#write(journalPath, sorted.map(entry => `${JSON.stringify(entry)}\n`).join(''))
    this.writeTable()
  }

  /** Replaces the file by a rename, so that an interrupted run leaves it complete. */
  #write(path: string, text: string): void {
    const target = join(this.#root, path)
    mkdirSync(dirname(target), { recursive: true })
    writeFileSync(`${target}.new`, text)
    renameSync(`${target}.new`, target)
  }
}

function readEntries(path: string): Entry[] {
  const lines = readFileSync(path, 'utf8').split('\n')
  return lines.filter(line => line !== '').map(line => JSON.parse(line) as Entry)
}

function entryOf(result: Result, run: Run): Entry {
  const { name, passed, failed } = result
  const seconds = Math.round(result.ms / 1000)
  const counts = { passed, failed, seconds, cpu_seconds: Math.round(result.cpuMs / 1000), ...run }
  if (failed > 0) return { name, outcome: 'failed', ...counts, note: firstFailure(result.detail) }
  const [skip] = result.skipped
  if (skip) return { name, outcome: 'skipped', ...counts, note: skip.reason }
  return { name, outcome: 'passed', ...counts, note: result.coverage ?? '', inputs: result.inputs }
}

/** A skip does not hide the last result: a failure stays, and a pass is noted. */
function successorOf(previous: Entry | undefined, next: Entry): Entry {
  if (!previous || next.outcome !== 'skipped') return next
  if (previous.outcome === 'failed') return previous
  return {
    ...next,
    last_pass: previous.outcome === 'passed' ? previous.commit : previous.last_pass,
  }
}

/** Returns the first case that uvu or Rust reports as failed, or else the last line of the output. */
function firstFailure(output: string): string {
  const match = /^ +FAIL +(.+)$/m.exec(output) ?? /^test (\S+) \.\.\. FAILED$/m.exec(output)
  return (match?.[1] ?? output.trimEnd().split('\n').at(-1)!).replace(/\s+/g, ' ').trim()
}

function row(entry: Entry): string {
  const { name, outcome, passed, failed, seconds, commit, build, date } = entry
  const test = `\`${name.replace(/\.(long|timed)\.test\.ts/, '')}\``
  const lastPass = entry.last_pass ? ` (passed on ${entry.last_pass})` : ''
  const result = outcome === 'failed' ? '**failed**' : outcome + lastPass
  const cases = `${passed} of ${passed + failed}`
  const note = entry.note.replace(/[|<]/g, '\\$&')
  const times = [seconds, entry.cpu_seconds ?? '']
  const cells = [test, result, cases, ...times, commit, build, date.slice(0, 10), note]
  return `| ${cells.join(' | ')} |`
}
