// Parses the arguments of `scripts/control-sim`. It rejects those with which no seed or no round would run,
// because such a range would pass.
import { availableParallelism } from 'node:os'
import { parseArgs } from 'node:util'
import { parsePositiveDuration } from '../../src/common/duration.ts'
import { type Mutant, mutants } from '../../src/common/mutants.ts'
import { features, planOf, rounds, workloads } from './plan.ts'

/** The generator has 32 bits, so a higher seed would repeat a lower one. */
const numberMax = 2 ** 32 - 1
const usualTimeout = '20m'

/** The text of `--help`. */
export const usage = `usage: scripts/control-sim --seed N | --seeds FIRST..LAST [OPTIONS]
  --with NAMES    workloads, features, no-FEATURE, all and only, separated by commas
                    workloads: ${workloads.join(', ')}
                    features: ${features.join(', ')}
  --rounds N      rounds of each seed (default ${rounds.usual})
  --mutant NAME   activate a mutant of src/common/mutants.ts
  --for TIME      start no further seed after this time, such as 40s, 10m or 2h
  --timeout TIME  fail a seed of a range that takes longer (default ${usualTimeout})
  --jobs N        worker processes (default: one for each core)
  --keep-going    continue after a failure
  --commands      list the commands that were accepted, and fail if one is missing`

const text = { type: 'string' } as const
const flag = { type: 'boolean' } as const
const known = {
  ...{ seed: text, seeds: text, rounds: text, for: text, mutant: text },
  ...{ jobs: text, timeout: text, 'keep-going': flag, commands: flag },
  with: { ...text, multiple: true },
} as const

/** @throws Error with a message for the user, if an argument is invalid. */
export function parseCommandLine(args: string[]) {
  const { values } = parseArgs({ args, options: known })
  if ((values.seed === undefined) === (values.seeds === undefined))
    throw new Error('give either --seed or --seeds')
  if (values.mutant !== undefined && !Object.hasOwn(mutants, values.mutant))
    throw new Error(`unknown mutant ${values.mutant}`)
  const { first, last } = parseRange(values.seeds ?? `${values.seed}..${values.seed}`)
  const options = {
    with: values.with?.flatMap(names => names.split(',')) ?? [],
    rounds: parseNumber('--rounds', values.rounds ?? `${rounds.usual}`, 1),
    mutant: values.mutant as Mutant | undefined,
  }
  // This rejects an unknown name once, instead of in every worker.
  planOf(first, options)
  return {
    first,
    last,
    options,
    jobs: parseNumber('--jobs', values.jobs ?? `${availableParallelism()}`, 1),
    forMs: values.for === undefined ? Infinity : parseTime(values.for),
    timeoutMs: parseTime(values.timeout ?? usualTimeout),
    isTraced: values.seed !== undefined,
    keepsGoing: values['keep-going'] === true,
    listsCommands: values.commands === true,
  }
}

function parseRange(range: string): { first: number; last: number } {
  const ends = range.split('..')
  if (ends.length !== 2) throw new Error('expected --seed N, or --seeds FIRST..LAST')
  const first = parseNumber('a seed', ends[0]!, 0)
  return { first, last: parseNumber('the last seed', ends[1]!, first) }
}

function parseNumber(what: string, digits: string, min: number): number {
  const value = Number(digits)
  if (/^\d+$/.test(digits) && value >= min && value <= numberMax) return value
  throw new Error(`${what} must be a number from ${min} to ${numberMax}`)
}

/** A number without a unit is in seconds, as for `scripts/sim`. */
function parseTime(time: string): number {
  return parsePositiveDuration(/^\d+$/.test(time) ? `${time}s` : time)
}
