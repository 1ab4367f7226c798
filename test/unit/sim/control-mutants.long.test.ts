// Checks that the control plane's simulator detects every mutant. `npm test` runs a sample of them.
import { suite } from 'uvu'
import type { Mutant } from '../../../src/common/mutants.ts'
import { expectDetection, recordedSeeds } from '../../sim/recorded-seeds.ts'

const test = suite('mutants of the control plane')

for (const mutant of Object.keys(recordedSeeds) as Mutant[])
  test(`the mutant ${mutant} is detected`, () => expectDetection(mutant))

test.run()
