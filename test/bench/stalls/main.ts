// Measures how long client I/O stalls during faults. It runs four peers, three of them with a disk,
// in network namespaces on this machine, and needs root. Usage: `npm run bench:stalls -- --trials
// 50 [--case NAME,...] [--explain MS]`. The cases of `flapping.ts` run only if they are named, and
// `--baseline DIR` compares them with the built checkout in DIR.
import { resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { packageRoot } from '../../../src/common/version.ts'
import { StallBench } from './bench.ts'
import { type Case, cases, type Sample } from './cases.ts'
import { flappingCases, measureFlapping } from './flapping.ts'

const { values } = parseArgs({
  options: {
    trials: { type: 'string' },
    seconds: { type: 'string', default: '300' },
    baseline: { type: 'string' },
    case: { type: 'string' },
    explain: { type: 'string' },
  },
})
const trials = Number(values.trials ?? 50)
const explainMs = Number(values.explain ?? Number.POSITIVE_INFINITY)
const keys = [...cases, ...flappingCases].map(one => one.key)
const wanted = values.case?.split(',') ?? cases.map(one => one.key)

async function main(): Promise<void> {
  const unknown = wanted.find(key => !keys.includes(key))
  if (unknown !== undefined) {
    console.error(`error: there is no case "${unknown}"\nnext:  choose from ${keys.join(', ')}`)
    process.exit(2)
  }
  const flapping = flappingCases.filter(one => wanted.includes(one.key))
  if (flapping.length > 0) await compareFlapping(flapping)
  const chosen = wanted.flatMap(key => cases.filter(one => one.key === key))
  if (chosen.length === 0) return
  const rows = chosen.map(one => ({ ...one, samples: [] as Sample[] }))
  for (const [networks, group] of Map.groupBy(rows, row => row.networks ?? 1))
    await measureAll(group, networks)
  console.log('| | trials | p50 | p99 | max | p99.9 of all writes | aim |')
  console.log('|---|---|---|---|---|---|---|')
  for (const { name, aim, samples } of rows)
    console.log(`| ${name}${partsOf(samples)} | ${trials} | ${figures(samples)} | ${aim} |`)
}

/** Prints one row for each trial, with the stalled milliseconds of both builds. */
async function compareFlapping(rows: typeof flappingCases): Promise<void> {
  const seconds = Number(values.seconds)
  // npm starts a script in the repository, and not where the user is.
  const baseline = values.baseline && resolve(process.env.INIT_CWD ?? '', values.baseline)
  console.log(`| stalled in ${seconds} s | baseline | this build | ratio | aim |`)
  console.log('|---|--:|--:|--:|--:|')
  for (const { name, peers, aim } of rows) {
    const measure = (root: string) => measureFlapping({ peers, root, seconds, explainMs })
    for (let trial = 0; trial < Number(values.trials ?? 1); trial++) {
      const beforeMs = baseline ? await measure(baseline) : undefined
      const nowMs = await measure(packageRoot)
      const ratio = beforeMs ? (nowMs / beforeMs).toFixed(2) : ''
      console.log(`| ${name} | ${beforeMs ?? ''} | ${nowMs} | ${ratio} | ${aim} |`)
    }
  }
}

/** Runs the trials of `rows` on one cluster with this number of switches. */
async function measureAll(rows: (Case & { samples: Sample[] })[], networks: number): Promise<void> {
  const bench = new StallBench({ explainMs, networks })
  try {
    await bench.up()
    // Interleave the cases, because they are compared and the machine's speed drifts.
    for (let trial = 0; trial < trials; trial++) {
      console.error(`trial ${trial + 1} of ${trials}`)
      for (const { measure, samples } of rows) samples.push(await measure(bench, trial))
    }
  } finally {
    await bench.down()
  }
}

/** Formats the p50, p99 and maximum of each trial's longest stall, and the median p99.9, in ms. */
function figures(samples: readonly Sample[]): string {
  const longest = samples.map(sample => sample.longestMs)
  const tails = samples.flatMap(sample => sample.p999Ms ?? [])
  const all = [median(longest), text(quantile(longest, 0.99)), text(quantile(longest, 1))]
  return [...all, tails.length === 0 ? '' : median(tails)].join(' | ')
}

/** Formats the median of each part of the stall. */
function partsOf(samples: readonly Sample[]): string {
  const names = Object.keys(samples[0]?.parts ?? {})
  const medians = names.map(name => `${name} ${median(samples.map(({ parts }) => parts![name]!))}`)
  return medians.length === 0 ? '' : ` (${medians.join(', ')})`
}

function median(values: readonly number[]): string {
  return text(quantile(values, 0.5))
}

function quantile(values: readonly number[], share: number): number {
  const sorted = values.toSorted((a, b) => a - b)
  return sorted[Math.max(0, Math.ceil(share * sorted.length) - 1)]!
}

function text(ms: number): string {
  return ms < 100 ? ms.toFixed(1) : String(Math.round(ms))
}

await main()
