// Entry point of the test runner. It runs the tests of one tier, prints one line per test file or
// crate, and ends with the line `N passed, N failed` (followed by `, N skipped` if any were).
import { execFileSync } from 'node:child_process'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { Background } from './testing/background.ts'
import { gateBuilds, gateTimeReport } from './testing/gate-time.ts'
import { type Cache, openCache } from './testing/inputs/cache.ts'
import { testEnvironment } from './testing/inputs/machine.ts'
import { endTestsOnInterruption } from './testing/interruption.ts'
import { Journal, journalPath, tablePath } from './testing/journal.ts'
import { LongCatalog, type LongTest, longStages } from './testing/long-catalog.ts'
import { LongPlan } from './testing/long-plan.ts'
import { LongRun, type Selected } from './testing/long-run.ts'
import {
  exitWithUsageError,
  type Options,
  parseOptions,
  parseSelection,
} from './testing/options.ts'
import { pendingTests, recordingWarnings } from './testing/pending.ts'
import { widthFor } from './testing/pool.ts'
import { processorTimeReport, totalCpuMs } from './testing/processor-time.ts'
import { detailTail, line, type Result, summary, withoutSkips } from './testing/result.ts'
import { allStages, keptPrograms } from './testing/stages.ts'
import { includesTier, type LongTier } from './testing/tiers.ts'

const root = join(import.meta.dirname, '..')
const results: Result[] = []

function report(outcome: Result): void {
  const result = process.env.CI ? withoutSkips(outcome) : outcome
  results.push(result)
  console.log(line(result))
  for (const skip of result.skipped) console.log(`      skipped ${skip.name}: ${skip.reason}`)
  if (result.failed > 0) console.log(detailTail(result))
}

async function runStages({ tier, only, addon }: Options, cache: Cache): Promise<void> {
  const background = new Background(report)
  const stages = allStages(root, tier, background, { keepsAddon: addon !== undefined, cache })
  const names = stages.map(stage => stage.name)
  const ofTier = stages.filter(stage => stage.tier !== null && includesTier(tier, stage.tier))
  for (const { stage, filter } of parseSelection(only ?? ofTier.map(one => one.name).join(), names))
    for await (const outcome of stages[names.indexOf(stage)]!.run(filter)) report(outcome)
  await background.finish()
}

/** Names the commit under test. Changes to the recorded results do not count as changes. */
function currentCommit(): string {
  const git = (...args: string[]) =>
    execFileSync('git', args, { cwd: root, encoding: 'utf8' }).trim()
  const changes = git('status', '--porcelain', '--', `:!${journalPath}`, `:!${tablePath}`)
  return `${git('rev-parse', '--short=8', 'HEAD')}${changes === '' ? '' : '+'}`
}

/** Returns a function that records results in `journal`. */
function recorder(journal: Journal, catalog: LongCatalog, { addon }: Options) {
  for (const warning of recordingWarnings(root, process.env)) console.error(warning)
  const commit = currentCommit()
  const names = [...gateBuilds, ...catalog.names()]
  return (result: Result) => {
    if (gateBuilds.includes(result.name) && !result.isColdBuild) return
    const build = result.build ?? addon ?? 'checked'
    journal.record(result, { commit, build, date: new Date().toISOString() }, names)
  }
}

/** Applies `--part` and `--only`. The parts are computed first, so that they are the same in every job. */
function selectLongTests(all: LongTest[], plan: LongPlan, { only, part }: Options): Selected[] {
  // The tests in `manual` need software that no package registry has, and CI allows no skip.
  const automatic = all.filter(test => !test.name.startsWith('e2e/manual/'))
  const tests = part ? plan.divide(automatic, part.count)[part.number - 1]! : all
  const selections = parseSelection(only ?? longStages.join(), longStages)
  return tests.flatMap(test => {
    const filtersCases = test.stage === 'crash' || test.stage === 'search'
    const text = 'crate' in test.subject ? test.subject.crate : test.name
    const selection = selections.find(
      ({ stage, filter }) => stage === test.stage && (filtersCases || text.includes(filter ?? '')),
    )
    return selection ? [{ test, filter: selection.filter }] : []
  })
}

async function runLongTests(tier: LongTier, options: Options, cache: Cache): Promise<void> {
  const catalog = new LongCatalog(root)
  const journal = new Journal(root)
  const plan = new LongPlan(catalog.digests, journal)
  const keepsAddon = options.addon !== undefined
  const programs = keepsAddon ? keptPrograms(root) : []
  const tests = catalog.testsOf(tier).map(test => ({ ...test, programs }))
  let selected = selectLongTests(tests, plan, options)
  if (selected.length === 0)
    exitWithUsageError('no test of this tier matches the selection', 'scripts/test --help')
  if (options.resume) {
    const pending = pendingTests(catalog.digests, journal, tests, process.env)
    selected = selected.filter(({ test }) => pending.some(one => one.test === test))
  }
  const record = options.record ? recorder(journal, catalog, options) : undefined
  const cores = availableParallelism()
  const run = new LongRun({ root, cache, plan, width: widthFor(cores), keepsAddon })
  for await (const outcome of run.run(selected)) {
    report(outcome)
    // A skip that was recorded as a failure would stay, because no later skip replaces a failure.
    record?.(outcome)
  }
  if (tier === 'gate') console.log(gateTimeReport(catalog, journal, cores))
}

function setEnvironment(env: NodeJS.ProcessEnv): void {
  for (const name of Object.keys(process.env)) if (!(name in env)) delete process.env[name]
  Object.assign(process.env, env)
}

async function main(): Promise<void> {
  const options = parseOptions(process.argv.slice(2))
  setEnvironment(testEnvironment(root, process.env))
  const mode = options.record ? 'journal' : options.all ? 'repeat' : 'reuse'
  const cache = openCache(root, process.env, mode)
  endTestsOnInterruption()
  const { tier } = options
  if (tier === 'gate' || tier === 'long') await runLongTests(tier, options, cache)
  else await runStages(options, cache)

  const ranAny = results.some(result => result.passed + result.failed + result.skipped.length > 0)
  const whyNone = options.resume
    ? 'no selected test is pending'
    : 'no test matches the filter; *.long.test.ts and *.timed.test.ts need --gate or --long'
  if (!ranAny) console.log(whyNone)
  const cached = results.filter(result => result.isCached).length
  if (cached > 0) console.log(`cached: ${cached} of ${results.length} results; --all repeats them`)
  if (ranAny) console.log(processorTimeReport(results, totalCpuMs()))
  console.log(`elapsed: ${Math.round(process.uptime())} s`)
  console.log(summary(results))
  process.exitCode =
    (ranAny || options.resume) && results.every(result => result.failed === 0) ? 0 : 1
}

await main()
