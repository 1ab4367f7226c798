// Runs a kind of task whose steps the test controls, on the real state machine, to check the rules of
// `TaskRunner`. test/e2e/tasks has the real kinds.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { activateMutant } from '../../../src/common/mutants.ts'
import { Collection } from '../../../src/data/documents.ts'
import { RecordedTasks } from '../../../src/services/tasks/recorded-tasks.ts'
import type { RunningTask, TaskKind } from '../../../src/services/tasks/task-kind.ts'
import {
  expireOutcomes,
  outcomeLifetimeMs,
  peerOfTask,
} from '../../../src/services/tasks/task-steps.ts'
import {
  newTaskId,
  startTask,
  taskOutcomes,
  taskRecords,
} from '../../../src/state/documents/tasks.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { startRunner } from '../../helpers/fixtures/task-runner.ts'
import { until } from '../../helpers/until.ts'

const test = suite('task runner')
const marks = new Collection<true>('mark')
let fixture: ApiFixture
let tasks: RecordedTasks
/** The calls of the steps, in order. */
let calls: string[]
/** What the second step does before it writes its mark. */
let second: (task: RunningTask<never>) => Promise<unknown>

const mark = (name: string, value?: true) => fixture.cluster.change(marks.edit(name, () => value))
const marked = async () => [...marks.all(await fixture.cluster.state(0)).keys()]
const step = (name: string) => ({
  title: name,
  run: async (task: RunningTask<never>) => {
    calls.push(name)
    if (name === 'b') await second(task)
    await mark(name, true)
  },
  undo: async () => {
    calls.push(`undo ${name}`)
    await mark(name)
  },
})
const kind: TaskKind = {
  name: 'marks',
  steps: ['a', 'b', 'c'].map(step),
  cancellation: () => 'no mark stays',
  result: () => ({ count: 3 }),
}

async function start(peer = 1, prefix?: string): Promise<string> {
  const task = {
    id: newTaskId('marks'),
    kind,
    title: 'the marks',
    data: {} as never,
    destinations: [],
    peer,
    prefix,
  }
  await fixture.cluster.change(state => startTask(state, task))
  return task.id
}

async function outcomeOf(id: string) {
  await until('the outcome', async () => (await tasks.find(id, null))?.ended_at !== undefined)
  return (await tasks.find(id, null))!
}

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  const { cluster, loops } = fixture
  calls = []
  second = async () => undefined
  tasks = new RecordedTasks(cluster, [kind], () => 1)
  startRunner({ cluster, loops, kinds: [kind] })
})
test.after.each(async () => {
  activateMutant(null)
  await fixture.close()
})

test('a task runs its steps once, and keeps its outcome for a week', async () => {
  const id = await start()
  const { state, result } = await outcomeOf(id)
  assert.equal([state, result, calls], ['done', { count: 3 }, ['a', 'b', 'c']])
  const now = await fixture.cluster.state(0)
  assert.equal([taskRecords.all(now).size, expireOutcomes(now)], [0, []])
  assert.equal(expireOutcomes({ ...now, time_ms: now.time_ms + outcomeLifetimeMs + 1 }), [
    taskOutcomes.write(now, id, undefined),
  ])
  await failure(tasks.cancel((await tasks.find(id, null))!, false), 'refused')
})

test('the outcomes leave the copy of the state on a small disk to other records', async () => {
  await outcomeOf(await start())
  const state = structuredClone(await fixture.cluster.state(0))
  const outcome = state.documents.find(one => one.key.startsWith('task-outcome/'))!
  state.documents = Array.from({ length: 100 }, (_, at) => ({
    ...outcome,
    key: `task-outcome/${at}`,
  }))
  const expiredWith = (diskBytes: number, ageMs: number) => {
    const disks = state.disks.map(disk => ({ ...disk, size_bytes: diskBytes }))
    return expireOutcomes({ ...state, disks, time_ms: state.time_ms + ageMs }).length
  }
  assert.equal([expiredWith(2 ** 34, 3_600_000), expiredWith(2 ** 28, 0)], [0, 0])
  assert.is(100 - expiredWith(2 ** 28, 3_600_000), Math.floor(8192 / outcome.body.length))
})

test('a failure undoes the steps in reverse, and stays in the outcome and in an event', async () => {
  second = () => Promise.reject(new ShoalError('no_space', 'it is full', { next: 'free space' }))
  const { state, error } = await outcomeOf(await start())
  assert.equal([state, error?.code, error?.hint], ['failed', 'no_space', 'free space'])
  assert.equal([calls, await marked()], [['a', 'b', 'undo b', 'undo a'], []])
  const { events } = await fixture.cluster.state(0)
  assert.is(events.at(-1)?.message, 'the marks has failed: it is full')
})

test('an outage repeats the step instead', async () => {
  second = async () => {
    if (calls.length === 2) throw new ShoalError('unavailable', 'there is no leader')
  }
  assert.is((await outcomeOf(await start())).state, 'done')
  assert.equal(calls, ['a', 'b', 'b', 'c'])
})

/** Holds the second step until another peer has taken the task over, and returns the marks after it. */
async function marksAfterTakeover(): Promise<string[]> {
  const held = Promise.withResolvers<void>()
  const ended = Promise.withResolvers<void>()
  second = async () => {
    await held.promise
    await mark('late', true).finally(ended.resolve)
  }
  const id = await start()
  await until('the second step', async () => calls.includes('b'))
  await fixture.cluster.change(taskRecords.edit(id, record => ({ ...record!, peer: 2 })))
  held.resolve()
  await ended.promise
  return marked()
}

test('a step commits nothing after another peer has taken its task over', async () => {
  assert.equal(await marksAfterTakeover(), ['a'])
})

test('without its fence, it would', async () => {
  activateMutant('TaskUnfenced')
  assert.ok((await marksAfterTakeover()).includes('late'))
})

test('a cancellation interrupts the step, and undoes the task', async () => {
  second = ({ signal }) => new Promise(resolve => signal.addEventListener('abort', resolve))
  const id = await start()
  await until('the second step', async () => calls.includes('b'))
  const { state, message } = await tasks.cancel((await tasks.find('marks', null))!, false)
  assert.equal([state, message, await marked()], ['cancelled', 'no mark stays', []])
  assert.is((await outcomeOf(id)).error, undefined)
})

test('a voter continues the task of a peer that is down', async () => {
  const id = await start(2)
  await fixture.mutate(({ peers }) => {
    for (const peer of peers.slice(1)) peer.state = 'down'
  })
  const state = await fixture.cluster.state(0)
  assert.is((await outcomeOf(id)).state, 'done')
  activateMutant('TaskStaysOnDeadPeer')
  const record = { id, kind: kind.name, title: '', data: {}, peer: 2, step: 0, started_ms: 0 }
  assert.is(peerOfTask(state, { record, kind }), 2)
})

test('a token with a prefix sees only its own tasks, and none of an earlier project', async () => {
  const create = () =>
    fixture.api.call('project.create', { body: { name: 'shop', prefix: 'shop-' } } as never)
  await create()
  const [own, other] = [await start(1, 'shop-'), await start()]
  await Promise.all([own, other].map(outcomeOf))
  const isSeen = async (id: string, prefix: string) => (await tasks.find(id, prefix)) !== undefined
  assert.equal(
    [await isSeen(own, 'shop-'), await isSeen(other, 'shop-'), await isSeen(own, 'bank-')],
    [true, false, false],
  )
  await fixture.api.call('project.delete', { params: { name: 'shop' } })
  await create()
  assert.is(await isSeen(own, 'shop-'), false)
})

test.run()
