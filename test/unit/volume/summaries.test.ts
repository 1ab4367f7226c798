// Tests the replies from which the console builds its tables: searches, pages and redundancy.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { firstRows } from '../../../src/api/routes/first-rows.ts'
import type { EventRecord } from '../../../src/data/state.ts'
import { withNamedSubjects } from '../../../src/services/cluster/event-subjects.ts'
import { redundancyOf } from '../../../src/services/volume/redundancy.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makePg, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('volume summaries')

test('a search counts all matches, and returns one sorted page of them', async () => {
  const state = threePeers()
  for (let id = 1; id <= 200; id++) {
    const labels = { team: id % 2 === 0 ? 'even' : 'odd' }
    state.volumes.push({ ...makeVolume(id, `vm${id}`), size_bytes: 4096 * id, labels })
  }
  state.volumes[6]!.labels['shoal.import'] = 'vm7'
  const { api, close } = await startApi(data => Object.assign(data, { state, selfId: 1 }))
  const search = async (query: object) => {
    const { matches, volumes } = await api.call('volume.search', { query: { limit: 2, ...query } })
    return [matches, ...volumes.map(row => row.name)]
  }
  try {
    assert.equal(await search({ offset: 8 }), [200, 'vm9', 'vm10'])
    assert.equal(await search({ sort: 'size', descending: true }), [200, 'vm200', 'vm199'])
    assert.equal(await search({ match: 'VM19 team=even' }), [5, 'vm190', 'vm192'])
    assert.equal(await search({ sort: 'state' }), [200, 'vm7', 'vm1'])
    assert.equal(await search({ deleted: true }), [0])
  } finally {
    await close()
  }
})

test('the redundancy is that of the worst placement group, and names the absent disk', () => {
  const state = threePeers()
  state.policies[0]!.pgs[1] = makePg(1, [1, 2, 3], [1, 2])
  const { absent, ...figures } = redundancyOf(state, makeVolume(1, 'db0'))
  const spare = { spare_for_writes: 0, spare_for_data: 1 }
  assert.equal(figures, { width: 3, available: 2, ...spare, groups: 4, degraded_groups: 1 })
  assert.equal(
    absent.map(one => [one.disk, one.peer, one.cause]),
    [[3, 'p3', 'resyncing']],
  )
})

test('a limited list has the most relevant matches, and an unlimited one keeps its order', () => {
  const select = (query: object) =>
    firstRows(
      ['db-long', 'web', 'DB'],
      query,
      row => [row],
      row => row.length,
    )
  assert.equal(select({ match: 'db' }), ['db-long', 'DB'])
  assert.equal(select({ match: 'db', limit: 1 }), ['DB'])
})

test('events name their peer or volume, unless it no longer exists', () => {
  const state = threePeers()
  state.volumes.push(makeVolume(7, 'db0'))
  const events = ['peer 2', 'volume 7', 'volume 8'].map(subject => ({ subject }) as EventRecord)
  const subjects = withNamedSubjects(state, events).map(event => event.subject)
  assert.equal(subjects, ['peer p2', 'volume db0', 'volume 8'])
})

test.run()
