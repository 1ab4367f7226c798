// Tests `shoal cluster upgrade` with the real state machine: the refusal of new features before it, and the
// conversion of old records, also when the leader fails halfway.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { type Loop, Loops } from '../../../src/common/loop.ts'
import { createRecordUpgrade } from '../../../src/daemon/record-upgrade.ts'
import type { Command } from '../../../src/data/command.ts'
import { writesPerCommandMax } from '../../../src/data/documents.ts'
import { isUpgraded, requireUpgrade } from '../../../src/data/level.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { projects } from '../../../src/state/documents/projects.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'
import { until } from '../../helpers/until.ts'

const test = suite('the upgrade of the cluster level')
const newest = threePeers().level_newest
/** The conversion of this many projects takes two batches. */
const oldProjects = writesPerCommandMax + 1
let state: ClusterState
let fixture: ApiFixture
let leader: Loop | undefined

test.before.each(async () => {
  state = { ...threePeers(), level: newest - 1 }
  const limits = { size_max: null, used_max: null, volumes_max: null, snapshots_max: null }
  const addProject = (name: string, fields: object) => {
    const project = { name, prefix: `${name}-`, ...limits, lock_max_ms: null, policies: null }
    const body = JSON.stringify({ ...project, ...fields })
    state.documents.push({ key: `project/${name}`, version: 1, volume: null, body })
  }
  addProject('new', { keep_deleted: false })
  for (let at = 0; at < oldProjects; at++) addProject(`old${100 + at}`, {})
  fixture = await startApi(data => Object.assign(data, { state, selfId: 1 }))
})
test.after.each(() => {
  leader?.stop()
  return fixture.close()
})

/** Replaces the leader's loop by one that remembers nothing. */
function startLeader(): void {
  leader?.stop()
  const loop = createRecordUpgrade(fixture.cluster, new Loops(systemClock, createLog('error')))
  fixture.peer.onChange(() => loop.wake())
  loop.wake()
  leader = loop
}

/** Makes the data process fail each proposal for which `isLost` is true. */
function loseProposals(isLost: (command: Command) => boolean): void {
  const { data } = fixture
  data.overrides.set('propose', ({ command }) => {
    if (isLost(command as Command)) throw new PretendError('unavailable', 'the leader has failed')
    return { outcome: data.apply(command as Command), index: state.index }
  })
}

const unconverted = () =>
  [...projects.all(state).values()].filter(one => one.keep_deleted === undefined).length
const refusal = () =>
  failure(
    fixture.cluster.state().then(now => requireUpgrade(now, 'a new feature')),
    'unsupported',
  )

test('a new feature is refused until the upgrade, which converts the old records once', async () => {
  startLeader()
  const { message, next } = await refusal()
  assert.is(message, `a new feature needs cluster level ${newest}`)
  assert.match(next!, 'shoal cluster upgrade')
  const shown = await fixture.api.call('project.list')

  assert.equal(await fixture.api.call('cluster.upgrade'), { was: newest - 1, level: newest })
  requireUpgrade(state, 'a new feature')
  assert.is(unconverted(), 0)
  assert.equal(await fixture.api.call('project.list'), shown)

  const proposals = fixture.data.proposals.length
  assert.equal(await fixture.api.call('cluster.upgrade'), { was: newest, level: newest })
  assert.is(fixture.data.proposals.length, proposals)
})

test('an upgrade that has not raised the level converts nothing, and can be repeated', async () => {
  loseProposals(command => command.type === 'set_cluster_level')
  await failure(fixture.api.call('cluster.upgrade'), 'unavailable')
  startLeader()
  await fixture.mutate(() => undefined)
  assert.match((await refusal()).why!, `at level ${newest - 1}`)
  assert.is(unconverted(), oldProjects)

  fixture.data.overrides.delete('propose')
  await fixture.api.call('cluster.upgrade')
  assert.is(unconverted(), 0)
})

test('the next leader finishes the conversion, and new features wait for that', async () => {
  loseProposals(() => unconverted() < oldProjects)
  startLeader()
  const upgrade = fixture.api.call('cluster.upgrade')
  await until('the first batch', async () => unconverted() === 1)
  leader!.stop()
  assert.is(state.level, newest)
  assert.match((await refusal()).why!, 'still converting')

  fixture.data.overrides.delete('propose')
  startLeader()
  await upgrade
  assert.equal([unconverted(), isUpgraded(state)], [0, true])
})

test('a new cluster has nothing to wait for', () => {
  assert.ok(isUpgraded(threePeers()))
})

test('the status reminds of the upgrade until it has finished, and stays healthy', async () => {
  const before = await fixture.api.call('status.show')
  assert.is(before.health, 'ok')
  assert.match(JSON.stringify(before), /upgrade_unfinished.*shoal cluster upgrade/)
  startLeader()
  await fixture.api.call('cluster.upgrade')
  assert.not.match(JSON.stringify(await fixture.api.call('status.show')), 'upgrade_unfinished')
})

test.run()
