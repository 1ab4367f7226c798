// Computes the time of the whole gate from the journal. It keeps measured figures apart from estimates.
import { rustTestsBuild, shippedBuild } from './builds.ts'
import { digestNameOf, drivers } from './inputs/digests.ts'
import type { Journal } from './journal.ts'
import type { LongCatalog } from './long-catalog.ts'
import { type Cost, LongPlan } from './long-plan.ts'
import { estimateSeconds, widthFor } from './pool.ts'

/** The processor seconds that are assumed for a cold build until the journal has one (CONTRIBUTING.md). */
const assumedBuildSeconds = { [rustTestsBuild]: 1_340, [shippedBuild]: 1_632 }
const largestCount = 12

/** The builds of the gate. The journal records them when they start from nothing. */
export const gateBuilds = Object.keys(assumedBuildSeconds)

/** Formats the processor time of the gate with its builds, its largest costs, and its elapsed time. */
export function gateTimeReport(catalog: LongCatalog, journal: Journal, cores: number): string {
  const plan = new LongPlan(catalog.digests, journal)
  const tests = catalog.testsOf('gate')
  const builds = buildCosts(journal)
  const costs = [...builds, ...tests.map(test => plan.costOf(test))]
  const measured = costs.filter(cost => cost.isMeasured)
  const estimated = costs.filter(cost => !cost.isMeasured)
  const ofDrivers = costs.filter(cost => digestNameOf(cost.name) in drivers)
  const largest = costs.toSorted((a, b) => b.cpuSeconds - a.cpuSeconds).slice(0, largestCount)
  const planned = tests.map(test => plan.of(test, true))
  const elapsed = sumOf(builds) / cores + estimateSeconds(planned, widthFor(cores))
  return [
    `processor time of the whole gate, with ${tests.length} tests and ${builds.length} builds:`,
    `  measured   ${hours(sumOf(measured))} for ${measured.length} of them`,
    `  estimated  ${hours(sumOf(estimated))} for ${estimated.length} of them`,
    `  ${hours(sumOf(ofDrivers))} of both are for ${ofDrivers.length} tests that run only after a change of their driver`,
    'its largest costs:',
    ...largest.map(costLine),
    `estimated elapsed time on ${cores} cores: ${hours(elapsed)}`,
  ].join('\n')
}

function buildCosts(journal: Journal): Cost[] {
  const entries = journal.entries()
  return Object.entries(assumedBuildSeconds).map(([name, assumed]) => {
    const recorded = entries.get(name)?.cpu_seconds
    return { name, cpuSeconds: recorded ?? assumed, isMeasured: recorded !== undefined }
  })
}

function costLine({ name, cpuSeconds, isMeasured }: Cost): string {
  const kind = isMeasured ? 'measured ' : 'estimated'
  return `  ${kind}  ${String(Math.round(cpuSeconds)).padStart(5)} s  ${name}`
}

function sumOf(costs: Cost[]): number {
  return costs.reduce((sum, cost) => sum + cost.cpuSeconds, 0)
}

function hours(seconds: number): string {
  return `${(seconds / 3600).toFixed(2)} hours`
}
