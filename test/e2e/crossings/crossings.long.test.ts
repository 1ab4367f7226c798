// A model-based test of the places where features meet. Like test/e2e/volumes/model.long.test.ts, it runs
// shuffled decks of steps and compares every byte with a model, but on two clusters and with the
// features in steps/. After each step, every process must be alive.
//
// SHOAL_CROSSINGS_MINUTES and SHOAL_CROSSINGS_SEED set the duration and the seed, which fixes the steps.
// To narrow a failure down, SHOAL_CROSSINGS_WITHOUT lists steps to leave out. A failure prints the steps,
// and keeps the peers' logs.
import { cpSync, mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { sized } from '../../helpers/size.ts'
import { audit, checkAll } from './checks.ts'
import { addTargets, backupSteps } from './steps/backups.ts'
import { clockSteps } from './steps/clocks.ts'
import { exportSteps } from './steps/exports.ts'
import { keySteps } from './steps/keys.ts'
import { mirrorSteps } from './steps/mirrors.ts'
import { recycleBinSteps } from './steps/recycle-bin.ts'
import { rescueSteps } from './steps/rescues.ts'
import { createToken, tokenSteps } from './steps/tokens.ts'
import { createVolume, volumeSteps } from './steps/volumes.ts'
import { type Steps, World } from './world.ts'

const durationMs = Number(process.env.SHOAL_CROSSINGS_MINUTES ?? sized(8, 30)) * 60_000
const seed = Number(process.env.SHOAL_CROSSINGS_SEED ?? 1)
const leftOut = process.env.SHOAL_CROSSINGS_WITHOUT?.split(',') ?? []
/** After this many decks, each kind of step must have applied at least once. */
const decksForCoverage = 4

const steps: Steps = {
  ...volumeSteps,
  ...exportSteps,
  ...recycleBinSteps,
  ...mirrorSteps,
  ...backupSteps,
  ...rescueSteps,
  ...keySteps,
  ...tokenSteps,
  ...clockSteps,
}
const kinds = Object.keys(steps).filter(name => !leftOut.includes(name))
const counts = new Map(kinds.map(name => [name, 0]))

const test = suite('crossings')
const world = new World(seed)

before(test, async () => {
  await world.up()
  await addTargets(world)
  for (const site of world.sites) {
    await createToken(site)
    for (const name of world.dice.shuffle(world.model.freeNames(site)).slice(0, 3))
      await createVolume(world, site, name)
  }
})
test.after(() => world.down())

/** Runs a shuffled deck until it ends or the time is over, and returns whether it has ended. */
async function runDeck(endMs: number): Promise<boolean> {
  const deck = kinds.flatMap(name => Array<string>(steps[name]![0]).fill(name))
  for (const name of world.dice.shuffle(deck)) {
    if (performance.now() > endMs) return false
    world.log.push(`${new Date().toISOString().slice(11, 23)} ${name}`)
    if ((await steps[name]![1](world)) === false) {
      world.log.pop()
      continue
    }
    counts.set(name, counts.get(name)! + 1)
    await checkAll(world)
  }
  return true
}

function reportFailure(thrown: unknown): void {
  const kept = mkdtempSync(join(tmpdir(), 'shoal-crossings-'))
  for (const site of world.sites)
    for (const { name, dir } of site.peers)
      cpSync(peerPaths(dir).logDir, join(kept, `${site.name}-${name}`), { recursive: true })
  console.log(world.log.join('\n'))
  console.log(`seed ${seed} has failed at the last of these steps; the logs are in ${kept}`)
  console.log(thrown)
}

test(`seed ${seed} keeps every peer alive, and every byte`, async () => {
  const endMs = performance.now() + durationMs
  let decks = 0
  try {
    for (let isComplete = true; isComplete;) {
      isComplete = await runDeck(endMs)
      if (isComplete) decks++
      world.log.push('audit')
      await audit(world)
    }
  } catch (thrown) {
    reportFailure(thrown)
    // A process that has ended is the likely cause of any other error.
    for (const site of world.sites) site.assertAlive()
    throw thrown
  }
  const total = [...counts.values()].reduce((sum, count) => sum + count)
  console.log(`${total} steps and ${world.refusals} refused commands:`, Object.fromEntries(counts))
  if (decks >= decksForCoverage)
    assert.equal(
      kinds.filter(name => counts.get(name) === 0),
      [],
      'every kind of step has run',
    )
})

test.run()
