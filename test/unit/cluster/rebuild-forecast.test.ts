// Tests what the status says about the disks of a dead peer, and about their rebuild.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { statusOf } from '../../helpers/fixtures/status-fixture.ts'

function withDeadPeer(change: (state: ClusterState) => void) {
  const { disks, reasons } = statusOf(state => {
    state.peers[2]!.state = 'down'
    state.peers_down = [{ peer: 3, since_ms: Date.UTC(2030, 0, 1) }]
    state.settings.rebuild_after_ms = 600_000
    change(state)
  })
  return { disks, message: reasons.find(one => one.code === 'peer_down')!.message }
}

function useTwoReplicas(state: ClusterState): void {
  const policy = state.policies[0]!
  policy.redundancy = { replicas: { copies: 2 } }
  for (const pg of policy.pgs) Object.assign(pg, { members: [1, 3], in_sync: [1] })
}

test('the disks of a dead peer count as down', () => {
  assert.equal(withDeadPeer(() => undefined).disks, { total: 3, in: 2, down: 1 })
})

test('the start of the rebuild is given only if it can happen', () => {
  assert.match(withDeadPeer(useTwoReplicas).message, 'starts by itself, at 2030-01-01T00:10:00Z')
  assert.match(withDeadPeer(() => undefined).message, 'cannot be rebuilt')
  const planned = withDeadPeer(state => {
    useTwoReplicas(state)
    state.peers[2]!.maintenance_until_ms = Date.UTC(2030, 0, 2)
  })
  assert.match(planned.message, 'starts by itself, at 2030-01-02T00:00:00Z')
})

test('a policy without volumes promises no rebuild', () => {
  const { message } = withDeadPeer(state => {
    state.policies.unshift({ ...structuredClone(state.policies[0]!), id: 9, name: 'unused' })
    useTwoReplicas(state)
  })
  assert.match(message, 'cannot be rebuilt')
})

test.run()
