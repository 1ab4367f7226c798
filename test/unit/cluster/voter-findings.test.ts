// Tests the health findings about voters and cluster membership.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { voterFindings } from '../../../src/services/cluster/availability/voter-findings.ts'
import type { Liveness } from '../../../src/services/cluster/liveness.ts'
import { describeFaultTolerance } from '../../../src/services/cluster/membership/voters.ts'

import { addPeer, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const unseen = { presenceOf: () => undefined, isRunning: () => false }
const voters = suite('voter findings')

function of(change: (state: ClusterState) => void) {
  const state = threePeers()
  change(state)
  return voterFindings(state, null, unseen)
}

voters('a draining peer does not become a voter, so the single voter is reported', () => {
  const [found] = of(state => {
    state.peers[2]!.state = 'draining'
    state.voters = [1]
  })
  assert.is(found!.code, 'single_voter')
})

voters('a single voter is a warning while further voters are about to be added', () => {
  const alone = (state: ClusterState) => {
    state.voters = [1]
  }
  const [found] = of(alone)
  assert.equal([found!.health, found!.code], ['warn', 'single_voter'])
  assert.match(found!.message, 'two more peers become voters automatically')
  const withoutThird = of(state => {
    alone(state)
    state.peers[2]!.state = 'down'
  })
  assert.not.ok(withoutThird.some(one => one.code === 'single_voter'))
})

voters('a lost log needs no step of the operator, also in a cluster of three', () => {
  const [lost, single] = of(state => {
    state.never_vote = [3]
    state.voters = [1]
  })
  assert.match(lost!.next, /by itself.*p3 runs/)
  assert.not.match(`${single!.message} ${single!.next}`, 'third peer')
})

voters('two independent recoveries are an error, with advice', () => {
  const [found] = of(state => {
    state.rival = { peer: 2, gives_way: false }
  })
  assert.is(found!.health, 'error')
  assert.is(found!.code, 'recovered_twice')
  assert.match(found!.message, 'independently here and on p2; p2 has stopped')
  assert.match(found!.next, 'shoal cluster recover')
  const stopped = of(state => {
    state.rival = { peer: 2, gives_way: true }
    state.reachable = false
  })
  assert.equal(
    stopped.map(one => one.code),
    ['recovered_twice'],
    'the side that stopped does not also report a missing leader',
  )
})

voters('two voters that have both continued get the same finding and the same advice', () => {
  const rival = { peer: 2, gives_way: false }
  const [recovered] = of(state => Object.assign(state, { rival }))
  const found = of(state => Object.assign(state, { rival, other_only_voter: 2 }))
  assert.equal(
    found.map(one => [one.code, one.next]),
    [['continued_twice', recovered!.next]],
  )
})

voters('a removed peer gets advice to rejoin, and to confirm an unconfirmed removal first', () => {
  const cutOff = (removed: boolean) => {
    const state = { ...threePeers(), reachable: false, removed }
    state.peers[2]!.state = 'out'
    const [found, ...others] = voterFindings(state, 3, unseen)
    assert.equal([found!.code, others], ['not_a_member', []])
    return found!.next
  }
  assert.match(cutOff(true), /^to reuse this machine: shoal cluster leave/)
  assert.match(cutOff(false), /^let it reach another peer.*shoal cluster leave/)
})

voters('suggests a recovery when the only voter has lost its log', () => {
  const found = of(state => {
    state.voters = [1]
    state.reachable = false
    state.lost_log = true
  })
  assert.equal(
    found.map(one => one.code),
    ['only_log_lost'],
  )
  assert.match(found[0]!.next, 'shoal cluster recover')
})

voters('a lost quorum names the voters that have lost their logs', () => {
  const state = { ...threePeers(), reachable: false }
  const findingOf = (view: Liveness, ...lostLogs: number[]) =>
    voterFindings(state, 1, { ...view, hasLostLog: id => lostLogs.includes(id) })[0]!.brief!
  const withoutP3: Liveness = {
    presenceOf: id => (id === 3 ? 'down' : 'up'),
    isRunning: id => id !== 3,
  }
  const { message, next } = findingOf(withoutP3, 2)
  assert.match(message, 'it does not reach p3, and the consensus log of p2 is lost')
  assert.match(next, /^start shoal on p3; /)
  const allRunning: Liveness = { presenceOf: () => 'up', isRunning: () => true }
  assert.match(findingOf(allRunning, 1, 2).next, 'shoal cluster recover')
  assert.not.match(findingOf(allRunning, 2).next, 'shoal cluster recover')
})

voters('describes how many voters can fail', () => {
  const describe = (voters: number[], down: number[]) => {
    const state = threePeers()
    for (const name of ['p4', 'p5']) addPeer(state, name)
    state.voters = voters
    for (const id of down) state.peers[id - 1]!.state = 'down'
    return describeFaultTolerance(state)
  }
  assert.is(describe([1, 2, 3], []), 'any one of the voters p1, p2, p3 can fail')
  assert.match(describe([1, 2, 3, 4, 5], []), /^any 2 of the voters/)
  assert.is(describe([1, 2, 3, 4, 5], [5]), 'voter p5 is down; 1 more of p1, p2, p3, p4 can fail')
  assert.match(describe([1, 2, 3], [3]), /one more of p1, p2 fails/)
})

voters.run()
