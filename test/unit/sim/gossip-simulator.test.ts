// Runs the short form of the gossip simulator (docs/internals/gossip-simulator.md): the scenarios of small
// clusters with their mutants, and a few seeds.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { mutants } from '../../../src/common/mutants.ts'
import { expectScenario, expectSeed } from '../../sim/gossip/expect.ts'
import { runSeed, scenarios } from '../../sim/gossip/scenarios.ts'
import { World } from '../../sim/gossip/world.ts'

const test = suite('gossip simulator')

for (const [name, { isLarge }] of Object.entries(scenarios))
  if (!isLarge) test(`${name} passes, and detects its mutants`, () => expectScenario(name))

test('clusters of three and of five heal after random faults', async () => {
  for (let seed = 1; seed <= 4; seed++) await expectSeed(seed, seed % 2 === 0 ? 3 : 5)
})

test('a seed replays exactly', async () => {
  const replay = async () => {
    const lines: string[] = []
    const world = new World({ seed: 9, trace: line => lines.push(line) })
    await world.run(() => runSeed(world, 3))
    return [...lines, ...world.peers.map(peer => peer.machine.bytes)]
  }
  assert.equal(await replay(), await replay())
})

test('each mutant of gossip has a scenario', () => {
  const detected = Object.values(scenarios).flatMap(({ detects }) => Object.keys(detects))
  const all = Object.keys(mutants).filter(name => name.startsWith('Gossip'))
  assert.equal(detected.sort(), all.sort())
})

test.run()
