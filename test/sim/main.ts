// The command `scripts/control-sim`. It runs a range of seeds, or replays one with its trace.

import { parseArgs } from 'node:util'
import { type Mutant, mutants } from '../../src/common/mutants.ts'
import { missingCommands } from './commands.ts'
import { rounds } from './plan.ts'
import { type Result, runSeed } from './run.ts'

const usage = `usage: scripts/control-sim --seed N | --seeds FIRST..LAST [OPTIONS]
  --with NAMES    workloads, features, no-FEATURE and only, separated by commas
  --rounds N      rounds of each seed (default ${rounds.usual})
  --mutant NAME   activate a mutant of src/common/mutants.ts
  --for SECONDS   start no further seed after this time
  --keep-going    continue after a failure
  --commands      list the commands that were accepted, and fail if one is missing`

const text = { type: 'string' } as const
const flag = { type: 'boolean' } as const
const { values } = parseArgs({
  options: {
    ...{ seed: text, seeds: text, with: text, rounds: text, for: text, mutant: text },
    ...{ 'keep-going': flag, commands: flag },
  },
})
const range = /^(\d+)\.\.(\d+)$/.exec(values.seeds ?? `${values.seed}..${values.seed}`)
if (!range || (values.mutant !== undefined && !(values.mutant in mutants))) {
  console.error(usage)
  process.exit(2)
}
const options = {
  with: values.with?.split(',') ?? [],
  rounds: Number(values.rounds ?? rounds.usual),
  mutant: values.mutant as Mutant | undefined,
}
const [first, last] = [Number(range[1]), Number(range[2])]
const endMs = performance.now() + Number(values.for ?? Infinity) * 1_000
const startCpu = process.cpuUsage()
const results: Result[] = []

for (let seed = first; seed <= last && performance.now() < endMs; seed++) {
  const result = await runSeed(seed, options, values.seed === undefined ? null : console.log)
  results.push(result)
  if (!result.violation) continue
  const { plan, violation } = result
  const kind = [plan.workload, ...plan.features].join(',')
  console.log(`seed ${seed} (${kind}) FAILED: ${violation.check}: ${violation.message}`)
  process.exitCode = 1
  if (!values['keep-going']) break
}
report()

function report(): void {
  const sum = (count: (one: Result) => number) => results.reduce((all, one) => all + count(one), 0)
  const { user, system } = process.cpuUsage(startCpu)
  const commands = Map.groupBy(
    results.flatMap(one => [...one.commands]),
    ([type]) => type,
  )
  const counts = [...commands].map(([type, all]) => [type, all.reduce((n, one) => n + one[1], 0)])
  if (values.commands) for (const one of counts.sort()) console.log(one.join(' '))
  for (const type of values.commands ? missingCommands(commands.keys()) : []) {
    console.log(`FAILED: no seed has proposed ${type}`)
    process.exitCode = 1
  }
  const failed = sum(one => (one.violation ? 1 : 0))
  const figures = [
    `${failed} of ${results.length} failed`,
    `${Math.round(sum(one => one.elapsedMs) / 86_400_000)} simulated days`,
    `${counts.reduce((all, one) => all + Number(one[1]), 0)} commands`,
    `${sum(one => one.checks)} checks under status OK`,
    `${Math.round((user + system) / 1_000 / results.length)} ms of processor time per seed`,
  ]
  console.log(`seeds ${first}..${first + results.length - 1}: ${figures.join(', ')}`)
  if (failed > 0 && values.seed === undefined)
    console.log('to see the trace of a seed, repeat the command with --seed N instead of --seeds')
}
