// Stops the control process of a restore at each of its moments, until another peer has finished the restore
// and a client uses the volume. The old attempt must then write nothing. The restore begins at level 5,
// because any later one writes through the head, which fences it.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { activateMutant } from '../../../src/common/mutants.ts'
import { leaseMs } from '../../../src/services/tasks/leases.ts'
import { simulate, useLevel5 } from '../../sim/site.ts'
import { simulatedScenarios } from '../../sim/task-scenarios.ts'
import { volumeBlocks } from '../../sim/world/storage.ts'

const test = suite('a restore that has hung')
const stepMs = 3

/** Returns false if the restore has ended within `delayMs` after it has opened its volume. */
async function hangAfter(delayMs: number): Promise<boolean> {
  let hasHung = false
  await simulate(async site => {
    const { cluster, world } = site
    const { level } = cluster.state
    await useLevel5(site)
    void (await simulatedScenarios['restore of a volume']!(site)).start()
    while (cluster.state.exports.length === 0) await world.outside.sleep(1)
    const [opened] = cluster.state.exports
    // Only at level 6 does another peer take the restore over.
    cluster.state = { ...cluster.state, level }
    cluster.commitTime()
    await world.outside.sleep(delayMs)
    if (cluster.state.sites.restores.length === 0) return
    hasHung = true
    const control = cluster.peer(opened!.peer)!.control!
    control.setPaused(true)
    await world.outside.sleep(2 * leaseMs)
    assert.equal(cluster.state.sites.restores, [])
    // The simulator has no clients, so this export stands for theirs.
    const exports = [{ ...opened!, id: opened!.id + 100, owner: { type: 'operator' } as const }]
    cluster.state = { ...cluster.state, exports }
    cluster.commitTime()
    const volume = cluster.state.volumes.find(one => one.name === 'new')!
    for (let block = 0; block < volumeBlocks; block++) cluster.storage.write(volume, block, 999)
    const content = () => String(cluster.storage.content(cluster.state, volume))
    const written = content()
    // The runner interrupts the attempt once it has the new state, which is slow to arrive here.
    const read = control.port.state.bind(control.port)
    control.port.state = ageMs => control.sleep(100).then(() => read(ageMs))
    control.setPaused(false)
    await world.settle()
    assert.is(content(), written)
  })
  return hasHung
}

async function hangAtEachMoment(): Promise<void> {
  let delayMs = 0
  while (await hangAfter(delayMs)) delayMs += stepMs
  assert.ok(delayMs > 0)
}

test.after.each(() => activateMutant(null))

test('it leaves the writes of a client alone', hangAtEachMoment)

test('without the check of its export, it would not', async () => {
  activateMutant('TaskWritesToSuccessor')
  assert.ok(await hangAtEachMoment().then(() => false, Boolean), 'the mutant was not detected')
})

test.run()
