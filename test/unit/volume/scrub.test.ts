// Tests how the progress and the result of a volume scrub are reported.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  formatDamage,
  formatScrub,
  formatWaitingDisks,
  scrubProgress,
} from '../../../src/cli/format/scrub.ts'
import { poll } from '../../../src/common/clock.ts'
import type { BlockRange, Command } from '../../../src/data/command.ts'
import type { ClusterState, ScrubResult } from '../../../src/data/state.ts'
import { scrubOf } from '../../../src/services/volume/scrub-view.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import {
  addDisk,
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const scrub = suite<{ fixture: ApiFixture; state: ClusterState }>('scrub')

scrub.before.each(async context => {
  context.state = threePeers()
  context.state.volumes.push(makeVolume(7, 'db', 1))
  context.fixture = await startApi(data => {
    data.state = context.state
    data.selfId = 1
  })
})
scrub.after.each(context => context.fixture.close())

const params = { name: 'db' }

type Context = { fixture: ApiFixture }

function commit({ fixture }: Context, command: Command): void {
  const outcome = fixture.data.apply(command)
  assert.ok('applied' in outcome, JSON.stringify(outcome))
}

function recordResult(context: Context, scrub: number, disk: number, found: Partial<ScrubResult>) {
  const clean = { blocks: 1, bad: 0, repaired: 0, lost: 0, postponed: 0, metadata: 0 }
  commit(context, { type: 'record_scrub_result', scrub, disk, result: { ...clean, ...found } })
}

function recordLost(context: Context, ranges: BlockRange[], unlisted_blocks = 0): void {
  commit(context, { type: 'record_lost_blocks', volume: 7, ranges, unlisted_blocks })
}

function clearLost(context: Context, ranges: BlockRange[]): void {
  commit(context, { type: 'clear_lost_blocks', volume: 7, ranges })
}

const range = (first: number, count: number): BlockRange => ({ first, count })

/** Polls until the daemon has received the change and reread the state. */
async function until<T>(read: () => Promise<T>, isTrue: (value: T) => boolean): Promise<T> {
  const found = await poll(hangGuardMs, 10, async () => {
    const value = await read()
    return isTrue(value) ? { value } : undefined
  })
  if (!found) throw new Error('timed out waiting for the condition')
  return found.value
}

scrub('is done when every in-sync disk has reported', async context => {
  const { api } = context.fixture
  assert.is(await api.call('volume.scrubbed', { params }), null)
  const started = await api.call('volume.scrub', { params })
  assert.is(started.is_done, false)
  const disks = started.disks.map(one => one.disk)
  assert.ok(disks.length >= 3)
  const numbers = { blocks: 100, bad: 3, repaired: 2, lost: 1, postponed: 0, metadata: 4 }
  for (const disk of disks.slice(1)) recordResult(context, started.id, disk, numbers)
  const query = { id: started.id }
  const read = () => api.call('volume.scrubbed', { params, query })
  const partial = await until(read, now => now?.disks.at(-1)?.result !== null)
  assert.is(partial?.is_done, false)
  recordResult(context, started.id, disks[0], numbers)
  const done = await until(read, now => now?.is_done === true)
  assert.equal(done?.disks[0]?.result, {
    blocks: 100,
    bad: 3,
    repaired: 2,
    lost: 1,
    postponed: 0,
    metadata: 4,
  })
})

scrub(
  'the scrub of a clone waits for the disks of the policy that it inherits from',
  ({ state }) => {
    const [parent, clone] = [makeVolume(8, 'image', 2), makeVolume(9, 'clone')]
    clone.parent = { volume: parent.id, snapshot: 1, is_flattening: false }
    const other = addDisk(state, 1)
    state.volumes.push(parent, clone)
    state.policies.push({ ...makePolicy(2, 'images', 1), pgs: [makePg(0, [other])] })
    const request = { id: 5, volume: 9, requested_ms: 0, newest_disk: other, is_complete: true }
    const isDone = (disks: number[]) => {
      const result = { blocks: 1, bad: 0, repaired: 0, lost: 0, postponed: 0, metadata: 0 }
      const results = disks.map(disk => ({ scrub: 5, disk, result, is_superseded: false }))
      const scrubs = [{ ...request, results }]
      return scrubOf({ ...state, scrubs }, clone, { id: 5, running: [] })!.is_done
    }
    assert.equal([isDone([1, 2, 3]), isDone([1, 2, 3, other])], [false, true])
  },
)

scrub('shows the progress of local and remote disks', async context => {
  const { api, peer, data } = context.fixture
  const { id, disks } = await api.call('volume.scrub', { params })
  const line = { total: 2 ** 30, eta_s: 90 }
  const own = { order: id, done: 2 ** 28, bad_blocks: 0, ...line }
  data.localDisk = { scrub: own }
  const header = { state: 'up', sent_at_ms: 1, map_epoch: 1, load_percent: 1 } as const
  const digest = { kind: 'digest' as const, ...header, control_version: '1', data_version: '1' }
  const scrubs = [{ disk: disks[1]!.disk, order: id, done: 2 ** 29, ...line }]
  peer.recordDigest(2, { ...digest, disks: [], scrubs })
  const read = async () => (await api.call('volume.scrubbed', { params, query: { id } }))!
  const partly = await read()
  assert.equal(partly.disks[0]!.running, { done: 2 ** 28, ...line })
  assert.match(formatScrub(partly), 'on p1: in progress, 256MiB of 1GiB read, 1m 30s left')
  assert.match(formatScrub(partly), 'on p2: in progress, 512MiB of 1GiB read')
  assert.is(scrubProgress(partly), null, 'p3 has not reported yet')
  peer.recordDigest(3, { ...digest, disks: [], scrubs: [{ ...scrubs[0]!, disk: disks[2]!.disk }] })
  assert.equal(scrubProgress(await read()), { done: 2 ** 28 + 2 * 2 ** 29, total: 3 * 2 ** 30 })
  data.localDisk = { scrub: { ...own, order: id + 1 } }
  assert.is((await read()).disks[0]!.running, null, 'another scrub comes first')
})

scrub('marks disks that are down, and still waits for them', async context => {
  const { api } = context.fixture
  context.state.peers[2]!.state = 'down'
  context.fixture.data.changed()
  const { id, is_done, disks } = await api.call('volume.scrub', { params })
  assert.is(is_done, false)
  assert.equal(
    disks.filter(one => one.is_away).map(one => one.peer),
    ['p3'],
  )
  const disksAll = disks.map(one => ({ ...one, result: null }))
  const view = { id, is_done, asked_at: '', disks: disksAll }
  assert.is(formatWaitingDisks(view), `waiting for disk ${disks.at(-1)!.disk} on p3 (offline)`)
  assert.match(formatScrub(view), /on p1: in progress\n.*on p3: offline/s)
})

scrub('shows unlisted lost blocks and the time of the last scrub', () => {
  const result = { blocks: 9, bad: 5, repaired: 0, lost: 5, postponed: 0, metadata: 0 }
  const disk = { disk: 1, peer: 'p1', result, running: null, is_away: false }
  const done = { id: 4, asked_at: 'then', is_done: true, disks: [disk] }
  const abandoned = { ranges: [], bytes: 0 }
  const named = {
    ranges: [{ offset: 8192, length: 3 * 4096 }],
    unnamed_bytes: 8192,
    disputed: [],
    abandoned,
  }
  const none = { ranges: [], unnamed_bytes: 0, disputed: [], abandoned }
  assert.equal(formatDamage(named, done).split('\n'), [
    'bytes 8192..20480: no good replica (12KiB)',
    'one disk found 8KiB more lost data than a scrub can list: overwrite the listed ranges and scrub again to see the rest',
    'scrub 4, started then, read 36KiB of the replicas that were in sync, and could not repair 20KiB of that',
  ])
  assert.match(formatDamage(none, done), /^no damage is recorded for this volume itself/)
  assert.match(formatDamage(none, null), /^no known damage\nno scrub on record/)
  assert.match(
    formatDamage(none, { ...done, is_done: false, disks: [] }),
    /scrub 4, started then, is not complete$/,
  )
})

scrub('lost blocks stay listed until a complete scrub no longer finds them', async context => {
  const { api } = context.fixture
  const first = await api.call('volume.scrub', { params })
  recordLost(context, [range(4, 2), range(9, 1)])
  recordLost(context, [range(5, 1)])
  context.state.volumes.push(makeVolume(71, 'other', 1))
  commit(context, {
    type: 'record_lost_blocks',
    volume: 71,
    ranges: [range(1, 1)],
    unlisted_blocks: 0,
  })
  const read = async () => (await api.call('volume.damage', { params })).ranges
  const found = await until(read, ranges => ranges.length > 0)
  assert.equal(found, [
    { offset: 4 * 4096, length: 2 * 4096 },
    { offset: 9 * 4096, length: 4096 },
  ])
  const answer = (id: number) => {
    for (const { disk } of first.disks) recordResult(context, id, disk, {})
  }
  answer(first.id)
  assert.equal(await read(), found, 'this scrub found them itself')
  const second = await api.call('volume.scrub', { params })
  assert.equal(await read(), found, 'not complete yet')
  answer(second.id)
  assert.equal(await until(read, ranges => ranges.length === 0), [])
})

scrub('lost blocks stay listed, with a warning, until they are readable again', async context => {
  const { api } = context.fixture
  const read = async () => (await api.call('volume.damage', { params })).ranges
  const reason = async () => {
    const { health, reasons } = await api.call('status.show')
    return health === 'ok' ? null : reasons.find(one => one.code === 'blocks_lost')
  }
  recordLost(context, [range(4, 2), range(9, 1)])
  assert.equal((await until(read, ranges => ranges.length > 0)).length, 2)
  const { message, next } = (await reason())!
  assert.is(message, 'volume db: no good replica is left of 12KiB; reads of these blocks fail')
  assert.match(next, /^list the ranges: shoal volume show db --damage;/)
  clearLost(context, [range(5, 100)])
  assert.equal(await until(read, ranges => ranges.length === 1), [
    { offset: 4 * 4096, length: 4096 },
  ])
  clearLost(context, [range(0, 5)])
  assert.equal(await until(read, ranges => ranges.length === 0), [])
  assert.is((await reason()) ?? undefined, undefined)
  recordLost(context, [range(4, 1)])
  assert.equal((await until(read, ranges => ranges.length > 0)).length, 1, 'lost again')
})

scrub('unlisted lost blocks cause a warning until the next complete scrub', async it => {
  const { api } = it.fixture
  const read = () => api.call('volume.damage', { params })
  const reason = async () =>
    (await api.call('status.show')).reasons.find(one => one.code === 'blocks_lost')
  recordLost(it, [range(4, 2)])
  for (const blocks of [5, 3]) recordLost(it, [], blocks)
  await until(read, damage => damage.unnamed_bytes === 5 * 4096)
  assert.match((await reason())!.message, 'no good replica is left of more than 8KiB')
  clearLost(it, [range(4, 2)])
  await until(read, damage => damage.ranges.length === 0)
  assert.match((await reason())!.next, /^find the remaining ones: shoal volume scrub db --wait/)
  const { id, disks } = await api.call('volume.scrub', { params })
  for (const { disk } of disks) recordResult(it, id, disk, {})
  await until(read, damage => damage.unnamed_bytes === 0)
  assert.is(await reason(), undefined)
})

scrub('a disk is checked by the peer that holds it', async ({ fixture, state }) => {
  const elsewhere = state.disks.find(disk => disk.peer !== 1)!
  const refused = fixture.api.call('disk.check', { params: { id: elsewhere.id } })
  await failure(refused, 'refused')
  const here = state.disks.find(disk => disk.peer === 1)!
  const { task, ...check } = await fixture.api.call('disk.check', { params: { id: here.id } })
  assert.match(task!, `scrub-disk-${here.id}~`)
  assert.equal(check, { id: 2 ** 48 + 1, running: null, result: null })
})

scrub('a check without a result is reported as pending only while the disk lists it', async it => {
  const { api, data } = it.fixture
  const disk = it.state.disks.find(disk => disk.peer === 1)!.id
  const id = 2 ** 48 + 5
  const checked = () => api.call('disk.checked', { params: { id: disk }, query: { id } })
  data.localDisk = { checks: [id] }
  assert.equal(await checked(), { id, running: null, result: null }, 'the check is queued')
  // After a restart another scrub is running, and the check has been dropped.
  const scrub = { order: 0, done: 1, total: 2, bad_blocks: 0, eta_s: null }
  data.localDisk = { checks: [], scrub }
  const { next } = await failure(checked(), 'not_found')
  assert.is(next, `start a new check: shoal disk scrub ${disk} --wait`)
  recordResult(it, id, disk, { blocks: 7 })
  assert.is((await checked()).result?.blocks, 7)
})

scrub.run()
