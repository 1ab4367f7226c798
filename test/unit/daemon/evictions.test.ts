// Tests the eviction of replicas whose disk is out or whose store lost writes.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { SessionView } from '../../../src/daemon/reconcile/liveness.ts'
import { addDisk, addPeer } from '../../helpers/fixtures/cluster-fixture.ts'
import {
  allLive,
  applyTables,
  decide,
  finishJoins,
  limits,
  settled,
} from '../../helpers/fixtures/reconcile-fixture.ts'

const evictions = suite('evictions')

evictions('a dead out disk is evicted only where another in-sync replica is available', () => {
  const state = settled(one => {
    addDisk(one, addPeer(one, 'p4'))
    one.disks[2]!.state = 'out'
    one.peers[2]!.state = 'down'
  })
  const sessions = [1, 2, 3, 4].map(peer => ({ peer, isLive: peer !== 3 }))
  applyTables(state, decide({ state, sessions }, limits))
  const commands = decide({ state, sessions }, limits)
  assert.equal(commands[0], {
    type: 'pg_remove',
    target: { disk: 3 },
    reason: 'ordered',
    only: state.policies[0]!.pgs.map(({ index, epoch }) => [{ policy: 1, index }, epoch]),
  })
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [2, 3]
  state.disks[1]!.state = 'out'
  const away = sessions.map(one => ({ ...one, isLive: one.isLive && one.peer !== 2 }))
  state.peers[1]!.state = 'down'
  const found = decide({ state, sessions: away }, limits)
  assert.not(found.some(one => one.type === 'pg_remove'))
})

evictions('a replica whose store is closed does not justify an eviction', () => {
  const state = settled()
  state.disks[2]!.state = 'out'
  state.given_up = [3]
  state.peers[2]!.state = 'down'
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 3]
  const sessions = allLive.map(one => ({ ...one, isLive: one.peer !== 3 }))
  const evicted = (storeStates: ReadonlyMap<number, string>) =>
    decide({ state, sessions, storeStates }, limits).some(one => one.type === 'pg_remove')
  assert.ok(evicted(new Map()))
  for (const closed of ['failed', 'opening']) assert.not(evicted(new Map([[1, closed]])), closed)
  state.given_up = []
  assert.ok(evicted(new Map([[1, 'failed']])), 'the operator removed the disk')
})

evictions('a last replica that lost writes is evicted once another replica returns', () => {
  const lostWrites = { disk: 1, out_at: 0, full: true }
  const state = settled()
  for (const pg of state.policies[0]!.pgs) Object.assign(pg, { in_sync: [1, 2], out: [lostWrites] })
  const removed = (sessions: SessionView[]) =>
    decide({ state, sessions }, limits).filter(one => one.type === 'pg_remove')
  assert.equal(removed(allLive)[0]!.target, { disk: 1 })
  state.peers[1]!.state = 'down'
  assert.equal(removed(allLive.map(one => ({ ...one, isLive: one.peer !== 2 }))), [])
})

for (const diskState of ['out', 'draining'] as const) {
  evictions(`a disk missing after a restore stays in sync although it is ${diskState}`, () => {
    const state = settled(one => {
      addDisk(one, addPeer(one, 'p4'))
      one.disks[2]!.state = diskState
      one.peers[2]!.state = 'down'
      one.missing = [3]
    })
    const sessions = [1, 2, 3, 4].map(peer => ({ peer, isLive: peer !== 3 }))
    for (let round = 0; round < 50; round++) {
      const commands = decide({ state, sessions }, limits)
      if (commands.length === 0) break
      assert.not(commands.some(one => one.type === 'pg_remove'))
      applyTables(state, commands)
      for (const command of commands) finishJoins(state, command)
      for (const pg of state.policies[0]!.pgs) assert.ok(pg.in_sync.includes(3))
    }
  })
}

evictions('an out disk is not evicted while its store is opening', () => {
  const state = settled()
  state.disks[0]!.state = 'out'
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  const storeStates = new Map([[1, 'opening']])
  const evicted = (sessions: SessionView[]) =>
    decide({ state, sessions, storeStates }, limits).some(one => one.type === 'pg_remove')
  assert.not(evicted(allLive), 'it will serve again shortly')
  state.peers[1]!.state = 'down'
  assert.not(
    evicted(allLive.map(one => ({ ...one, isLive: one.peer !== 2 }))),
    'it holds the last replica',
  )
})

evictions('of two closed stores that wait for each other, the out one is evicted', () => {
  const state = settled()
  state.disks[1]!.state = 'out'
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  const storeStates = new Map([1, 2].map((disk): [number, string] => [disk, 'failed']))
  const found = decide({ state, sessions: allLive, storeStates }, limits)
  assert.equal(found.find(one => one.type === 'pg_remove')?.target, { disk: 2 })
})

evictions('a failed disk that the operator removed is evicted although its peer is up', () => {
  const state = settled()
  state.disks[0]!.state = 'out'
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  const storeStates = new Map([1, 2].map((disk): [number, string] => [disk, 'failed']))
  const found = decide({ state, sessions: allLive, storeStates }, limits)
  assert.ok(
    found.some(one => one.type === 'pg_remove'),
    'disk 2 is waiting for this eviction',
  )
})

evictions.run()
