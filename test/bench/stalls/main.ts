// How long a client waits when something happens to the cluster: four peers in network namespaces on
// this machine, three with a disk. `npm run bench:stalls -- --trials 50 [--case NAME,...]
// [--explain MS]`. Needs root.
import { parseArgs } from 'node:util'
import { StallBench } from './bench.ts'
import { cases, type Sample } from './cases.ts'

const { values } = parseArgs({
  options: {
    trials: { type: 'string', default: '50' },
    case: { type: 'string' },
    explain: { type: 'string' },
  },
})
const trials = Number(values.trials)
const keys = cases.map(one => one.key)
const wanted = values.case?.split(',') ?? keys

async function main(): Promise<void> {
  const unknown = wanted.find(key => !keys.includes(key))
  if (unknown !== undefined) {
    console.error(`error: there is no case "${unknown}"\nnext:  choose from ${keys.join(', ')}`)
    process.exit(2)
  }
  const chosen = wanted.map(key => cases.find(one => one.key === key)!)
  const bench = new StallBench({ explainMs: Number(values.explain ?? Number.POSITIVE_INFINITY) })
  try {
    await bench.up()
    const rows = chosen.map(one => ({ ...one, samples: [] as Sample[] }))
    // In turns: cases are compared with one another, and a machine's speed drifts.
    for (let trial = 0; trial < trials; trial++) {
      console.error(`trial ${trial + 1} of ${trials}`)
      for (const { measure, samples } of rows) samples.push(await measure(bench, trial))
    }
    console.log('| | trials | p50 | p99 | max | p99.9 of all writes | aim |')
    console.log('|---|---|---|---|---|---|---|')
    for (const { name, aim, samples } of rows) {
      console.log(`| ${name}${partsOf(samples)} | ${trials} | ${figures(samples)} | ${aim} |`)
    }
  } finally {
    await bench.down()
  }
}

/** Of the longest wait of each trial, in ms; and the worst p99.9 of a trial's writes, in the middle. */
function figures(samples: readonly Sample[]): string {
  const longest = samples.map(sample => sample.longestMs)
  const tails = samples.flatMap(sample => sample.p999Ms ?? [])
  const all = [middle(longest), text(at(longest, 0.99)), text(at(longest, 1))]
  return [...all, tails.length === 0 ? '' : middle(tails)].join(' | ')
}

/** What the wait consists of: each part alone, in the middle. */
function partsOf(samples: readonly Sample[]): string {
  const names = Object.keys(samples[0]?.parts ?? {})
  const said = names.map(name => `${name} ${middle(samples.map(({ parts }) => parts![name]!))}`)
  return said.length === 0 ? '' : ` (${said.join(', ')})`
}

function middle(values: readonly number[]): string {
  return text(at(values, 0.5))
}

function at(values: readonly number[], share: number): number {
  const sorted = values.toSorted((a, b) => a - b)
  return sorted[Math.max(0, Math.ceil(share * sorted.length) - 1)]!
}

function text(ms: number): string {
  return ms < 100 ? ms.toFixed(1) : String(Math.round(ms))
}

await main()
