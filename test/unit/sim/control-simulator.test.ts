// Runs the control plane's simulator: short seeds, the repeatability of a trace, and some mutants. The cases
// share a file, because the first seeds of a process take several times as long as the others.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { missingCommands, rare } from '../../sim/commands.ts'
import { rounds, workloads } from '../../sim/plan.ts'
import {
  commandLine,
  expectDetection,
  type Mutant,
  recordedSeeds,
} from '../../sim/recorded-seeds.ts'
import { runSeed } from '../../sim/run.ts'

const test = suite('control simulator')
const shortSeeds = 200

test(`${shortSeeds} short seeds pass, and propose every command that is not listed`, async () => {
  const options = { with: [], rounds: rounds.short }
  const accepted = new Set<string>()
  let checks = 0
  for (let seed = 1; seed <= shortSeeds; seed++) {
    const { violation, commands, ...result } = await runSeed(seed, options)
    assert.not(
      violation,
      `${commandLine(seed, options)}: ${violation?.check}: ${violation?.message}`,
    )
    for (const type of commands.keys()) accepted.add(type)
    checks += result.checks
  }
  assert.ok(checks >= 2 * shortSeeds, 'the status is seldom OK, so the promises are not checked')
  assert.equal(missingCommands([...accepted, ...rare]), [], 'see test/sim/commands.ts')
})

async function traceOf(seed: number, workload: string): Promise<string[]> {
  const lines: string[] = []
  const options = { with: [workload, 'faults', 'clocks'], rounds: 3 }
  await runSeed(seed, options, line => lines.push(line))
  return lines
}

// A seed of `restores` costs too much. Its mutants would not be found at their seeds if it did not repeat.
for (const workload of workloads.filter(one => one !== 'restores')) {
  test(`a seed of ${workload} gives the same trace again, after another seed`, async () => {
    const first = await traceOf(1, workload)
    assert.ok(first.some(line => line.includes(' commits ')))
    assert.ok((await traceOf(2, workload)).join() !== first.join())
    const again = await traceOf(1, workload)
    const at = first.findIndex((line, index) => line !== again[index])
    assert.equal([again.length, again[at]], [first.length, first[at]])
  })
}

// control-mutants.long.test.ts has all of them.
const everyFourthMutant = (Object.keys(recordedSeeds) as Mutant[]).filter((_, at) => at % 4 === 0)
for (const mutant of everyFourthMutant)
  test(`the mutant ${mutant} is detected`, () => expectDetection(mutant))

test.run()
