// Crashes the peer of a task after each commit, and cancels backups and restores, in the simulated world.
// Every task must end with a true outcome.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { activateMutant } from '../../../src/common/mutants.ts'
import { leaseMs } from '../../../src/services/tasks/leases.ts'
import type { TaskKind } from '../../../src/services/tasks/task-kind.ts'
import {
  cancelTask,
  newTaskId,
  startTask,
  type TaskRecord,
  taskOutcomes,
  taskRecords,
} from '../../../src/state/documents/tasks.ts'
import { sharesOf } from '../../../src/state/exports/shares.ts'
import { startRunner } from '../../helpers/fixtures/task-runner.ts'
import { scenarios } from '../../helpers/scenarios/tasks.ts'
import { checkNoTaskHeld } from '../../sim/checks/tasks.ts'
import { setUp } from '../../sim/group-site.ts'
import { job, type Site, simulate, useLevel5 } from '../../sim/site.ts'
import { type SimulatedScenario, simulatedScenarios } from '../../sim/task-scenarios.ts'

const test = suite('outcomes of tasks')

/**
 * Runs a task, and crashes its peer after `commits` of the cluster. Returns false if it had ended
 * by then.
 */
async function crashAfter(
  title: string,
  scenario: SimulatedScenario,
  commits: number,
): Promise<boolean> {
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
      one => !earlier.has(one.id) && one.kind === title.split(' ')[0],
    )
    assert.equal([taskRecords.all(cluster.state).size, outcomes.length], [0, 1])
    await check(outcomes[0]!)
  })
  return hasCrashed
}

test('every kind of task has a scenario that interrupts it', () =>
  simulate(async ({ cluster }) => {
    const titles = Object.keys({ ...scenarios, ...simulatedScenarios })
    const { kinds } = cluster.peers[0]!.control!.services.recordedTasks
    assert.equal(
      [...new Set(titles.map(title => title.split(' ')[0]))].sort(),
      kinds.map(one => one.name).sort(),
    )
  }))

for (const [title, scenario] of Object.entries(simulatedScenarios)) {
  if (!title.match(process.env.SHOAL_TASK ?? '')) continue
  test(`${title} survives a crash after each commit`, async () => {
    let commits = 1
    while (await crashAfter(title, scenario, commits)) commits++
    assert.ok(commits > 1)
  })
}

/**
 * Stops the control process of a task's peer after the commit that starts the task. Its data process
 * runs on.
 */
function hangAtStart(scenario: SimulatedScenario): Promise<void> {
  return simulate(async site => {
    const { cluster, world } = site
    const { start, check } = await scenario(site)
    await world.settle()
    let first: TaskRecord | undefined
    cluster.observers.push(({ after }) => {
      if (first) return
      first = taskRecords.all(after).values().next().value
      if (first) cluster.peer(first.peer)!.control!.setPaused(true)
    })
    void start()
    await world.outside.sleep(2 * leaseMs)
    checkNoTaskHeld(world, cluster, first!.peer)
    cluster.peer(first!.peer)!.control!.setPaused(false)
    await world.pass(600_000)
    await check(taskOutcomes.get(cluster.state, first!.id)!)
  })
}

test('another peer continues the task of a control process that hangs', async () => {
  const scenario = simulatedScenarios['restore of a group']!
  await hangAtStart(scenario)
  activateMutant('TaskLeaseNeverLapses')
  const isDetected = await hangAtStart(scenario).then(() => false, Boolean)
  activateMutant(null)
  assert.ok(isDetected, 'the mutant was not detected')
})

/** Starts a task on the first peer, whose only step never ends and ignores its cancellation. */
async function startEndlessTask({ cluster }: Site): Promise<string> {
  const steps = [{ title: 'hanging', run: () => new Promise(() => undefined) }]
  const kind: TaskKind = { name: 'endless', steps, cancellation: () => '' }
  for (const { id, control } of cluster.peers) {
    const { port, loops, log } = control!
    startRunner({ cluster: port, clock: control!, loops, log, selfId: () => id, kinds: [kind] })
  }
  const id = newTaskId('endless')
  const task = { id, kind, title: 'it', data: {} as never, peer: 1, destinations: [] }
  cluster.commit({ type: 'write_documents', writes: [startTask(cluster.state, task)] }, 'client')
  return id
}

test('a slow step keeps its lease, and one that hangs does not block its cancellation', () =>
  simulate(async site => {
    const { cluster, world } = site
    const id = await startEndlessTask(site)
    await world.outside.sleep(4 * leaseMs)
    const record = taskRecords.get(cluster.state, id)!
    assert.is(record.peer, 1)
    cluster.commit({ type: 'write_documents', writes: cancelTask(cluster.state, record) }, 'client')
    await world.outside.sleep(leaseMs / 2)
    assert.is(taskOutcomes.get(cluster.state, id)?.state, 'cancelled')
  }))

test('at level 5 a task stays with its peer, which may be one of release 3.0', () =>
  simulate(async site => {
    const { cluster, world } = site
    await useLevel5(site)
    cluster.peer(1)!.control!.setPaused(true)
    const id = await startEndlessTask(site)
    await world.outside.sleep(4 * leaseMs)
    assert.is(taskRecords.get(cluster.state, id)!.peer, 1)
  }))

async function show({ stage, cluster, world }: Site, id: string | undefined) {
  await world.pass(10_000)
  const { state, error } = await stage.require(cluster, 'task.show', { params: { id: id! } })
  return [state, error?.code]
}

test('a verification of several chains outlives its client', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    for (const full of [true, false, true]) {
      await stage.require(cluster, 'backup.create', { body: { ...job, full } })
      await world.pass(60_000)
    }
    const earlier = (await site.list()).map(one => one.snapshot)
    const request = { ...job, snapshot: earlier.pop()!, earlier }
    const control = cluster.peer(1)!.control!
    const { sites, recordedTasks } = control.services
    const lost = AbortSignal.abort()
    control.run(() => void sites.stored.verify(request, null, lost).catch(() => undefined))
    await world.pass(60_000)
    const { state, result } = (await recordedTasks.lastOutcome('verify-db@vault', null))!
    assert.equal([state, result], ['done', { backups: 3, damaged: 0 }])
  }))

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

test('the name of a running backup or restore leads to the ID that keeps its outcome', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    const idOf = async (id: string) =>
      (await stage.require(cluster, 'task.show', { params: { id } })).task
    await site.setUp(null)
    cluster.ioMsMax = 60_000
    const backup = await stage.require(cluster, 'backup.create', { body: job })
    assert.is(await idOf('backup-db@vault'), backup.task)
    await world.pass(600_000)
    const restore = await stage.require(cluster, 'backup.restore', {
      body: { ...job, name: 'new' },
    })
    assert.is(await idOf('restore-new'), restore.task)
  }))

/** Backs a group up, and changes the content of each part of its member `wal` with `change`. */
async function setUpGroup(site: Site, change: (body: string) => string): Promise<void> {
  await setUp(site, 24)
  await site.stage.require(site.cluster, 'named_schedule.remove', { params: { name: 'shop' } })
  for (const [key, [version]] of site.bucket.objects)
    if (key.startsWith('data/wal/')) Object.assign(version!, { body: change(version!.body!) })
}

const damage = (body: string) => 'x'.repeat(body.length)
const again = { target: 'vault', suffix: '-again' }

async function restoredVolumes({ stage, cluster }: Site): Promise<string[]> {
  const all = await stage.require(cluster, 'volume.list', { query: { usage: false } })
  return all.filter(one => one.name.endsWith('-again')).map(one => `${one.name} ${one.state}`)
}

test('no volume of a group is complete before the others', async () => {
  const script = async (site: Site) => {
    const { stage, cluster, world } = site
    await setUpGroup(site, body => body)
    const seen = new Set<number>()
    cluster.observers.push(({ before, after }) => {
      if (after.sites.restores.length < before.sites.restores.length)
        seen.add(after.sites.restores.length)
    })
    cluster.ioMsMax = 1_000
    await stage.require(cluster, 'backup.restore_group', { body: { ...again, volume: 'log' } })
    await world.pass(600_000)
    assert.equal([...seen], [0])
    assert.equal(await restoredVolumes(site), ['data-again ok', 'log-again ok', 'wal-again ok'])
    const { recordedTasks } = cluster.peers[0]!.control!.services
    for (const name of ['restore-data-again', 'restore-log-again', 'restore-wal-again'])
      assert.is((await recordedTasks.lastOutcome(name, null))?.state, 'done')
  }
  await simulate(script)
  activateMutant('TaskReleasesMember')
  const isDetected = await simulate(script).then(() => false, Boolean)
  activateMutant(null)
  assert.ok(isDetected, 'the mutant was not detected')
})

test('the restore of a damaged backup fails, and is undone with its group', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUpGroup(site, damage)
    cluster.ioMsMax = 1_000
    const body = { ...again, volume: 'log' }
    const [first] = await stage.require(cluster, 'backup.restore_group', { body })
    await world.pass(60_000)
    assert.equal(await show(site, first!.task), ['failed', 'would_lose_data'])
    assert.equal([await restoredVolumes(site), cluster.state.sites.restores], [[], []])
  }))

test('the restore of a whole target continues after a damaged backup, and names it', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUpGroup(site, damage)
    const { task } = await stage.require(cluster, 'backup.restore_all', { body: again })
    await world.pass(60_000)
    const { state, result } = await stage.require(cluster, 'task.show', { params: { id: task } })
    assert.equal([state, Object.keys(result!.errors as object)], ['failed', ['wal-again']])
    assert.equal(await restoredVolumes(site), ['data-again ok', 'log-again ok'])
  }))

test('a share gets its new settings and its new peer in one commit', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await (await simulatedScenarios['add_peers to a share']!(site)).start()
    await world.pass(60_000)
    const { owner } = sharesOf(cluster.state)[0]!
    const seen = new Set<boolean>()
    cluster.observers.push(({ after }) => {
      const share = sharesOf(after)[0]!
      seen.add((share.owner !== owner) === JSON.stringify(share.settings).includes('10.0.7.0'))
    })
    const body = { serve_on: owner === 1 ? 'a3' : 'a1', networks: ['10.0.7.0/24'] }
    await stage.require(cluster, 'share.set', { params: { name: 'docs' }, body })
    assert.equal([...seen], [true])
  }))

test.run()
