// Crashes the peer of a task after each commit, and cancels backups and restores, in the simulated world.
// Every task must end with a true outcome.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { taskOutcomes, taskRecords } from '../../../src/state/documents/tasks.ts'
import { job, type Site, simulate } from '../../sim/site.ts'
import { type SimulatedScenario, simulatedScenarios } from '../../sim/task-scenarios.ts'

const test = suite('outcomes of tasks')

/**
 * Runs a task, and crashes its peer after `commits` of the cluster. Returns false if it had ended
 * by then.
 */
async function crashAfter(scenario: SimulatedScenario, commits: number): Promise<boolean> {
  let hasCrashed = false
  await simulate(async site => {
    const { cluster, world } = site
    const { start, check } = await scenario(site)
    await world.settle()
    const earlier = taskOutcomes.all(cluster.state)
    let count = 0
    cluster.observers.push(({ after }) => {
      const [record] = taskRecords.all(after).values()
      if (!record || ++count !== commits) return
      hasCrashed = true
      const peer = cluster.peer(record.peer)!
      peer.setPowered(false)
      world.outside.after(30_000, () => peer.setPowered(true))
    })
    await start()
    await world.pass(600_000)
    const outcomes = [...taskOutcomes.all(cluster.state).values()].filter(
      one => !earlier.has(one.id),
    )
    assert.equal([taskRecords.all(cluster.state).size, outcomes.length], [0, 1])
    await check(outcomes[0]!)
  })
  return hasCrashed
}

for (const [title, scenario] of Object.entries(simulatedScenarios)) {
  test(`${title} survives a crash after each commit`, async () => {
    let commits = 1
    while (await crashAfter(scenario, commits)) commits++
    assert.ok(commits > 1)
  })
}

async function show({ stage, cluster, world }: Site, id: string | undefined) {
  await world.pass(10_000)
  const { state, error } = await stage.require(cluster, 'task.show', { params: { id: id! } })
  return [state, error?.code]
}

test('a backup that fails says why, and one that is cancelled says so', () =>
  simulate(async site => {
    const { stage, cluster, bucket } = site
    await site.setUp(null)
    bucket.refusedPrefix = 'data/'
    const first = await stage.require(cluster, 'backup.create', { body: job })
    const second = await stage.require(cluster, 'backup.create', { body: job })
    const [state, code] = await show(site, first.task)
    assert.equal([state, typeof code], ['retrying', 'string'])
    await stage.require(cluster, 'task.cancel', { params: { id: first.task! } })
    bucket.refusedPrefix = null
    await site.world.pass(600_000)
    assert.equal(
      [await show(site, first.task), await show(site, second.task)],
      [
        ['cancelled', undefined],
        ['done', undefined],
      ],
    )
    assert.equal(
      (await site.list()).map(one => one.snapshot),
      [second.snapshot],
    )
  }))

test('the volume of a restore is incomplete until it is done, and a cancellation is its outcome', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await stage.require(cluster, 'backup.create', { body: job })
    await world.settle()
    cluster.ioMsMax = 60_000
    const restore = () =>
      stage.require(cluster, 'backup.restore', { body: { ...job, name: 'new' } })
    const stateOfVolume = async () =>
      (await stage.require(cluster, 'volume.list', { query: { prefix: 'new', usage: false } }))[0]
        ?.state
    const first = await restore()
    assert.is(await stateOfVolume(), 'incomplete')
    await stage.require(cluster, 'backup.cancel', { body: { volume: 'new' } })
    const second = await restore()
    await stage.require(cluster, 'task.cancel', { params: { id: second.task! } })
    cluster.ioMsMax = 10
    const third = await restore()
    await world.settle()
    const states = []
    for (const { task } of [first, second, third]) states.push((await show(site, task))[0])
    assert.equal([states, await stateOfVolume()], [['cancelled', 'cancelled', 'done'], 'ok'])
  }))

test.run()
