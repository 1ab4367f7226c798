// Tests the tasks of a flatten and of a change of policy or key, and the loops that delete snapshots,
// on the real state machine. The tests finish the work themselves, in place of the volume's head.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { ConversionStarter } from '../../../src/daemon/reconcile/conversion-starter.ts'
import type { Command } from '../../../src/data/command.ts'
import { snapshotsOf, type VolumeRecord } from '../../../src/data/state.ts'
import { volumeSpaceLimits } from '../../../src/services/cluster/capacity/space-limits.ts'
import { SpaceWatch } from '../../../src/services/volume/space/watch.ts'
import { pendingConversions } from '../../../src/state/documents/pending-conversions.ts'
import { wipes } from '../../../src/state/documents/wipes.ts'
import { schedulesOf } from '../../../src/state/schedules/records.ts'
import { createPolicy } from '../../helpers/cluster/api.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { partsOf } from '../../helpers/fixtures/apply-command.ts'
import { startRunner } from '../../helpers/fixtures/task-runner.ts'
import {
  createVolume,
  startTenants,
  type TenantFixture,
  takeSnapshot,
} from '../../helpers/fixtures/tenant-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('rewrites as tasks')
const MiB = 2 ** 20
const params = { name: 'lab-db' }
let site: TenantFixture

test.before.each(async () => {
  site = await startTenants()
  const stats = { used_bytes: 100 * MiB, writable_bytes: 900 * MiB }
  const open = { path: '', state: 'open', reason: null, scrub: null, checks: [], recovery: null }
  site.data.overrides.set('disk.list', () =>
    [1, 2, 3].map(disk_id => ({ ...open, disk_id, stats })),
  )
  site.data.overrides.set('volume.usage', () => ({ written_bytes: { 1: MiB, 2: MiB, 3: MiB } }))
  await createPolicy(site.api, 'other', { copies: 3, pg_count: 4 })
  await createVolume(site.api, 'lab-db')
})
test.after.each(() => site.close())

const volumeNamed = (name: string) => site.data.state!.volumes.find(one => one.name === name)!
const change = (fields: Partial<VolumeRecord>, name = 'lab-db') =>
  site.mutate(() => void Object.assign(volumeNamed(name), fields))
const show = (id: string) => site.api.call('task.show', { params: { id } })
const move = async (policy: string, delete_snapshots = false) =>
  (
    await site.api.call('volume.set_policy', {
      params,
      body: { policy, dry_run: false, delete_snapshots },
    })
  ).task!

async function outcomeOf(id: string): Promise<string> {
  const runner = startRunner({ cluster: site.cluster, kinds: site.services.recordedTasks.kinds })
  await until('the outcome', async () => {
    runner.wake()
    return (await show(id)).ended_at !== undefined
  }).finally(() => runner.stop())
  return (await show(id)).message!
}

/** Calls `overtake` just before the first proposal of a command of this type arrives. */
function beforeProposal(type: Command['type'], overtake: () => void): () => boolean {
  let hasArrived = false
  site.data.overrides.set('propose', ({ command }) => {
    if (!hasArrived && partsOf(command as Command).some(one => one.type === type)) {
      hasArrived = true
      overtake()
    }
    return { outcome: site.data.apply(command as Command), index: site.data.state!.index }
  })
  return () => hasArrived
}

test('a move has one ID, which its name leads to, and keeps its outcome', async () => {
  const id = await move('other')
  assert.equal([await move('other'), (await show('convert-lab-db')).task], [id, id])
  await site.api.call('task.pause', { params: { id } })
  assert.is((await show(id)).state, 'paused')
  await change({ conversion: null, policy: 2 })
  assert.is(await outcomeOf(id), 'the move of lab-db to policy other has succeeded')
})

test('a cancelled move says so, even if the next one begins before its peer has noticed', async () => {
  const first = await move('other')
  await site.api.call('task.cancel', { params: { id: first } })
  const second = await move('other')
  assert.match((await show(first)).message!, 'was cancelled: lab-db keeps policy default')
  assert.is((await show(second)).ended_at, undefined)
})

test('a move that release 3.0 has begun gets a task when it is requested again', async () => {
  await site.cluster.change(() => ({
    type: 'convert_volume',
    volume: volumeNamed('lab-db').id,
    policy: 2,
  }))
  const id = await move('other')
  await change({ conversion: null, policy: 2 })
  assert.match(await outcomeOf(id), 'has succeeded')
})

test('an encryption ends after its wipe, and says so if that was cancelled', async () => {
  const key = { id: '01'.repeat(8), wrapper: '02'.repeat(8), sealed: '03'.repeat(92) }
  const { id: volume } = volumeNamed('lab-db')
  await site.cluster.change(wipes.edit(`${volume}`, () => ({ key: null, state: 'done' }), volume))
  await change({ encryption: { kind: 'encrypted', key } })
  const { task } = await site.api.call('volume.encrypt', {
    params,
    body: { rekey: false, dry_run: false },
  })
  assert.match((await show(task!)).message!, 'overwriting its old blocks')
  await site.api.call('task.cancel', { params: { id: task! } })
  assert.match(await outcomeOf(task!), 'the old blocks of lab-db are still on the disks')
})

test('a tenant follows its flatten without learning the parent, and cannot cancel it', async () => {
  await createVolume(site.api, 'image')
  await takeSnapshot(site.api, 'image@v1')
  const body = { names: ['lab-vm'], policy: null }
  await site.api.call('volume.clone', { params: { name: 'image@v1' }, body })
  const { task } = await site.lab.call('volume.flatten', { params: { name: 'lab-vm' } })
  const input = { params: { id: task! } }
  assert.match((await show(task!)).message!, 'image@v1')
  const seen = [
    await site.lab.call('task.show', input),
    await site.lab.call('task.list', { query: { recorded: true } }),
  ]
  assert.not.match(JSON.stringify(seen), 'image')
  await failure(site.shop.call('task.show', input), 'not_found')
  await failure(site.lab.call('task.cancel', input), 'denied')
  await change({ parent: null }, 'lab-vm')
  assert.is(await outcomeOf(task!), 'the flatten of lab-vm has succeeded')
})

for (const type of ['delete_snapshots', 'convert_volume'] as const) {
  test(`the leader proposes no ${type} for a change that has just been cancelled`, async () => {
    const { id } = volumeNamed('lab-db')
    if (type === 'delete_snapshots') await takeSnapshot(site.api, 'lab-db@s')
    const before = structuredClone(volumeNamed('lab-db'))
    await site.cluster.change(pendingConversions.edit(`${id}`, () => ({ policy: 2 }), id))
    const hasArrived = beforeProposal(type, () => {
      const writes = [pendingConversions.write(site.data.state!, `${id}`, undefined)]
      site.data.apply({ type: 'write_documents', writes })
    })
    const loops = new Loops(systemClock, createLog('error'))
    new ConversionStarter(site.cluster, loops)
    loops.wake()
    await until('the proposal', async () => hasArrived())
    loops.stop()
    assert.equal(volumeNamed('lab-db'), before)
  })
}

test('a snapshot is dropped at its limit, unless that has just been raised', async () => {
  const { api, data, cluster } = site
  const hourMs = 3_600_000
  await api.call('schedule.add', {
    params,
    body: { every_ms: hourMs, keep: [{ period_ms: hourMs, count: 9 }] },
  })
  const [schedule] = schedulesOf(data.state!, volumeNamed('lab-db'))
  for (const at of [1, 2]) await takeSnapshot(api, `lab-db@s${at}`)
  await site.mutate(() => {
    for (const snapshot of volumeNamed('lab-db').tree.snapshots)
      Object.assign(snapshot, { name: `${schedule!.name}-${snapshot.name}`, schedule_ms: hourMs })
  })
  data.overrides.set('volume.stacks', ({ stacks }) => {
    const visible = (stacks as unknown[]).map(() => 1)
    return { blocks: 3, visible, complete: [1, 2, 3] }
  })
  const limit = () =>
    api.call('volume.set', { params, body: { snapshot_space_max: '4KiB' } as never })
  const pass = async () =>
    new SpaceWatch(cluster, systemClock, async () => new Map()).pass(await cluster.state())
  await limit()
  const hasArrived = beforeProposal('delete_snapshots', () => {
    const writes = [volumeSpaceLimits.write(data.state!, `${volumeNamed('lab-db').id}`, undefined)]
    data.apply({ type: 'write_documents', writes })
  })
  await pass()
  assert.equal([hasArrived(), snapshotsOf(volumeNamed('lab-db')).length], [true, 2])
  await limit()
  await pass()
  assert.is(snapshotsOf(volumeNamed('lab-db')).length, 1)
  assert.is(data.state!.events.at(-1)?.code, 'snapshot_dropped')
})

test.run()
