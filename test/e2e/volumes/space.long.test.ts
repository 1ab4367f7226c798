// Tests on real peers that no volume takes the pool by accident, and that the space of snapshots is what
// their deletion frees.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { MiB, SmallPool } from '../../helpers/cluster/small-pool.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const test = suite('space')
const pool = new SmallPool()
before(test, () => pool.up(96))
test.after(() => pool.down())

const named = (name: string) => ({ params: { name } })
const shoal = (line: string) => pool.demo.shoal('p2', ...line.split(' '))
const snapshotsOf = async (name: string) =>
  (await pool.api().call('volume.show', named(name))).snapshots
const reason = async (code: string) =>
  (await pool.api('p3').call('status.show')).reasons.find(one => one.code === code)

/** Waits for an exact measurement without pending merges, and returns the live and the snapshot MiB. */
async function settledSpace(name: string): Promise<number[]> {
  let parts: number[] = []
  await pool.untilDone('merge')
  await pool.until(`the space of ${name} is exact`, async () => {
    const space = await pool.api('p2').call('volume.space', named(name))
    parts = space ? [space.live / MiB, space.snapshots / MiB] : []
    return space?.is_estimate === false && space.freeing === 0
  })
  return parts
}

for (const policy of ['default', 'coded']) {
  test(`a snapshot shows what its deletion frees, under the policy ${policy}`, async () => {
    if (policy === 'coded') await createPolicy(pool.api(), policy, { ec: '2+1', pg_count: 4 })
    await createVolume(pool.api(), 'v', 16 * MiB, policy)
    const volume = await pool.open('v')
    await volume.fill(0, 8 * MiB, 1)
    await pool.take('v@a')
    await pool.take('v@b')
    await volume.fill(0, 2 * MiB, 2)
    await pool.take('v@c')
    await volume.fill(MiB, 2 * MiB, 3)
    await volume.discard(7 * MiB, MiB)
    await volume.close()
    await pool.until('the parts are known', async () => `${await settledSpace('v')}` === '7,5')
    const listed = await pool.api().call('snapshot.list', { query: { volume: 'v' } })
    assert.equal(
      listed.map(one => [one.used! / MiB, one.exclusive! / MiB]),
      [
        [8, 0],
        [0, 0],
        [2, 1],
      ],
    )
    assert.match((await shoal('volume show v')).stdout, /live data +7MiB\n +snapshots +5MiB/)
    assert.match((await shoal('snapshot delete v@a v@b --dry-run')).stdout, 'would free 2MiB')
    await pool.deleteSnapshots('v@a', 'v@b')
    await pool.until('that much is freed', async () => `${await settledSpace('v')}` === '7,3')
    await pool.purge('v')
  })
}

test('a typo in a size is questioned, and can be undone while the range holds no data', async () => {
  await createVolume(pool.api(), 'db', 8 * MiB)
  assert.match(
    (await shoal('volume resize db 50TiB')).stderr,
    /more than the .*MiB that policy default can hold/,
  )
  assert.is((await shoal('volume resize db 50TiB --confirm db')).code, 0)
  const volume = await pool.open('db')
  await volume.fill(0, MiB, 1)
  await volume.fill(2 ** 40, MiB, 2)
  const shrink = () => pool.api().call('volume.shrink', { ...named('db'), body: { size: 8 * MiB } })
  await failure(shrink(), 'busy')
  await volume.close()
  assert.match((await failure(shrink(), 'would_lose_data')).why!, `${2 ** 40}`)
  await pool.take('db@large')
  const again = await pool.open('db')
  await again.discard(2 ** 40, MiB)
  await again.close()
  await failure(shrink(), 'refused')
  await pool.deleteSnapshots('db@large')
  await pool.untilDone('merge')
  assert.match((await shoal('volume resize db 8MiB')).stderr, '--shrink')
  assert.match((await shoal('volume resize db 8MiB --shrink')).stderr, '--force')
  const shrunk = await shoal('volume resize db 8MiB --shrink --force')
  assert.match(shrunk.stdout, /size +8MiB/, shrunk.stderr)
  await pool.api().call('volume.resize', { ...named('db'), body: { size: 2 ** 41 } })
  const grown = await pool.open('db')
  assert.ok((await grown.read(0, MiB)).equals(Buffer.alloc(MiB, 1)))
  assert.ok((await grown.read(2 ** 40, MiB)).equals(Buffer.alloc(MiB)))
  await grown.close()
  await pool.purge('db')
})

test('a schedule drops its oldest snapshot at the limit', async () => {
  await createVolume(pool.api(), 'busy', 4 * MiB)
  const volume = await pool.open('busy')
  const body = { every_ms: 2_000, keep: [{ period_ms: 2_000, count: 100 }] }
  await volume.fill(0, 4 * MiB, 1)
  await pool.api().call('schedule.add', { ...named('busy'), body })
  await pool.until('a snapshot exists', async () => (await snapshotsOf('busy')).length > 0)
  const [first] = await snapshotsOf('busy')
  await volume.fill(0, 4 * MiB, 2)
  await volume.close()
  assert.match(
    (await shoal('volume set busy --snapshot-space-max 50%')).stdout,
    /snapshot limit +50%/,
  )
  await pool.until('it is dropped', async () => !(await snapshotsOf('busy')).includes(first!))
  await pool.purge('busy')
})

test('snapshots are refused before they fill the pool, and a full disk names their volume', async () => {
  await createVolume(pool.api(), 'hog', 8 * MiB)
  const volume = await pool.open('hog')
  for (let round = 1; ; round++) {
    await volume.fill(0, 8 * MiB, round)
    const { code, stderr } = await pool.demo.shoal('p1', 'snapshot', 'create', `hog@s${round}`)
    if (code === 0) continue
    assert.match(
      stderr,
      /the snapshots of hog hold .* more than what the nearly full pool has left/,
    )
    break
  }
  await volume.fill(0, 8 * MiB, 0xff)
  assert.is((await shoal('snapshot create hog@forced --force')).code, 0)
  await pool.fillUp()
  await pool.until('the largest user is named', async () =>
    /largest volumes are hog \(.* of it in snapshots\)/.test(
      (await reason('disk_full'))?.message ?? '',
    ),
  )
  assert.is((await reason('disk_full'))!.severity, 'error')
  await pool.until(
    'the excess is reported',
    async () => !!(await reason('snapshot_space_exceeded')),
  )
  await volume.close()
})

test.run()
