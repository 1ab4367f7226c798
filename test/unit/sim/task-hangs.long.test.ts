// Hangs the control process of a backup or a restore in the simulated world, and upgrades the cluster
// under one. Each must end with a true outcome.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { activateMutant } from '../../../src/common/mutants.ts'
import { leaseMs } from '../../../src/services/tasks/leases.ts'
import { hasLapsed } from '../../../src/state/documents/runner-leases.ts'
import { cancelTask, taskOutcomes, taskRecords } from '../../../src/state/documents/tasks.ts'
import { type Site, simulate, useLevel5 } from '../../sim/site.ts'
import { simulatedScenarios } from '../../sim/task-scenarios.ts'

const test = suite('interrupted backups and restores')

/** Starts a scenario with slow volumes, and returns its task and the peer that has begun to copy. */
async function startCopying(site: Site, title: string, prepare?: (site: Site) => Promise<void>) {
  const { cluster, world } = site
  await prepare?.(site)
  const { start, check } = await simulatedScenarios[title]!(site)
  await world.settle()
  cluster.ioMsMax = 5_000
  void start()
  // A restore of level 6 writes through the volume's head, and all else through an export.
  const copier = () =>
    cluster.state.exports[0] ?? cluster.state.volumes.flatMap(one => one.fill?.writer ?? [])[0]
  for (let waitedMs = 0; !copier(); waitedMs += 10) {
    assert.ok(waitedMs < leaseMs, 'no peer has begun to copy')
    await world.outside.sleep(10)
  }
  const [record] = taskRecords.all(cluster.state).values()
  return { record: record!, peer: cluster.peer(copier()!.peer)!, check }
}

const copyingScenarios = [
  'backup of a volume',
  'restore of a volume',
  'restore of a group in place',
]
for (const title of copyingScenarios) {
  const finishElsewhere = async (site: Site) => {
    const { cluster, world } = site
    const { record, peer, check } = await startCopying(site, title)
    peer.control!.setPaused(true)
    await world.outside.sleep(4 * leaseMs)
    assert.is(taskOutcomes.get(cluster.state, record.id)?.state, 'done')
    peer.control!.setPaused(false)
    await world.pass(60_000)
    assert.not(hasLapsed(cluster.state, peer.id))
    await check(taskOutcomes.get(cluster.state, record.id)!)
  }
  test(`another peer finishes the ${title} whose control process hangs`, async () => {
    await simulate(finishElsewhere)
    activateMutant('TaskLeaseNeverLapses')
    const isDetected = await simulate(finishElsewhere).then(() => false, Boolean)
    activateMutant(null)
    assert.ok(isDetected, 'the mutant was not detected')
  })

  test(`the ${title} can be cancelled while its control process hangs`, () =>
    simulate(async site => {
      const { cluster, world } = site
      const { record, peer } = await startCopying(site, title)
      peer.control!.setPaused(true)
      const writes = cancelTask(cluster.state, { ...record, peer: peer.id })
      cluster.commit({ type: 'write_documents', writes }, 'client')
      await world.outside.sleep(1.5 * leaseMs)
      assert.is(taskOutcomes.get(cluster.state, record.id)?.state, 'cancelled')
      const { restores, backups } = cluster.state.sites
      assert.equal([restores, backups.filter(one => one.current)], [[], []])
    }))

  test(`the ${title} that runs at level 5 finishes after the upgrade`, () =>
    simulate(async site => {
      const { cluster, world } = site
      const { record, check } = await startCopying(site, title, useLevel5)
      for (const peer of cluster.peers) peer.kill()
      // This is the record of release 3.0.
      const { destinations: _, ...older } = taskRecords.get(cluster.state, record.id)!
      const writes = [taskRecords.write(cluster.state, record.id, older)]
      cluster.commit({ type: 'write_documents', writes }, 'client')
      for (const peer of cluster.peers) peer.start()
      cluster.commit({ type: 'set_cluster_level', level: 6 }, 'client')
      assert.equal([cluster.state.level, taskRecords.all(cluster.state).size], [6, 1])
      cluster.ioMsMax = 10
      await world.pass(600_000)
      await check(taskOutcomes.get(cluster.state, record.id)!)
    }))
}

test.run()
