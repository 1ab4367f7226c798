// The assertions with which the tests run the gossip simulator.
import * as assert from 'uvu/assert'
import { type GossipMutant, runSeed, scenarios } from './scenarios.ts'
import { World } from './world.ts'

/** Fails unless the scenario passes, and each of its mutants breaks the check that is named with it. */
export async function expectScenario(name: string): Promise<void> {
  const { script, detects } = scenarios[name]!
  const replay = `scripts/gossip-sim --scenario ${name}`
  assert.equal(await new World({ seed: 1 }).run(script), undefined, replay)
  for (const [mutant, check] of Object.entries(detects) as [GossipMutant, string][]) {
    const violation = await new World({ seed: 1, mutant }).run(script)
    assert.is(violation?.check, check, `${replay} --mutant ${mutant}`)
  }
}

/** Fails unless the random faults of a seed pass in a cluster of `peers`. */
export async function expectSeed(seed: number, peers: number): Promise<void> {
  const violation = await new World({ seed }).run(world => runSeed(world, peers))
  assert.equal(violation, undefined, `scripts/gossip-sim --seed ${seed} --peers ${peers}`)
}
