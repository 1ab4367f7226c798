// Adds up the processor time of a run, by stage and in total, and names its largest costs.
import { readFileSync } from 'node:fs'
import { uncollectedCpuMs } from './process.ts'
import type { Result } from './result.ts'

/** Linux reports times in units of 10 ms on all supported architectures (USER_HZ). */
const msPerTick = 10
const largestCount = 10

/** Returns the processor milliseconds of this process and of all its descendants that have ended. */
export function totalCpuMs(): number {
  const afterName = readFileSync('/proc/self/stat', 'utf8').replace(/^.*\) /s, '')
  // These are the fields utime, stime, cutime and cstime of proc_pid_stat(5).
  const ticks = afterName.split(' ').slice(11, 15)
  return msPerTick * ticks.reduce((sum, field) => sum + Number(field), 0) + uncollectedCpuMs()
}

/**
 * Formats the processor time of `results`. The first word of a result's name is its stage. `other` is the
 * rest of `totalMs`: the runner, the setup, and the daemons of the shared cluster.
 */
export function processorTimeReport(results: readonly Result[], totalMs: number): string {
  const stages = new Map<string, number>()
  for (const { name, cpuMs } of results) {
    const stage = name.split(/[ /.]/)[0]!
    stages.set(stage, (stages.get(stage) ?? 0) + cpuMs)
  }
  stages.set('other', totalMs - results.reduce((sum, one) => sum + one.cpuMs, 0))
  const largest = results.toSorted((a, b) => b.cpuMs - a.cpuMs).slice(0, largestCount)
  return [
    `largest costs: ${largest.map(one => `${one.name} ${seconds(one.cpuMs)}`).join(', ')}`,
    `by stage: ${[...stages].map(([stage, ms]) => `${stage} ${seconds(ms)}`).join(', ')}`,
    `processor time: ${seconds(totalMs)}`,
  ].join('\n')
}

function seconds(ms: number): string {
  return `${Math.round(ms / 1000)} s`
}
