// Parses the command line of the test runner. A mistake ends the process with exit status 2.
import { parseArgs } from 'node:util'
import { journalPath, outputPath, tablePath } from './journal.ts'
import type { Tier } from './tiers.ts'

/** The options of a run. `usage` describes them. */
export interface Options {
  tier: Tier
  only: string | undefined
  /** `number` counts from 1. */
  part: { number: number; count: number } | undefined
  addon: 'release' | 'checked' | undefined
  all: boolean
  /** Also true with `resume`. */
  record: boolean
  resume: boolean
}

const usage = `Runs the tests. The exit status is 1 if any test fails.

  scripts/test [--fast | --gate | --long] [--only STAGE[:FILTER],...] [--part K/N] [--all]
               [--record | --resume] [--addon BUILD]

  --fast    skip simulations, real clusters and guests (npm run test:fast)
  --gate    run every test that guards data, in its short form (npm run test:gate adds --resume)
  --long    run every long test at its full size (npm run test:long)
  --only    run these stages; a filter selects files or crates by name: e2e:scrub, rust:store
  --part    with --gate or --long: run the Kth of N parts of similar duration
  --all     also run the tests that have passed before with the same inputs, as CI does
  --record  with --gate or --long: write each result to ${journalPath} and
            ${tablePath}, and keep the output of failed tests in ${outputPath}
  --resume  like --record, but run only the tests that are stale, failed or missing
  --addon   test native/shoal.node and shoal-data as they are; BUILD is their kind, release or checked

Stages: tidy, style, lint, rust, unit, golden, binding, e2e, vm
With --gate or --long: rust, unit, binding, e2e, vm; with --long also crash and search`

const help = 'scripts/test --help'

/** Prints an error with the next step, and ends the process. */
export function exitWithUsageError(message: string, next: string): never {
  console.error(`error: ${message}\nnext:  ${next}`)
  process.exit(2)
}

/** Returns the options in `args`. With `--help`, it prints the usage and ends the process. */
export function parseOptions(args: string[]): Options {
  const values = valuesOf(args)
  if (values.help) {
    console.log(usage)
    process.exit(0)
  }
  const { only, addon, all, resume } = values
  const tiers = (['fast', 'gate', 'long'] as const).filter(name => values[name])
  if (tiers.length > 1) exitWithUsageError('--fast, --gate and --long exclude each other', help)
  const record = values.record || resume
  const part = values.part === undefined ? undefined : parsePart(values.part)
  if ((record || part) && !values.gate && !values.long)
    exitWithUsageError('--record, --resume and --part need --gate or --long', help)
  if (addon !== undefined && addon !== 'release' && addon !== 'checked')
    exitWithUsageError(`--addon must be release or checked, not "${addon}"`, help)
  return { tier: tiers[0] ?? 'standard', only, part, addon, all, record, resume }
}

/** Splits the value of `--only`. `stages` names those that the tier has. */
export function parseSelection(
  only: string,
  stages: readonly string[],
): { stage: string; filter: string | undefined }[] {
  return only.split(',').map(text => {
    const [stage = '', filter] = text.split(':')
    if (stages.includes(stage)) return { stage, filter }
    const next = `choose from ${stages.join(', ')}`
    return exitWithUsageError(`this tier has no stage named "${stage}"`, next)
  })
}

function valuesOf(args: string[]) {
  const flag = { type: 'boolean', default: false } as const
  const text = { type: 'string' } as const
  try {
    return parseArgs({
      args,
      options: {
        fast: flag,
        gate: flag,
        long: flag,
        only: text,
        part: text,
        all: flag,
        record: flag,
        resume: flag,
        addon: text,
        help: { ...flag, short: 'h' },
      },
    }).values
  } catch (error) {
    exitWithUsageError((error as Error).message, help)
  }
}

function parsePart(text: string): Options['part'] {
  const match = /^([1-9]\d*)\/([1-9]\d*)$/.exec(text)
  if (!match || Number(match[1]) > Number(match[2]))
    exitWithUsageError(`--part must be like 3/12, not "${text}"`, help)
  return { number: Number(match[1]), count: Number(match[2]) }
}
