// A child process of `scripts/control-sim`. It runs each seed that it receives, and replies with the result.
import type { Options } from './plan.ts'
import { type Result, runSeed } from './run.ts'

/** A seed to run. Its trace goes to the standard output. */
export interface Task {
  seed: number
  options: Options
  isTraced: boolean
}

/** A result, with the processor time since the previous one, and the peak memory of the process. */
export interface Outcome extends Result {
  cpuMs: number
  rssBytes: number
}

let reportedMs = 0

process.on('message', async ({ seed, options, isTraced }: Task) => {
  const result = await runSeed(seed, options, isTraced ? console.log : null)
  const { userCPUTime, systemCPUTime, maxRSS } = process.resourceUsage()
  const cpuMs = (userCPUTime + systemCPUTime) / 1_000 - reportedMs
  reportedMs += cpuMs
  const outcome: Outcome = { ...result, cpuMs, rssBytes: maxRSS * 1_024 }
  // The summary must follow the trace.
  process.stdout.write('', () => process.send!(outcome))
})
