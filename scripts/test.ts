// Entry point of the test runner. It runs the stages of one tier, prints one line per test file or
// crate, and ends with the line `N passed, N failed` (followed by `, N skipped` if any were).
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { Background } from './testing/background.ts'
import { detailTail, line, type Result, summary, withoutSkips } from './testing/result.ts'
import { allStages, type Stage } from './testing/stages.ts'
import { includesTier, type Tier } from './testing/tiers.ts'

const root = join(import.meta.dirname, '..')

interface Selection {
  stage: Stage
  filter: string | undefined
}

function usage(stages: Stage[]): string {
  return `Runs the tests. The exit status is 1 if any test fails.

  scripts/test [--fast | --long] [--only STAGE[:FILTER],...]

  --fast  skip simulations, real clusters and guests (npm run test:fast)
  --long  add the tests that depend on timing or take hours (npm run test:long)
  --only  run these stages; a filter selects files or crates by name: e2e:scrub, rust:store

Stages: ${stages.map(stage => stage.name).join(', ')}`
}

function exitWithUsageError(message: string, next: string): never {
  console.error(`error: ${message}\nnext:  ${next}`)
  process.exit(2)
}

function parseOptions(): { only?: string; fast: boolean; long: boolean; help: boolean } {
  try {
    return parseArgs({
      options: {
        only: { type: 'string' },
        fast: { type: 'boolean', default: false },
        long: { type: 'boolean', default: false },
        help: { type: 'boolean', short: 'h', default: false },
      },
    }).values
  } catch (error) {
    exitWithUsageError((error as Error).message, 'scripts/test --help')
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

async function main(): Promise<void> {
  const options = parseOptions()
  if (options.fast && options.long)
    exitWithUsageError('--fast and --long exclude each other', 'scripts/test --help')
  const tier = options.fast ? 'fast' : options.long ? 'long' : 'standard'
  const results: Result[] = []
  const report = (outcome: Result) => {
    const result = process.env.CI ? withoutSkips(outcome) : outcome
    results.push(result)
    print(result)
  }
  const background = new Background(report)
  const stages = allStages(root, tier, background)
  if (options.help) return console.log(usage(stages))

  process.env.PATH += `:${process.env.CARGO_HOME ?? `${process.env.HOME}/.cargo`}/bin`
  for (const { stage, filter } of select(options.only, stages, tier))
    for await (const outcome of stage.run(filter)) report(outcome)
  await background.finish()
  const ranAny = results.some(result => result.passed + result.failed + result.skipped.length > 0)
  if (!ranAny) console.log('no test matches the filter; *.long.test.ts files need --long')
  console.log(`elapsed: ${Math.round(process.uptime())} s`)
  console.log(summary(results))
  process.exitCode = ranAny && results.every(result => result.failed === 0) ? 0 : 1
}

await main()
