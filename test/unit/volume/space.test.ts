// Tests the prediction of merges, the limits on snapshot space and overcommitment, and the leader's watch.
// test/e2e/volumes/space.long.test.ts compares the predictions with what real stores free.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { parseSnapshotLimit } from '../../../src/common/space-limits.ts'
import type { SnapshotRecord, VolumeRecord } from '../../../src/data/state.ts'
import { refuseScheduledSnapshot } from '../../../src/services/cluster/capacity/space-limits.ts'
import { mergedStacks } from '../../../src/services/volume/snapshots/exclusive-space.ts'
import { ownSnapshotSchedule } from '../../../src/state/schedules/short-forms.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { storeSchedule } from '../../helpers/fixtures/schedules.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('space')
const [MiB, GiB] = [2 ** 20, 2 ** 30]
const hourMs = 3_600_000
const db = { params: { name: 'db' } }
let fixture: ApiFixture

test.before.each(async () => {
  const state = threePeers()
  fixture = await startApi(data => Object.assign(data, { state, selfId: 1 }))
  const body = { name: 'db', size: GiB, policy: null, block_size: 512 } as const
  await fixture.api.call('volume.create', { body })
  // Each layer overwrites the same MiB on each of the three disks.
  const layers = () => volume().tree.layers.length
  fixture.data.overrides.set('volume.usage', () => ({
    written_bytes: { 1: layers() * MiB, 2: layers() * MiB, 3: layers() * MiB },
  }))
  fixture.data.overrides.set('volume.stacks', ({ stacks }) => ({
    blocks: 768 * layers(),
    visible: (stacks as unknown[]).map(() => 768),
    complete: [1, 2, 3],
  }))
})
test.after.each(() => fixture.close())

const volume = () => fixture.data.state!.volumes[0]!
const names = () => volume().tree.snapshots.map(one => one.name.replace('-1h-', ''))
const reason = async (code: string) =>
  (await fixture.api.call('status.show')).reasons.find(one => one.code === code)

/**
 * Returns a chain with a snapshot on every layer but the top. The volume's own schedule has taken those
 * named `auto…`, and a named one those named `kept…`, which have lost their label.
 */
function chain(first: number, all: string[]): VolumeRecord['tree'] {
  const ids = [first, ...all.map((_, index) => first + index + 1)]
  const times = { created_ms: 1, expires_ms: null, locked_until_ms: null }
  const snapshots = all.map((name, index): SnapshotRecord => {
    const id = index + 1
    const schedule_ms = /^(auto|kept)/.test(name) ? hourMs : null
    const identity = `${id}`.padStart(32, '0')
    const fields = {
      id,
      name: name.replace('auto', 'auto-1h-'),
      identity,
      group: id,
      layer: ids[index]!,
      size_bytes: GiB,
      labels: {},
    }
    return { ...fields, ...times, schedule_ms, state: 'sealed' }
  })
  const layers = ids.map(id => ({ id, base: id === first ? null : id - 1 }))
  return { ...makeVolume(first, '').tree, layers, top: ids.at(-1)!, snapshots }
}

function giveSnapshots(...all: string[]): Promise<void> {
  const keep: [number, number][] = [[hourMs, 24]]
  return fixture.mutate(state => {
    storeSchedule(
      state,
      ownSnapshotSchedule(volume().id, { every_ms: hourMs, keep, lock_ms: null }),
    )
    Object.assign(volume(), { tree: chain(volume().lineage, all) })
  })
}

function limit(snapshot_space_max: string | null) {
  return fixture.api.call('volume.set', { ...db, body: { snapshot_space_max } })
}

test('layers merge unless a snapshot names the lower one, or a branch begins there', () => {
  // A rollback to snapshot 1 has left the snapshots 2 and 3 on a branch.
  const tree = chain(1, ['a', 'b', 'c'])
  tree.layers[3]!.base = 1
  const without = (...ids: number[]) => mergedStacks(tree, id => !ids.includes(id))
  assert.equal(without(), [[1], [2], [3], [4]])
  assert.equal(without(1), [[1], [2], [3], [4]])
  assert.equal(without(2), [[1], [2, 3], [4]])
  assert.equal(without(3), [[1], [2], [4]])
  assert.equal(without(1, 2, 3), [[1, 4]])
})

test('at its limit a volume loses its oldest scheduled snapshots, and no others', async () => {
  await giveSnapshots('auto1', 'manual', 'auto2', 'auto3', 'auto4')
  await fixture.api.call('policy.set', {
    params: { name: 'default' },
    body: { snapshot_space_max: '50%' },
  })
  assert.is((await limit('3MiB')).snapshot_space_max, '3MiB')
  for (let pass = 0; pass < 4; pass++)
    await fixture.services.spaceWatch.pass(await fixture.cluster.state())
  assert.equal(names(), ['manual', 'auto3', 'auto4'])
  assert.not(await reason('snapshot_space_exceeded'))
  assert.match(
    await fixture.services.metrics(),
    `shoal_volume_snapshot_bytes{volume="db"} ${3 * MiB}\n`,
  )
  assert.is((await limit(null)).snapshot_space_max, '50%')
})

test('a limit spares a snapshot that was taken out of its schedule, or has outlived it', async () => {
  await giveSnapshots('kept1', 'auto1', 'auto2', 'auto3')
  await limit('3MiB')
  await fixture.services.spaceWatch.pass(await fixture.cluster.state())
  assert.equal(names(), ['kept1', 'auto2', 'auto3'])
  await giveSnapshots('auto1', 'auto2', 'auto3', 'auto4')
  await fixture.api.call('schedule.remove', db)
  await limit('2MiB')
  await fixture.services.spaceWatch.pass(await fixture.cluster.state())
  assert.is(names().length, 4)
})

test('if dropping them cannot help, they stay, and new snapshots wait', async () => {
  await giveSnapshots('one', 'two', 'auto1', 'auto2')
  await limit('1MiB')
  await fixture.services.spaceWatch.pass(await fixture.cluster.state())
  assert.is(names().length, 4)
  assert.match(
    (await reason('snapshot_space_exceeded'))!.message,
    'hold 4MiB, more than their limit of 1MiB',
  )
  assert.throws(() => refuseScheduledSnapshot(fixture.data.state!, volume()), /their limit/)
  const body = { snapshots: ['db@new'], keep_ms: null, lock_ms: null, freeze: false }
  await failure(fixture.api.call('snapshot.create', { body }), 'no_space')
  await limit(null)
  await fixture.services.spaceWatch.pass(await fixture.cluster.state())
  assert.not(await reason('snapshot_space_exceeded'))
})

test('the limit on overcommitment covers every way in which volumes appear or grow', async () => {
  const { api } = fixture
  const create = (name: string, size: number) =>
    api.call('volume.create', { body: { name, size, policy: null, block_size: 512 } })
  await create('old', GiB)
  await api.call('volume.delete', { params: { name: 'old' } })
  await api.call('policy.set', {
    params: { name: 'default' },
    body: { overcommit_max: 1.5 },
  })
  await api.call('volume.resize', { ...db, body: { size: 3 * GiB } })
  for (const request of [
    () => create('new', MiB),
    () => api.call('volume.resize', { ...db, body: { size: 4 * GiB } }),
    () => api.call('volume.clone_current', { ...db, body: { names: ['copy'], policy: null } }),
    () => fixture.services.recycleBin.restore('old', null),
  ])
    assert.match((await failure(request(), 'no_space')).why!, 'leaves room for 0B')
})

test('the largest volume is listed first, and the snapshot to delete is completed', async () => {
  await giveSnapshots('one', 'two')
  await fixture.mutate(state =>
    state.volumes.push({ ...makeVolume(9, 'large'), size_bytes: 2 * GiB }),
  )
  const env = { SHOAL_SERVER: fixture.api.socketPath }
  const printed = async (line: string) => (await runShoal(line.split(' '), { env })).stdout
  assert.match(await printed('volume list --sort size'), /^NAME.*\nlarge /)
  assert.match(await printed('__complete snapshot delete db@t'), /^db@two\s*$/)
})

test('a limit needs a unit', () => {
  assert.equal(['1.5G', '50%', 'none'].map(parseSnapshotLimit), ['1536MiB', '50%', null])
  for (const text of ['50', '0%', '0GiB', '-1GiB', ''])
    assert.throws(() => parseSnapshotLimit(text))
})

test.run()
