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
  /** The day in UTC, as YYYY-MM-DD. */
  date: string
}

interface Entry extends Run {
  name: string
  outcome: 'passed' | 'failed' | 'skipped'
  passed: number
  failed: number
  seconds: number
  /** Starts as the first failed case or the reason for a skip. A maintainer replaces it with the cause. */
  note: string
  /** See `Result.inputs`. A pass without it is stale. */
  inputs?: string | undefined
  /** For a skip, the commit on which the test has last passed. */
  last_pass?: string | undefined
}

/** Why a long test has to run. `stale` means that it has passed, but with other inputs. */
export type Reason = 'missing' | 'failed' | 'skipped' | 'stale'

const introduction = `# Results of the long tests

This table has the latest result of each test of the long tier. It is generated from
\`${journalPath}\`. [Contributing](../../CONTRIBUTING.md#recording-the-long-tier) describes
how to continue a run or to repeat one test. A commit that ends in \`+\` had uncommitted changes.
A checked build has debug assertions and little optimization.

A result may be older than the sources. \`bin/with-node scripts/long-tests.ts --pending\` lists the
tests whose inputs have changed since.`

/** Reads and writes the journal of one repository. */
export class Journal {
  readonly #root: string
  readonly #names: readonly string[]

  /** `names` lists all long tests, as their results name them, in the order of the table. */
  constructor(root: string, names: readonly string[]) {
    this.#root = root
    this.#names = names
  }

  /** Returns undefined if the latest run of the test has passed with inputs that have one of `digests`. */
  whyPending(name: string, digests: readonly string[]): Reason | undefined {
    const entry = this.#read().get(name)
    if (!entry) return 'missing'
    if (entry.outcome !== 'passed') return entry.outcome
    return entry.inputs !== undefined && digests.includes(entry.inputs) ? undefined : 'stale'
  }

  /** Returns the duration of the test's latest run, if it has run. */
  secondsOf(name: string): number | undefined {
    return this.#read().get(name)?.seconds
  }

  /** Replaces the entry of a long test, and rewrites the table. Other results are ignored. */
  record(result: Result, run: Run): void {
    if (!this.#names.includes(result.name)) return
    const entries = this.#read()
    entries.set(result.name, successorOf(entries.get(result.name), entryOf(result, run)))
    const kept = this.#names.flatMap(name => entries.get(name) ?? [])
    this.#write(journalPath, kept.map(entry => `${JSON.stringify(entry)}\n`).join(''))
    const output = join(outputPath, `${result.name}.txt`)
    if (result.failed > 0) this.#write(output, result.detail)
    else rmSync(join(this.#root, output), { force: true })
    this.writeTable()
  }

  /** Returns the page in Markdown. It has a row for every long test, whether it has run or not. */
  table(): string {
    const entries = this.#read()
    const outcomes = this.#names.map(name => entries.get(name)?.outcome ?? 'not run')
    const totals = ['passed', 'failed', 'skipped', 'not run'].map(
      outcome => `${outcomes.filter(one => one === outcome).length} ${outcome}`,
    )
    return [
      introduction,
      '',
      `Of ${this.#names.length} tests: ${totals.join(', ')}.`,
      '',
      '| Test | Result | Cases passed | Seconds | Commit | Build | Date | Note |',
      '|---|---|--:|--:|---|---|---|---|',
      ...this.#names.map(name => row(name, entries.get(name))),
      '',
    ].join('\n')
  }

  /** Writes `table()` to its page. */
  writeTable(): void {
    this.#write(tablePath, this.table())
  }

  /** The file is read each time, so that notes which are edited during a run are kept. */
  #read(): Map<string, Entry> {
    const path = join(this.#root, journalPath)
    const lines = existsSync(path) ? readFileSync(path, 'utf8').split('\n') : []
    const entries = lines.filter(line => line !== '').map(line => JSON.parse(line) as Entry)
    return new Map(entries.map(entry => [entry.name, entry]))
  }

  /** Replaces the file by a rename, so that an interrupted run leaves it complete. */
  #write(path: string, text: string): void {
    const target = join(this.#root, path)
    mkdirSync(dirname(target), { recursive: true })
    writeFileSync(`${target}.new`, text)
    renameSync(`${target}.new`, target)
  }
}

function entryOf(result: Result, run: Run): Entry {
  const { name, passed, failed } = result
  const counts = { passed, failed, seconds: Math.round(result.ms / 1000), ...run }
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

function row(name: string, entry: Entry | undefined): string {
  const test = `\`${name.replace(/\.(long|timed)\.test\.ts$/, '')}\``
  if (!entry) return `| ${test} | not run | | | | | | |`
  const { outcome, passed, failed, seconds, commit, build, date } = entry
  const lastPass = entry.last_pass ? ` (passed on ${entry.last_pass})` : ''
  const result = outcome === 'failed' ? '**failed**' : outcome + lastPass
  const cases = `${passed} of ${passed + failed}`
  const note = entry.note.replace(/[|<]/g, '\\$&')
  return `| ${[test, result, cases, seconds, commit, build, date, note].join(' | ')} |`
}
