// Tests that a pass of the runner costs in proportion to its tasks. It counts the reads of the records
// of jobs, because a time would depend on the load of the machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { restoreTask } from '../../../src/services/protection/backups/restoring/restore-task.ts'
import { backupTask } from '../../../src/services/protection/backups/writing/backup-task.ts'
import type { TaskKind } from '../../../src/services/tasks/task-kind.ts'
import { tasksIn, waitOf } from '../../../src/services/tasks/task-steps.ts'
import { idleJob } from '../../../src/state/backup-queue.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('the cost of waiting tasks')
const kinds = [restoreTask({} as never), backupTask({} as never, () => [])] as unknown as TaskKind[]

/** Returns a state in which each of `count` volumes has a waiting restore and a waiting backup. */
function stateWith(count: number, noteRead: () => void): ClusterState {
  const state = threePeers()
  const ids = Array.from({ length: count }, (_, at) => at + 1)
  const counted = <T extends object>(job: T) =>
    new Proxy(job, {
      get: (_, key) => {
        noteRead()
        return Reflect.get(job, key)
      },
    })
  const document = (key: string, value: object) => ({
    key,
    version: 1,
    volume: null,
    body: JSON.stringify(value),
  })
  const task = (kind: string, volume: number, step: number, data: object) =>
    document(`task/${kind}-${volume}`, { id: `${kind}-${volume}`, kind, step, peer: 1, data })
  state.volumes = ids.map(id => makeVolume(id, `vm${id}`))
  state.documents = ids.flatMap(volume => [
    document(`restore-task/${volume}`, { task: `restore-${volume}`, member: 0 }),
    task('restore', volume, 1, { members: [['a', 'a']] }),
    task('backup', volume, 0, {
      target: 't',
      pending: [{ volume, identity: 'i', phase: 'started' }],
    }),
  ])
  const status = { progress: null, error: null }
  state.sites.restores = ids.map(volume => counted({ volume, is_done: false, status })) as never
  state.sites.backups = ids.map(id => counted({ ...idleJob(id, 't'), request: {} })) as never
  return state
}

function readsOfPass(count: number): number {
  let reads = 0
  const state = stateWith(count, () => reads++)
  const waiting = tasksIn(state, kinds).filter(task => waitOf(state, task))
  assert.is(waiting.length, 2 * count)
  return reads
}

test('ten times as many restores and backups cost ten times as much', () => {
  assert.is(readsOfPass(300), 10 * readsOfPass(30))
})

test.run()
