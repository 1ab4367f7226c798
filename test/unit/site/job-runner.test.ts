// Tests the task runner's jobs against the order in which its reads and its attempts complete.

import { setImmediate } from 'node:timers/promises'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { repeatAdvised, ShoalError } from '../../../src/common/errors.ts'
import type { JobStatus } from '../../../src/data/state.ts'
import type { Job } from '../../../src/services/tasks/job.ts'
import { endedError } from '../../../src/services/volume/transfers/sessions.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { startRunner } from '../../helpers/fixtures/task-runner.ts'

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
  const runner = startRunner({ cluster: cluster as never, clock, recurringJobs: () => jobs })
  const beginPass = async () => {
    runner.wake()
    await clock.pass(1_000)
  }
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

/** Returns the next step that the runner records for a job that fails with `error`. */
async function recordedAdvice(error: ShoalError): Promise<string | null | undefined> {
  const clock = new SteppedClock()
  const state = { ...threePeers(), voters: [1] }
  const cluster = {
    state: async () => state,
    nowMs: async () => 0,
    change: async (decide: () => unknown) => decide(),
  }
  const recorded = Promise.withResolvers<JobStatus>()
  const job: Job = {
    id: 'backup-1-nas',
    kind: 'backup',
    destination: 'nas',
    dueMs: 0,
    version: '',
    status: { progress: null, error: null },
    report: status => recorded.resolve(status) as never,
    run: () => Promise.reject(error),
  }
  const runner = startRunner({ cluster: cluster as never, clock, recurringJobs: () => [job] })
  runner.wake()
  await clock.pass(1_000)
  const { error: shown } = await recorded.promise
  runner.stop()
  return shown?.next
}

test('a job replaces the advice to repeat a request, however that is worded', async () => {
  const marked = new ShoalError('io', 'failed', { next: 'try once more', data: repeatAdvised })
  for (const error of [marked, endedError()])
    assert.match((await recordedAdvice(error)) ?? '', 'the job retries by itself')
  const other = new ShoalError('denied', 'failed', { next: 'replace the key' })
  assert.is(await recordedAdvice(other), 'replace the key')
})

test('a lost reply is recorded as an error only if the job still has work', async () => {
  const outcomes = { retried: 0, 'due later': 1e9, ended: null }
  for (const [outcome, dueMs] of Object.entries(outcomes)) {
    const clock = new SteppedClock()
    const state = { ...threePeers(), voters: [1] }
    const done = async () => 0
    const cluster = {
      state: async () => state,
      nowMs: done,
      change: async (decide: () => unknown) => decide(),
      catchUp: done,
    }
    const recorded: JobStatus[] = []
    const job: Job = {
      id: 'verify-nas',
      kind: 'verify',
      destination: 'nas',
      dueMs: 0,
      version: '',
      status: { progress: null, error: null },
      report: status => recorded.push(status) as never,
      run: async () => {
        jobs = dueMs === null ? [] : [{ ...job, dueMs }]
        throw new ShoalError('unavailable', 'no cluster leader answered in time')
      },
    }
    let jobs = [job]
    const runner = startRunner({ cluster: cluster as never, clock, recurringJobs: () => jobs })
    runner.wake()
    await clock.pass(500)
    await setImmediate()
    runner.stop()
    assert.is(recorded.length, outcome === 'retried' ? 1 : 0, outcome)
  }
})

test.run()
