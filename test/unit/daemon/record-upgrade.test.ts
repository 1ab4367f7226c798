// Tests `shoal cluster upgrade` with the real state machine: the refusals before it, and the
// conversion of old records, also when the leader fails halfway.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { type Loop, Loops } from '../../../src/common/loop.ts'
import { startRecordUpgrade } from '../../../src/daemon/record-upgrade.ts'
import type { Command } from '../../../src/data/command.ts'
import { writesPerCommandMax } from '../../../src/data/documents.ts'
import { hasLevel, requireLevel } from '../../../src/data/level.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { projects } from '../../../src/state/documents/projects.ts'
import { sharesOf } from '../../../src/state/exports/shares.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { makeShare, oldShareCommand } from '../../helpers/fixtures/share-fixture.ts'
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
  state = { ...threePeers(), level: 3 }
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
  const loop = startRecordUpgrade(new Loops(systemClock, createLog('error')), fixture.cluster)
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
    fixture.cluster.state().then(now => requireLevel(now, newest, 'a new feature')),
    'unsupported',
  )

test('a new feature is refused until the upgrade, which converts the old records once', async () => {
  startLeader()
  const { message, next } = await refusal()
  assert.is(message, `a new feature needs cluster level ${newest}`)
  assert.match(next!, 'shoal cluster upgrade')
  const shown = await fixture.api.call('project.list')

  assert.equal(await fixture.api.call('cluster.upgrade'), { was: 3, level: newest })
  requireLevel(state, newest, 'a new feature')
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
  assert.match((await refusal()).why!, 'at level 3')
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
  assert.equal([unconverted(), hasLevel(state, newest)], [0, true])
})

test('a new cluster has nothing to wait for', () => {
  assert.ok(hasLevel(threePeers(), newest))
})

test('an upgrade from level 5 repeats no earlier conversion, and refuses no change meanwhile', async () => {
  await fixture.mutate(now => Object.assign(now, { level: 5 }))
  const upgrade = fixture.api.call('cluster.upgrade')
  await until('the level', async () => state.level === newest)
  await fixture.api.call('project.delete', { params: { name: 'new' } })
  startLeader()
  await upgrade
  assert.is(unconverted(), oldProjects)
})

for (const level of [3, 4])
  test(`level ${level} only opens: changes and incomplete lists are refused until the conversion ends`, async () => {
    await fixture.mutate(now => Object.assign(now, { level }))
    const create = () =>
      fixture.api.call('policy.create', { body: { name: 'more', copies: 2 } as never })
    const expectRefusals = async () => {
      for (const request of [create, () => fixture.api.call('share.list')])
        assert.match((await failure(request(), 'unsupported')).next!, 'shoal cluster upgrade')
      const { reasons } = await fixture.api.call('status.show')
      assert.is(reasons.find(one => one.code === 'upgrade_unfinished')!.severity, 'warn')
    }
    await expectRefusals()
    const upgrade = fixture.api.call('cluster.upgrade')
    await until('the level', async () => state.level === newest)
    await expectRefusals()
    startLeader()
    await upgrade
    await create()
    assert.not.match(JSON.stringify(await fixture.api.call('status.show')), 'upgrade_unfinished')
  })

test('at the previous level changes work, and the status stays healthy with a reminder', async () => {
  await fixture.mutate(now => Object.assign(now, { level: newest, level_newest: newest + 1 }))
  const status = await fixture.api.call('status.show')
  assert.is(status.health, 'ok')
  assert.match(JSON.stringify(status), /upgrade_unfinished.*shoal cluster upgrade/)
  await fixture.api.call('project.delete', { params: { name: 'new' } })
})

test('a share of level 3 keeps its settings, its owner and its maintenance', async () => {
  const share = makeShare({ id: 1, name: 'docs' }, [2, 3])
  const extras = { privileged_ports: true, is_damaged: true }
  await fixture.mutate(now => {
    now.volumes = [makeVolume(1, 'docs')]
    const body = JSON.stringify(extras)
    now.documents.push({ key: `share/${share.identity}`, version: 1, volume: 1, body })
  })
  await fixture.cluster.change(() => oldShareCommand(share))
  const { id } = state.services[0]!
  await fixture.cluster.change(() => ({ type: 'assign_service', id, expected: 0, owner: 2 }))
  assert.equal(sharesOf(await fixture.cluster.state()), [])
  startLeader()
  await fixture.api.call('cluster.upgrade')
  share.settings.protocol.share.privileged_ports = true
  delete share.settings.protocol.share.is_any_port_chosen
  const converted = { ...share, owner: 2, epoch: 1, maintenance: { is_damaged: true } }
  assert.equal(sharesOf(await fixture.cluster.state()), [converted])
  assert.equal([state.services, state.documents.filter(one => /^share\//.test(one.key))], [[], []])
})

test.run()
