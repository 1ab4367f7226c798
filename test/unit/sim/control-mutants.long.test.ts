// Checks that the control plane's simulator detects every mutant, and replays the seeds that have found
// faults. `npm test` runs a sample of the mutants.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  commandLine,
  expectDetection,
  type Mutant,
  recordedSeeds,
} from '../../sim/recorded-seeds.ts'
import { runSeed } from '../../sim/run.ts'

const test = suite('mutants of the control plane')

for (const mutant of Object.keys(recordedSeeds) as Mutant[])
  test(`the mutant ${mutant} is detected`, () => expectDetection(mutant))

test('the seeds that have found faults in backups and mirrors pass', async () => {
  const hostile = ['backups', 'hostile', 'careless']
  for (const [seed, options] of [
    [5, { with: [], rounds: 12 }],
    [141, { with: hostile, rounds: 12 }],
    [1043, { with: hostile, rounds: 5 }],
    [1049, { with: hostile, rounds: 12 }],
    [940100, { with: hostile, rounds: 4 }],
    [940718, { with: hostile, rounds: 4 }],
    [943310, { with: hostile, rounds: 12 }],
    [943593, { with: hostile, rounds: 12 }],
    [944199, { with: hostile, rounds: 12 }],
    [947232, { with: hostile, rounds: 12 }],
    [9430585, { with: ['all'], rounds: 12 }],
    [9445114, { with: ['all'], rounds: 12 }],
    [9441972, { with: ['all'], rounds: 12 }],
    [83100190, { with: ['all'], rounds: 12 }],
  ] as const)
    assert.equal((await runSeed(seed, options)).violation, null, commandLine(seed, options))
})

test.run()
