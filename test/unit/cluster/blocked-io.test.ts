import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { StatusInput } from '../../../src/cluster/health/status.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { statusOf as of } from '../../helpers/status-of.ts'

const waits = suite('I/O that waits')

waits('without voters to decide, I/O waits for the silent copies that count', () => {
  const silent = (...ids: number[]): Partial<StatusInput> => ({
    presenceOf: id => (ids.includes(id) ? 'suspect' : 'up'),
  })
  const cut = (state: ClusterState) => {
    state.reachable = false
  }
  const found = of(cut, silent(2, 3))
  const said = found.reasons.find(reason => reason.code === 'io_waits')
  assert.match(said?.message ?? '', '1 volume of policy default: reads and writes wait for p2, p3')
  assert.is(said?.next, 'start shoal on p2, p3')
  assert.equal(found.volumes, { total: 1, degraded: 0, blocked: 1 })
  assert.is(of(cut, silent()).volumes.blocked, 0, 'voters without copies are not missed')
  assert.is(of(() => undefined, silent(2)).volumes.blocked, 0, 'somebody decides')
  const out = (state: ClusterState) => {
    cut(state)
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1]
  }
  assert.not(of(out, silent(2, 3)).reasons.some(reason => reason.code === 'io_waits'))
})

waits('copies that count are waited for also when it was decided that their peers are down', () => {
  const stopped = (state: ClusterState) => {
    state.reachable = false
    for (const peer of state.peers.slice(1)) peer.state = 'down'
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 3]
  }
  const { reasons } = of(stopped)
  const said = reasons.map(reason => reason.message).join('; ')
  assert.match(said, 'reads and writes wait for p3:')
  assert.match(said, 'nothing can be changed; I/O waits where a copy is away')
  assert.not.match(said, 'on until')
  assert.not.match(said, 'reads go on')
  const isBack = of(stopped, { presenceOf: id => (id === 2 ? 'down' : 'up') })
  assert.not(isBack.reasons.some(reason => reason.code === 'io_waits'))
})

waits.run()
