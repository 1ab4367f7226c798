// Tests that a recovery of the cluster ends the shares and the NVMe exports, with the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { type Loop, Loops } from '../../../src/common/loop.ts'
import { startRecordUpgrade } from '../../../src/daemon/record-upgrade.ts'
import { startRecoveryRecord } from '../../../src/daemon/recovery-record.ts'
import { lowestWorkingLevel } from '../../../src/data/level.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { updateCommand } from '../../../src/services/failover/changes.ts'
import { isEndedByRecovery } from '../../../src/services/failover/recovery.ts'
import { hasUnsettledRecovery } from '../../../src/state/documents/recovered-access.ts'
import { allServices } from '../../../src/state/exports/services.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { makeShare, putShare } from '../../helpers/fixtures/share-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('services after a recovery')
let state: ClusterState
let fixture: ApiFixture
let leader: Loop[]

const enabled = () => allServices(state).map(one => one.settings.is_enabled)
const ended = () => allServices(state).map(one => isEndedByRecovery(state, one))

function startLeader(): void {
  const loops = new Loops(systemClock, createLog('error'))
  leader = [startRecoveryRecord, startRecordUpgrade].map(one => one(loops, fixture.cluster))
  for (const loop of leader) {
    fixture.peer.onChange(() => loop.wake())
    loop.wake()
  }
}

test.before.each(async () => {
  state = { ...threePeers(), volumes: [makeVolume(1, 'docs'), makeVolume(2, 'db')] }
  putShare(state, makeShare({ id: 1, name: 'docs' }, [2, 3], '10.0.0.50/24', 'smb'))
  fixture = await startApi(data => Object.assign(data, { state, selfId: 1 }))
  await fixture.cluster.change(() => ({
    type: 'create_service',
    volume: 2,
    identity: '2'.repeat(32),
    settings: {
      candidates: [{ peer: 2, portal: '10.0.0.2:4420', slot: 0 }],
      is_enabled: true,
      protocol: { type: 'nvme', nqn: 'nqn.2026-01.test:db', transports: ['tcp'], hosts: [] },
    },
  }))
})
test.after.each(() => {
  for (const loop of leader) loop.stop()
  return fixture.close()
})

test('they end at once, are disabled, and stay enabled when the operator has decided', async () => {
  assert.equal(ended(), [false, false])
  await fixture.mutate(now => void now.incarnation++)
  assert.equal(ended(), [true, true])
  startLeader()
  await until('the leader', async () => !hasUnsettledRecovery(state))
  assert.equal(enabled(), [false, false])
  const advice = state.events.filter(one => one.code === 'service_disabled').map(one => one.message)
  assert.match(advice.join(), /export set db --enable.*share set docs --enable/)

  for (const one of allServices(state))
    await fixture.cluster.change(() =>
      updateCommand(state, one, { ...one.settings, is_enabled: true }),
    )
  assert.equal(
    [enabled(), ended()],
    [
      [true, true],
      [false, false],
    ],
  )
})

test('a recovery under an earlier release disables nothing at the upgrade', async () => {
  await fixture.mutate(now => Object.assign(now, { incarnation: 2, level: lowestWorkingLevel - 1 }))
  assert.equal(ended(), [false, false])
  startLeader()
  await fixture.api.call('cluster.upgrade')
  assert.equal(
    [enabled(), ended()],
    [
      [true, true],
      [false, false],
    ],
  )
})

test.run()
