// The command `scripts/control-sim`. It runs a range of seeds in worker processes, or replays one with its
// trace.

import { fork } from 'node:child_process'
import { once } from 'node:events'
import { availableParallelism } from 'node:os'
import { parseArgs } from 'node:util'
import { type Mutant, mutants } from '../../src/common/mutants.ts'
import { missingCommands } from './commands.ts'
import { planOf, rounds } from './plan.ts'
import type { Outcome, Task } from './worker.ts'

const MiB = 2 ** 20
/** The caches of the product and of the sandbox outlive a seed, so a worker is replaced at this size. */
const workerBytesMax = 768 * MiB
const progressSeeds = 500

const usage = `usage: scripts/control-sim --seed N | --seeds FIRST..LAST [OPTIONS]
  --with NAMES    workloads, features, no-FEATURE, all and only, separated by commas
  --rounds N      rounds of each seed (default ${rounds.usual})
  --mutant NAME   activate a mutant of src/common/mutants.ts
  --for SECONDS   start no further seed after this time
  --jobs N        worker processes (default: one for each core)
  --keep-going    continue after a failure
  --commands      list the commands that were accepted, and fail if one is missing`

const text = { type: 'string' } as const
const flag = { type: 'boolean' } as const
const { values } = parseArgs({
  options: {
    ...{ seed: text, seeds: text, with: text, rounds: text, for: text, mutant: text },
    ...{ jobs: text, 'keep-going': flag, commands: flag },
  },
})
const range = /^(\d+)\.\.(\d+)$/.exec(values.seeds ?? `${values.seed}..${values.seed}`)
const jobs = Number(values.jobs ?? availableParallelism())
if (!range || !(jobs >= 1) || (values.mutant !== undefined && !(values.mutant in mutants))) {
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
const results: Outcome[] = []
let [next, failed] = [first, 0]

// This rejects an unknown name once, instead of in every worker.
planOf(first, options)
await Promise.all(Array.from({ length: jobs }, runJob))
report()

function hasWork(): boolean {
  return (
    next <= last && performance.now() < endMs && (failed === 0 || values['keep-going'] === true)
  )
}

async function runJob(): Promise<void> {
  while (hasWork()) await runWorker()
}

/** Passes seeds to a new process, until that has grown too large. Its death fails the seed that it runs. */
async function runWorker(): Promise<void> {
  const worker = fork(new URL('./worker.ts', import.meta.url), {
    serialization: 'advanced',
    execArgv: [...process.execArgv, '--max-semi-space-size=32'],
  })
  const exit = once(worker, 'exit').then(() => [null])
  while (hasWork()) {
    const seed = next++
    worker.send({ seed, options, isTraced: values.seed !== undefined } satisfies Task)
    const [result] = (await Promise.race([once(worker, 'message'), exit])) as [Outcome | null]
    if (!result)
      return fail(seed, `crash: its process ended with ${worker.signalCode ?? worker.exitCode}`)
    results.push(result)
    if (result.violation) fail(seed, `${result.violation.check}: ${result.violation.message}`)
    if (results.length % progressSeeds === 0) console.log(`${results.length} seeds have run`)
    if (result.rssBytes > workerBytesMax) break
  }
  worker.disconnect()
  await exit
}

function fail(seed: number, message: string): void {
  const { workload, features } = planOf(seed, options)
  console.log(`seed ${seed} (${[workload, ...features].join(',')}) FAILED: ${message}`)
  failed++
  process.exitCode = 1
}

function report(): void {
  const sum = (count: (one: Outcome) => number) => results.reduce((all, one) => all + count(one), 0)
  const peakBytes = results.reduce((max, one) => Math.max(max, one.rssBytes), 0)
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
  const figures = [
    `${failed} of ${next - first} failed`,
    `${Math.round(sum(one => one.elapsedMs) / 86_400_000)} simulated days`,
    `${counts.reduce((all, one) => all + Number(one[1]), 0)} commands`,
    `${sum(one => one.checks)} checks under status OK`,
    `${Math.round(sum(one => one.cpuMs) / results.length)} ms of processor time per seed`,
    `at most ${Math.round(peakBytes / MiB)} MiB per worker`,
  ]
  console.log(`seeds ${first}..${next - 1}: ${figures.join(', ')}`)
  if (failed > 0 && values.seed === undefined)
    console.log('to see the trace of a seed, repeat the command with --seed N instead of --seeds')
}
