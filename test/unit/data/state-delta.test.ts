// Compares the subsets and sums that deltas maintain with a scan, and counts the records that they visit.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { StateDelta } from '../../../src/data/protocol.ts'
import type { ClusterState, VolumeRecord } from '../../../src/data/state.ts'
import { applyDelta, volumeSubset, volumeSums } from '../../../src/data/state-delta.ts'
import { Dice } from '../../helpers/dice.ts'
import { emptyState, makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'

function change(state: ClusterState, volumes: VolumeRecord[], removed_volumes: number[] = []) {
  const changes: StateDelta['changes'] = {
    ...{ index: state.index + 1, time_ms: 0, outline: null, volumes, removed_volumes },
    ...{ exports: [], removed_exports: [], released_names: [], held_names: [], pgs: [] },
    ...{ snapshot_groups: [], documents: [], removed_documents: [], events: [], event_count: 0 },
  }
  return applyDelta(state, { changes } as StateDelta)
}

test('subsets and sums equal those of a scan, also in older states', () => {
  const ofFirstPolicy = volumeSubset(one => one.policy === 1)
  const counts = volumeSums(one => [[one.policy, 1]])
  const check = (state: ClusterState) => {
    const groups = Map.groupBy(state.volumes, one => one.policy)
    assert.equal(ofFirstPolicy(state), groups.get(1) ?? [])
    assert.equal(counts(state), new Map([...groups].map(([key, all]) => [key, all.length])))
  }
  const [dice, states] = [new Dice(1), [emptyState()]]
  while (states.length < 300) {
    const ids = [1, 2, 3, 4, 5, 6, 7, 8].filter(() => dice.chance(0.25))
    const removed = ids.filter(() => dice.chance(0.4))
    const kept = ids.filter(id => !removed.includes(id))
    const changed = kept.map(id => makeVolume(id, `v${id}-${states.length}`, dice.between(1, 3)))
    states.push(change(states.at(-1)!, changed, removed))
    check(states.at(-1)!)
  }
  states.forEach(check)
})

test('a change visits as many records among 2,000 volumes as among 100', () => {
  const visitsAmong = (length: number) => {
    let visits = 0
    const all = volumeSubset(() => ++visits > 0)
    const state = change(
      emptyState(),
      Array.from({ length }, (_, id) => makeVolume(id, `v${id}`)),
    )
    all(state)
    visits = 0
    assert.is(all(change(state, [makeVolume(7, 'renamed')], [9])).length, length - 1)
    return visits
  }
  assert.is(visitsAmong(2_000), visitsAmong(100))
})

test.run()
