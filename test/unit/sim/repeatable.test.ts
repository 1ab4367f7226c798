// A seed of the control plane's simulator gives the same trace every time, whatever has run before it.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { rounds, workloads } from '../../sim/plan.ts'
import { runSeed } from '../../sim/run.ts'

const test = suite('control simulator: traces')

async function traceOf(seed: number, workload: string): Promise<string[]> {
  const lines: string[] = []
  const options = { with: [workload, 'faults', 'clocks'], rounds: rounds.short }
  await runSeed(seed, options, line => lines.push(line))
  return lines
}

for (const workload of workloads) {
  test(`a seed of ${workload} is repeatable, and another seed differs`, async () => {
    const first = await traceOf(1, workload)
    assert.ok(first.some(line => line.includes(' commits ')))
    assert.ok((await traceOf(2, workload)).join() !== first.join())
    const again = await traceOf(1, workload)
    const at = first.findIndex((line, index) => line !== again[index])
    assert.equal([again.length, again[at]], [first.length, first[at]])
  })
}

test.run()
