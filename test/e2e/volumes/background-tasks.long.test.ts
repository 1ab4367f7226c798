// Checks that no background task blocks for ever or takes the last space: on a full pool, with a lost
// block, and for a volume that was deleted.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { MiB, type OpenVolume, SmallPool } from '../../helpers/cluster/small-pool.ts'
import { cellsOf, flipAt } from '../../helpers/faults/disk-corruption.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const test = suite('background tasks, long')
const pool = new SmallPool()
before(test, () => pool.up(96))
test.after(() => pool.down())

const named = (name: string) => ({ params: { name } })
const task = (id: string) => ({ params: { id } })

async function create(name: string, size: number, policy = 'default'): Promise<OpenVolume> {
  await createVolume(pool.api(), name, size, policy)
  return pool.open(name)
}

function clone(snapshot: string, name: string, policy: string | null = null) {
  return pool.api().call('volume.clone', { ...named(snapshot), body: { names: [name], policy } })
}

function untilUsed(name: string, bytes: number): Promise<void> {
  return pool.until(`${name} uses ${bytes} bytes`, async () =>
    (await pool.api().call('volume.list')).some(one => one.name === name && one.used === bytes),
  )
}

function untilState(id: string, state: string): Promise<void> {
  const isReached = async () => (await pool.api().call('task.show', task(id))).state === state
  return pool.until(`${id} is ${state}`, isReached)
}

async function expectFilled(open: OpenVolume, offset: number, length: number, byte: number) {
  assert.ok((await open.read(offset, length)).equals(Buffer.alloc(length, byte)))
}

/** Reads a block. Returns its first byte in hexadecimal, or `EIO`. */
function firstByte(open: OpenVolume, offset: number): Promise<string> {
  return open.read(offset, 4096).then(
    block => `0x${block[0]!.toString(16)}`,
    error => (String(error).endsWith('errno 5') ? 'EIO' : Promise.reject(error)),
  )
}

test('a deleted volume keeps only what its clone needs, and df attributes it', async () => {
  const image = await create('image', 4 * MiB)
  for (const round of [1, 2, 3]) {
    await image.fill(0, 4 * MiB, round)
    await pool.take(`image@${round}`)
  }
  await image.close()
  await createPolicy(pool.api(), 'other', { copies: 2, pg_count: 4 })
  await clone('image@3', 'copy', 'other')
  const copy = await pool.open('copy', 'p2')
  await pool.purge('image')
  await untilUsed('image', 4 * MiB)
  await pool.untilDone('merge')
  await expectFilled(copy, 0, 4 * MiB, 3)
  const { policies } = await pool.api().call('capacity.show')
  assert.equal(
    policies.map(one => one.used),
    [4 * MiB, 0],
  )
  await copy.close()
  await pool.purge('copy')
})

test('deleting snapshots frees their space on a full pool', async () => {
  const volume = await create('full', 10 * MiB)
  await volume.fill(0, 2 * MiB, 1)
  await pool.take('full@mon')
  await volume.fill(2 * MiB, 8 * MiB, 2)
  await pool.take('full@tue')
  await volume.fill(2 * MiB, 8 * MiB, 3)
  await pool.until('the earlier volumes are purged', async () => {
    return (await pool.api().call('volume.list')).length === 2
  })
  await pool.fillUp()
  await pool.deleteSnapshots('full@mon', 'full@tue')
  await pool.untilDone('merge')
  await untilUsed('full', 10 * MiB)
  await expectFilled(volume, 0, 2 * MiB, 1)
  await expectFilled(volume, 2 * MiB, 8 * MiB, 3)
  await volume.close()
  await pool.purge('full')
  await pool.free()
})

test('a flatten leaves the last space to clients, and can be paused and cancelled', async () => {
  const api = pool.api()
  const [base, other] = [await create('base', 20 * MiB), await create('other', 4 * MiB)]
  await base.fill(0, 20 * MiB, 7)
  await pool.take('base@s')
  await base.close()
  await clone('base@s', 'vm')
  const vm = await pool.open('vm')
  await pool.fillUp()
  await pool.free(14 * MiB)
  await pool.until('the peers report the fill', async () =>
    (await api.call('capacity.show')).disks.every(disk => (disk.fill ?? 0) > 0.7),
  )
  const refusal = await failure(api.call('volume.flatten', named('vm')), 'no_space')
  assert.match(refusal.why!, 'needs up to 20MiB')

  await api.call('volume.flatten', { ...named('vm'), query: { force: true } })
  await untilState('flatten-vm', 'blocked')
  await other.fill(0, 4 * MiB, 8)
  await pool.demo.json('p2', 'task', 'cancel', 'flatten-vm')
  await pool.untilDone('flatten')
  await api.call('volume.flatten', { ...named('vm'), query: { force: true } })
  await api.call('task.pause', task('flatten-vm'))
  await pool.free()
  await expectFilled(vm, 0, 20 * MiB, 7)
  assert.ok((await api.call('volume.show', named('vm'))).used! < 20 * MiB, 'the pause holds')
  await api.call('task.resume', task('flatten-vm'))
  await pool.untilDone('flatten')
  await pool.purge('base')
  await expectFilled(vm, 0, 20 * MiB, 7)
  await Promise.all([vm.close(), other.close()])
  for (const name of ['vm', 'other']) await pool.purge(name)
})

test('a lost block is carried through merges, and vanishes where it is hidden', async () => {
  const api = pool.api()
  const [hidden, visible] = [MiB, MiB + 8192]
  await createPolicy(api, 'coded', { ec: '2+1', pg_count: 4 })
  const volumes = [await create('rep', 2 * MiB), await create('ec', 2 * MiB, 'coded')]
  for (const volume of volumes) await volume.fill(0, 2 * MiB, 0xa1)
  await pool.take('rep@1', 'ec@1')
  for (const volume of volumes)
    for (const offset of [hidden, visible]) await volume.fill(offset, 4096, 0x5e)
  await pool.take('rep@2', 'ec@2')
  // A member keeps a pending shard in memory, and rewrites it when it commits it. That can follow a
  // fold and undo the corruption, which is therefore repeated until it holds.
  await pool.until('no replica of the blocks is left', async () => {
    await pool.demo.waitForFold()
    // The parity of a row with one block of each pattern is their XOR.
    for (const { path } of await api.call('disk.list'))
      flipAt(path, [...cellsOf(path, 0x5e), ...cellsOf(path, 0x5e ^ 0xa1)])
    const found = await Promise.all(volumes.map(volume => firstByte(volume, visible)))
    return found.every(byte => byte === 'EIO')
  })
  for (const volume of volumes) await volume.fill(0, visible, 0xb2)
  await pool.deleteSnapshots('rep@1', 'rep@2', 'ec@1', 'ec@2')
  await pool.untilDone('merge')
  await untilUsed('rep', 2 * MiB)
  for (const volume of volumes) {
    await expectFilled(volume, 0, visible, 0xb2)
    await expectFilled(volume, visible + 4096, 4096, 0xa1)
    const byte = await firstByte(volume, visible)
    assert.is(byte, 'EIO', `the lost block reads as ${byte}, and the older data is 0xa1`)
    await volume.close()
  }
  await pool.until('only the visible block is listed', async () => {
    const { ranges } = await api.call('volume.damage', named('rep'))
    return ranges.length === 1 && ranges[0]!.offset === visible
  })
})

test.run()
