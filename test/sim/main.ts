// The command `scripts/control-sim`. It runs a range of seeds in worker processes, or replays one with its
// trace.

import { fork } from 'node:child_process'
import { once } from 'node:events'
import { native } from '../../src/native.ts'
import { parseCommandLine, usage } from './command-line.ts'
import { missingCommands } from './commands.ts'
import { planOf } from './plan.ts'
import type { Outcome, Task } from './worker.ts'

const MiB = 2 ** 20
/** The caches of the product and of the sandbox outlive a seed, so a worker is replaced at this size. */
const workerBytesMax = 768 * MiB
const progressSeeds = 500

const { first, last, options, jobs, forMs, timeoutMs, isTraced, keepsGoing, listsCommands } =
  readArguments()
requireAddon()
const endMs = performance.now() + forMs
const results: Outcome[] = []
let [next, failed] = [first, 0]

await Promise.all(Array.from({ length: jobs }, runJob))
report()

function readArguments() {
  const args = process.argv.slice(2)
  if (args.includes('--help') || args.includes('-h')) {
    console.log(usage)
    process.exit(0)
  }
  try {
    return parseCommandLine(args)
  } catch (thrown) {
    console.error(`error: ${(thrown as Error).message}\n${usage}`)
    process.exit(2)
  }
}

/** Without a suitable addon, every seed would fail as if it had found a bug. */
function requireAddon(): void {
  try {
    if (!native().dryRun) throw new Error('the addon of the demo or of a package cannot simulate')
  } catch (thrown) {
    console.error(`error: ${(thrown as Error).message}\nnext:  scripts/build --checked`)
    process.exit(2)
  }
}

function hasWork(): boolean {
  const hasTime = next === first || performance.now() < endMs
  return next <= last && hasTime && (failed === 0 || keepsGoing)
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
    worker.send({ seed, options, isTraced } satisfies Task)
    // A replay may wait for a pager or a debugger.
    const timer = isTraced ? undefined : setTimeout(() => worker.kill('SIGKILL'), timeoutMs)
    const [result] = (await Promise.race([once(worker, 'message'), exit])) as [Outcome | null]
    clearTimeout(timer)
    if (worker.killed) return fail(seed, 'livelock: it has not ended within --timeout')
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
  if (listsCommands) for (const one of counts.sort()) console.log(one.join(' '))
  for (const type of listsCommands ? missingCommands(commands.keys()) : []) {
    console.log(`FAILED: no seed has proposed ${type}`)
    process.exitCode = 1
  }
  const figures = [
    `${failed} of ${next - first} failed`,
    `${Math.round(sum(one => one.elapsedMs) / 86_400_000)} simulated days`,
    `${counts.reduce((all, one) => all + Number(one[1]), 0)} commands`,
    `${sum(one => one.checks)} checks under status OK`,
    `${Math.round(sum(one => one.cpuMs) / Math.max(1, results.length))} ms of processor time per seed`,
    `at most ${Math.round(peakBytes / MiB)} MiB per worker`,
  ]
  console.log(`seeds ${first}..${next - 1}: ${figures.join(', ')}`)
  if (failed > 0 && !isTraced)
    console.log('to see the trace of a seed, repeat the command with --seed N instead of --seeds')
}
