// Breaks the product or a checker in ways that the control plane's simulator could overlook. Each must fail
// the seed.
import { mock } from 'node:test'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { Pins } from '../../../src/services/protection/backups/history/pins.ts'
import { workloadsOf } from '../../../src/state/exports/workloads.ts'
import { Stage } from '../../sim/actors/stage.ts'
import { Ledger } from '../../sim/checks/ledger.ts'
import { runSeed } from '../../sim/run.ts'
import type { Commit } from '../../sim/world/cluster.ts'

const test = suite('verdict of the control simulator')

test.after.each(() => mock.restoreAll())

async function failedCheck(workload: string): Promise<string | undefined> {
  return (await runSeed(1, { with: [workload, 'only'], rounds: 2 })).violation?.check
}

test('a status that cannot be read after the faults is not taken for OK', async () => {
  mock.method(Stage.prototype, 'status', async () => undefined)
  assert.is(await failedCheck('snapshots'), 'no-status')
})

test('a bug that the product reports only as an event fails the seed', async () => {
  const adopt = mock.method(Pins.prototype, 'adopt')
  adopt.mock.mockImplementationOnce(() => Promise.reject(new TypeError('a bug in the retention')))
  assert.is(await failedCheck('backups'), 'internal-error')
})

test('a checker that throws fails the seed, although the proposer tolerates the error', async () => {
  const follow = mock.method(Ledger.prototype, 'follow', (_: unknown, { after }: Commit) => {
    // The first such commit is the report of an agent, which retries after a timeout.
    if (workloadsOf(after).every(share => share.reports.length === 0)) return
    follow.mock.restore()
    throw new ShoalError('timeout', 'a bug in the checker')
  })
  assert.is(await failedCheck('shares'), 'crash')
})

test.run()
