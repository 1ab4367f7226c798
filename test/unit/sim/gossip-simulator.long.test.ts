// Runs the gossip simulator's scenarios of clusters that are too large for a full mesh, with their
// mutants, and further seeds (docs/internals/gossip-simulator.md).
import { suite } from 'uvu'
import { sampled, sized } from '../../helpers/size.ts'
import { expectScenario, expectSeed } from '../../sim/gossip/expect.ts'
import { scenarios } from '../../sim/gossip/scenarios.ts'

const test = suite('gossip simulator, with large clusters')
const large = Object.keys(scenarios).filter(name => scenarios[name]!.isLarge)

for (const name of sampled(large, 2))
  test(`${name} passes, and detects its mutants`, () => expectScenario(name))

test('clusters of ten heal after random faults', async () => {
  for (let seed = 1; seed <= sized(10, 100); seed++) await expectSeed(seed, 10)
})

test.run()
