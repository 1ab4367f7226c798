// Runs the real schedule and backup jobs for a simulated year of `--every 1d --keep 7d,4w,12mo`. One of the
// volume's 100 MiB changes each day. It checks the list, and counts the data in the bucket
// (docs/internals/backups.md).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { parseRetention } from '../../../src/common/retention.ts'
import { Dice } from '../../helpers/dice.ts'
import { Stage } from '../../sim/actors/stage.ts'
import { planOf } from '../../sim/plan.ts'
import type { PartContent } from '../../sim/world/backup-object.ts'
import { SimBucket, type Version } from '../../sim/world/bucket.ts'
import { installSandbox } from '../../sim/world/sandbox.ts'
import { blockBytes } from '../../sim/world/storage.ts'
import { World } from '../../sim/world/world.ts'

const test = suite('a year of backups')
const [dayMs, blocks] = [86_400_000, 100]
const startMs = Date.parse('2030-03-15T00:00:00Z')
/** The least that the retention of release 1.1 stores, over all first days. */
const earlierBytes = 1_233 * blockBytes

function bytesOf({ key, body }: Version): number {
  if (!key.startsWith('data/')) return body!.length
  return (JSON.parse(body!) as PartContent).blocks.length * blockBytes
}

async function backUpDaily(stage: Stage): Promise<string[]> {
  const { world, dice } = stage
  const cluster = stage.addCluster('a')
  const account = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
  await stage.require(cluster, 'backup_target.add', {
    body: { name: 'vault', url: 's3://vault', encrypt: false, ...account },
  })
  await stage.require(cluster, 'volume.create', { body: { name: 'db', size: blocks * blockBytes } })
  for (let at = 0; at < blocks; at++) cluster.storage.write(cluster.state.volumes[0]!, at, 1)
  const keep = parseRetention('7d,4w,12mo', dayMs)
  await stage.require(cluster, 'named_schedule.set', {
    body: { name: 'all', target: 'vault', every_ms: dayMs, keep },
  })
  await world.settle()
  for (let day = 1; day < 365; day++) {
    cluster.storage.write(cluster.state.volumes[0]!, dice.below(blocks), 1 + day)
    world.advanceTo(startMs + day * dayMs)
    await world.settle()
  }
  assert.is((await stage.status(cluster))!.health, 'ok')
  const list = await stage.require(cluster, 'backup.list', {
    params: { name: 'vault' },
    query: { kept: true },
  })
  return list.map(one => one.taken_at!.slice(5, 10))
}

test('the list has the backups of the calendar, in half the space of release 1.1', async () => {
  installSandbox()
  const world = new World(1, startMs, null)
  // Sizes decide when a chain ends, so the header of a part must be small beside a block, as a real one is.
  world.storedBlockBytes = 50_000
  const bucket = new SimBucket(world, 'vault', false)
  let uploaded = 0
  bucket.observers.push((version, change) => {
    if (change === 'added') uploaded += bytesOf(version)
  })
  const stage = new Stage(world, planOf(1, { with: ['only'], rounds: 0 }), new Dice(1))
  const crash = (thrown: unknown) => world.fail('crash', (thrown as Error).stack!)
  const listed = backUpDaily(stage)
  void listed.then(() => world.scheduler.stop(), crash)
  await world.scheduler.run(crash)
  assert.equal(world.violation, null)
  const months = '04-01 05-01 06-01 07-01 08-01 09-01 10-01 11-01 12-01 01-01 02-01'
  const days = '02-17 02-24 03-01 03-03 03-08 03-09 03-10 03-11 03-12 03-13 03-14'
  assert.is((await listed).join(' '), `${months} ${days}`)
  const stored = [...bucket.objects.values()].flat().reduce((sum, one) => sum + bytesOf(one), 0)
  console.log(
    `${Math.round(stored / blockBytes)} MiB stored, ${Math.round(uploaded / blockBytes)} MiB uploaded`,
  )
  assert.ok(stored <= earlierBytes / 2)
})

test.run()
