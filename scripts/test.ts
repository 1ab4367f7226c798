// Entry point of the test runner. It runs the stages of one tier, prints one line per test file or
// crate, and ends with the line `N passed, N failed` (followed by `, N skipped` if any were).
import { execFileSync } from 'node:child_process'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { Background } from './testing/background.ts'
import { openCache } from './testing/inputs/cache.ts'
import { testEnvironment } from './testing/inputs/machine.ts'
import { endTestsOnInterruption } from './testing/interruption.ts'
import { Journal, journalPath, outputPath, tablePath } from './testing/journal.ts'
import { LongPlan } from './testing/long-plan.ts'
import { pendingTests, recordingWarnings } from './testing/pending.ts'
import { Pool, widthFor } from './testing/pool.ts'
import { detailTail, line, type Result, summary, withoutSkips } from './testing/result.ts'
import {
  allStages,
  describeLongTests,
  longTests,
  type Reuse,
  type Stage,
} from './testing/stages.ts'
import { includesTier, type Tier } from './testing/tiers.ts'

const root = join(import.meta.dirname, '..')

interface Selection {
  stage: Stage
  filter: string | undefined
}

interface Options {
  only?: string
  addon?: string
  all: boolean
  fast: boolean
  long: boolean
  record: boolean
  resume: boolean
  help: boolean
}

function usage(stages: Stage[]): string {
  return `Runs the tests. The exit status is 1 if any test fails.

  scripts/test [--fast | --long] [--only STAGE[:FILTER],...] [--all] [--record | --resume] [--addon BUILD]

  --fast    skip simulations, real clusters and guests (npm run test:fast)
  --long    add the tests that depend on timing or take hours (npm run test:long)
  --only    run these stages; a filter selects files or crates by name: e2e:scrub, rust:store
  --all     also run the tests that have passed before with the same inputs, as CI does
  --record  with --long: write each result to ${journalPath} and ${tablePath},
            and keep the output of failed tests in ${outputPath}
  --resume  like --record, but run only the long tests that are stale, failed or missing
  --addon   test native/shoal.node and shoal-data as they are; BUILD is their kind, release or checked

Stages: ${stages.map(stage => stage.name).join(', ')}`
}

function exitWithUsageError(message: string, next: string): never {
  console.error(`error: ${message}\nnext:  ${next}`)
  process.exit(2)
}

function parseOptions(): Options {
  try {
    return parseArgs({
      options: {
        only: { type: 'string' },
        all: { type: 'boolean', default: false },
        fast: { type: 'boolean', default: false },
        long: { type: 'boolean', default: false },
        record: { type: 'boolean', default: false },
        resume: { type: 'boolean', default: false },
        addon: { type: 'string' },
        help: { type: 'boolean', short: 'h', default: false },
      },
    }).values
  } catch (error) {
    exitWithUsageError((error as Error).message, 'scripts/test --help')
  }
}

function checkOptions({ fast, long, record, resume, addon }: Options): void {
  const next = 'scripts/test --help'
  if (fast && long) exitWithUsageError('--fast and --long exclude each other', next)
  if ((record || resume) && !long) exitWithUsageError('--record and --resume need --long', next)
  if (addon !== undefined && addon !== 'release' && addon !== 'checked')
    exitWithUsageError(`--addon must be release or checked, not "${addon}"`, next)
}

/** Names the commit under test. Changes to the recorded results do not count as changes. */
function currentCommit(): string {
  const git = (...args: string[]) =>
    execFileSync('git', args, { cwd: root, encoding: 'utf8' }).trim()
  const changes = git('status', '--porcelain', '--', `:!${journalPath}`, `:!${tablePath}`)
  return `${git('rev-parse', '--short=8', 'HEAD')}${changes === '' ? '' : '+'}`
}

/** Returns a function that records results in `journal`. */
function recorder(journal: Journal, addon: string | undefined): (result: Result) => void {
  for (const warning of recordingWarnings(root, process.env)) console.error(warning)
  const commit = currentCommit()
  const build = addon === 'checked' ? 'checked' : 'release'
  return result => {
    const date = new Date().toISOString().slice(0, 10)
    journal.record(result, { commit, build: result.build ?? build, date })
  }
}

function select(only: string | undefined, stages: Stage[], tier: Tier): Selection[] {
  if (only === undefined) {
    return stages
      .filter(stage => stage.tier !== null && includesTier(tier, stage.tier))
      .map(stage => ({ stage, filter: undefined }))
  }
  return only.split(',').map(text => {
    const [name = '', filter] = text.split(':')
    const stage = stages.find(candidate => candidate.name === name)
    if (stage) return { stage, filter }
    const names = stages.map(candidate => candidate.name).join(', ')
    return exitWithUsageError(`there is no test stage named "${name}"`, `choose from ${names}`)
  })
}

function print(result: Result): void {
  console.log(line(result))
  for (const skip of result.skipped) console.log(`      skipped ${skip.name}: ${skip.reason}`)
  if (result.failed > 0) console.log(detailTail(result))
}

function reuseFor(options: Options, journal: Journal): Reuse {
  const keepsAddon = options.addon !== undefined
  const mode = options.record || options.resume ? 'journal' : options.all ? 'repeat' : 'reuse'
  const reuse: Reuse = {
    isWanted: () => true,
    keepsAddon,
    cache: openCache(root, process.env, mode),
  }
  if (options.long) {
    const pool = new Pool(widthFor(availableParallelism()))
    reuse.long = { pool, plan: new LongPlan(root, journal) }
  }
  if (options.resume) {
    const pending = pendingTests(root, journal, describeLongTests(root, keepsAddon), process.env)
    reuse.isWanted = name => pending.some(({ test }) => test.name === name)
  }
  return reuse
}

function setEnvironment(env: NodeJS.ProcessEnv): void {
  for (const name of Object.keys(process.env)) if (!(name in env)) delete process.env[name]
  Object.assign(process.env, env)
}

async function main(): Promise<void> {
  const options = parseOptions()
  checkOptions(options)
  setEnvironment(testEnvironment(root, process.env))
  const tier = options.fast ? 'fast' : options.long ? 'long' : 'standard'
  const journal = new Journal(root, longTests(root))
  const record = options.record || options.resume ? recorder(journal, options.addon) : undefined
  const results: Result[] = []
  const report = (outcome: Result) => {
    const result = process.env.CI ? withoutSkips(outcome) : outcome
    results.push(result)
    print(result)
    // A skip that was recorded as a failure would block a release, and no later skip would replace it.
    record?.(outcome)
  }
  const background = new Background(report)
  const reuse = reuseFor(options, journal)
  const stages = allStages(root, tier, background, reuse)
  if (options.help) return console.log(usage(stages))

  endTestsOnInterruption()
  for (const { stage, filter } of select(options.only, stages, tier))
    for await (const outcome of stage.run(filter)) report(outcome)
  for await (const outcome of reuse.long?.pool.run() ?? []) report(outcome)
  await background.finish()
  const ranAny = results.some(result => result.passed + result.failed + result.skipped.length > 0)
  const whyNone = options.resume
    ? 'no selected long test is pending'
    : 'no test matches the filter; *.long.test.ts and *.timed.test.ts need --long'
  if (!ranAny) console.log(whyNone)
  const cached = results.filter(result => result.isCached).length
  if (cached > 0) console.log(`cached: ${cached} of ${results.length} results; --all repeats them`)
  console.log(`elapsed: ${Math.round(process.uptime())} s`)
  console.log(summary(results))
  process.exitCode =
    (ranAny || options.resume) && results.every(result => result.failed === 0) ? 0 : 1
}

await main()
