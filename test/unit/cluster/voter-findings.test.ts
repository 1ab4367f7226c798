import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { voterFindings } from '../../../src/cluster/health/voter-findings.ts'
import { safety } from '../../../src/cluster/membership/voters.ts'
import type { ClusterState } from '../../../src/data/state.ts'

import { addPeer, threePeers } from '../../helpers/cluster-fixture.ts'

const voters = suite('status of voters')

function of(change: (state: ClusterState) => void) {
  const state = threePeers()
  change(state)
  return voterFindings(state, null, () => undefined)
}

voters('a peer that is being left becomes no voter: one that decides alone is told', () => {
  const [found] = of(state => {
    state.peers[2]!.state = 'draining'
    state.voters = [1]
  })
  assert.is(found!.code, 'single_voter')
})

voters(
  'one that decides alone beside others who soon will is a warning: it is not to be stopped',
  () => {
    const alone = (state: ClusterState) => {
      state.voters = [1]
    }
    const [found] = of(alone)
    assert.equal([found!.health, found!.code], ['warn', 'single_voter'])
    assert.match(found!.message, 'two more become voters by themselves')
    const withoutThird = of(state => {
      alone(state)
      state.peers[2]!.state = 'down'
    })
    assert.not.ok(withoutThird.some(one => one.code === 'single_voter'))
  },
)

voters('two recoveries apart from each other are an error, with the way out', () => {
  const [found] = of(state => {
    state.rival = { peer: 2, gives_way: false }
  })
  assert.is(found!.health, 'error')
  assert.is(found!.code, 'recovered_twice')
  assert.match(found!.message, 'here and by p2, apart from each other; p2 has stopped')
  assert.match(found!.next, 'shoal cluster recover')
  const stopped = of(state => {
    state.rival = { peer: 2, gives_way: true }
    state.reachable = false
  })
  assert.equal(
    stopped.map(one => one.code),
    ['recovered_twice'],
    'who gave way has no leader, and is not told to recover for that',
  )
})

voters('who was removed is told how to join again, and what comes first if it never heard', () => {
  const cutOff = (removed: boolean) => {
    const state = { ...threePeers(), reachable: false, removed }
    state.peers[2]!.state = 'out'
    const [found, ...others] = voterFindings(state, 3, () => undefined)
    assert.equal([found!.code, others], ['not_a_member', []])
    return found!.next
  }
  assert.match(cutOff(true), /^to use the machine again: shoal cluster leave/)
  assert.match(cutOff(false), /^let it reach another peer.*shoal cluster leave/)
})

voters('a peer whose consensus log fails says so', () => {
  const [found] = of(state => {
    state.log_fault = 'the consensus log cannot be written: No space left on device'
  })
  assert.is(found!.health, 'error')
  assert.is(found!.code, 'consensus_log')
  assert.match(found!.message, 'does not vote: the consensus log cannot be written')
})

voters('the only voter without its log says who can go on', () => {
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

voters('what may still fail is said in words', () => {
  const said = (voters: number[], down: number[]) => {
    const state = threePeers()
    for (const name of ['p4', 'p5']) addPeer(state, name)
    state.voters = voters
    for (const id of down) state.peers[id - 1]!.state = 'down'
    return safety(state)
  }
  assert.is(said([1, 2, 3], []), 'one of the voters p1, p2, p3 may fail')
  assert.match(said([1, 2, 3, 4, 5], []), /^2 of the voters/)
  assert.is(
    said([1, 2, 3, 4, 5], [5]),
    'of the voters p5 is away; 1 more of p1, p2, p3, p4 may fail',
  )
  assert.match(said([1, 2, 3], [3]), /one more of p1, p2 goes/)
})

voters.run()
