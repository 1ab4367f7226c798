// Tests the job runner against the order in which its reads and its attempts complete.
import { setImmediate } from 'node:timers/promises'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import type { Job, SiteContext } from '../../../src/services/jobs/job.ts'
import { JobRunner } from '../../../src/services/jobs/job-runner.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const test = suite('job runner')

test('a job that finishes during a pass is not started again from the earlier state', async () => {
  const state = { ...threePeers(), voters: [1] }
  const clock = new SteppedClock()
  let time = Promise.withResolvers<number>()
  const cluster = { state: async () => state, nowMs: () => time.promise }
  const end = Promise.withResolvers<void>()
  let attempts = 0
  const job: Job = {
    id: 'backup-1-nas',
    kind: 'backup',
    destination: 'nas',
    dueMs: 0,
    version: '',
    status: { progress: null, error: null },
    report: () => assert.unreachable('the status does not change') as never,
    run: () => {
      attempts++
      return end.promise
    },
  }
  let jobs = [job]
  const context = { cluster, clock, selfId: () => 1 } as unknown as SiteContext
  const runner = new JobRunner(context, () => jobs)
  const beginPass = async () => {
    runner.wake()
    await clock.pass(1_000)
  }
  const log = createLog('error')
  runner.start(log, new Loops(clock, log))
  time.resolve(0)
  await beginPass()
  assert.is(attempts, 1)

  time = Promise.withResolvers()
  await beginPass()
  jobs = []
  end.resolve()
  await setImmediate()
  time.resolve(0)
  await setImmediate()
  runner.stop()
  assert.is(attempts, 1)
})

test.run()
