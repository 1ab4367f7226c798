// Tests backups, restores, mirrors and streams after an accepted loss, with fixed requests in the control
// simulator's world. Its feature `losses` has the random ones.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { snapshotsOf } from '../../../src/data/state.ts'
import { loseByRecovery, loseRange } from '../../sim/actors/losses.ts'
import { job, type Site, simulate } from '../../sim/site.ts'
import type { Cluster } from '../../sim/world/cluster.ts'
import { blockBytes, volumeBlocks } from '../../sim/world/storage.ts'

const test = suite('copies after an accepted loss')
const dayMs = 86_400_000
const mirror = { params: { name: 'm' } }

function volumeOf({ state }: Cluster, name = 'db') {
  return state.volumes.find(one => one.name === name)!
}

function contentOf(cluster: Cluster, name = 'db'): string {
  return cluster.storage.content(cluster.state, volumeOf(cluster, name))
}

async function setUp(site: Site): Promise<void> {
  await site.setUp(null)
  for (let index = 0; index < volumeBlocks; index++)
    site.cluster.storage.write(volumeOf(site.cluster), index, 100 + index)
}

async function backUp({ stage, cluster, world }: Site): Promise<void> {
  await stage.require(cluster, 'backup.create', { body: job })
  await world.settle()
}

async function restoredContent({ stage, cluster, world }: Site): Promise<string> {
  await stage.require(cluster, 'backup.restore', { body: { ...job, name: 'copy' } })
  await world.settle()
  return contentOf(cluster, 'copy')
}

/** Loses the first block of a volume, and accepts that. */
async function clearLost({ stage }: Site, cluster: Cluster, name = 'db'): Promise<void> {
  loseRange(stage, cluster, volumeOf(cluster, name), 0)
  await stage.require(cluster, 'volume.clear_lost', { params: { name } })
}

async function recoverCluster({ stage, world }: Site, cluster: Cluster): Promise<void> {
  loseByRecovery(stage, cluster, volumeOf(cluster), 0)
  await world.settle()
}

async function createMirror({ stage, cluster, world }: Site, every_ms = dayMs): Promise<Cluster> {
  const other = stage.addCluster('b', true)
  const access = { name: 'a', role: 'mirror', ttl_ms: dayMs } as const
  const { token } = await stage.require(other, 'token.create', { body: access })
  await stage.require(cluster, 'remote.add', {
    body: { name: 'b', urls: ['https://b1:8440'], token },
  })
  const body = { name: 'm', volumes: ['db'], remote: 'b', every_ms }
  await stage.require(cluster, 'mirror.create', { body })
  await world.settle()
  return other
}

/** Slows the I/O of a cluster down, and waits until `isUnderWay`. */
async function midway({ world }: Site, cluster: Cluster, isUnderWay: () => boolean): Promise<void> {
  cluster.ioMsMax = 2_500
  while (!isUnderWay()) await world.outside.sleep(5)
}

for (const lose of [clearLost, recoverCluster]) {
  test(`the first backup after ${lose.name} is full, and the second is not`, () =>
    simulate(async site => {
      await setUp(site)
      await backUp(site)
      await lose(site, site.cluster)
      await backUp(site)
      await backUp(site)
      assert.is(await restoredContent(site), '0 101 102 103')
      assert.equal(
        (await site.list()).map(one => one.sequence),
        [0, 0, 1],
      )
    }))

  for (const side of ['primary', 'secondary'])
    test(`a mirror has equal sides after ${lose.name} at its ${side}`, () =>
      simulate(async site => {
        const { stage, cluster, world } = site
        await setUp(site)
        const other = await createMirror(site)
        await lose(site, side === 'primary' ? cluster : other)
        assert.is.not(contentOf(other), contentOf(cluster))
        await stage.require(cluster, 'mirror.sync', mirror)
        await world.settle()
        assert.is(contentOf(other), contentOf(cluster))
      }))
}

const intervalMs = 600_000

/** Makes the snapshots that are taken within one interval unreadable, as a block is lost until then. */
function loseBlock({ cluster }: Site): void {
  const endMs = cluster.time.nowMs + intervalMs
  const ranges = [{ first: 0, count: 1 }]
  const volume = volumeOf(cluster).id
  cluster.commit({ type: 'record_lost_blocks', volume, ranges, unlisted_blocks: 0 }, 'data')
  cluster.storage.write(volumeOf(cluster), 0, 7)
  cluster.isCorrupt = ({ parent }) =>
    snapshotsOf(volumeOf(cluster)).some(
      one => one.id === parent?.snapshot && one.created_ms <= endMs,
    )
}

test('a mirror replaces a point that has a lost block by itself', () =>
  simulate(async site => {
    await setUp(site)
    const other = await createMirror(site, intervalMs)
    loseBlock(site)
    await site.world.outside.sleep(1.5 * intervalMs)
    assert.is(contentOf(other), '100 101 102 103')
    await site.world.outside.sleep(intervalMs)
    assert.is(contentOf(other), '7 101 102 103')
  }))

test('a scheduled backup replaces a snapshot that has a lost block by itself', () =>
  simulate(async site => {
    await setUp(site)
    loseBlock(site)
    const body = { ...job, every_ms: intervalMs, keep_ms: dayMs, keep_min: 1 }
    await site.stage.require(site.cluster, 'backup.schedule', { body })
    await site.world.outside.sleep(intervalMs / 2)
    assert.equal(await site.list(), [])
    await site.world.outside.sleep(5 * intervalMs)
    assert.is(await restoredContent(site), '7 101 102 103')
  }))

test('clearing a volume that has no lost ranges costs no full backup', () =>
  simulate(async site => {
    await setUp(site)
    await backUp(site)
    await site.stage.require(site.cluster, 'volume.clear_lost', { params: { name: 'db' } })
    await backUp(site)
    assert.is((await site.list()).at(-1)!.sequence, 1)
  }))

test('a backup by hand that a loss interrupts is replaced by one that does not expire', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site)
    await site.schedule(1)
    cluster.ioMsMax = 2_500
    const body = { ...job, full: true, limit: blockBytes / 2 }
    await stage.require(cluster, 'backup.create', { body })
    await midway(site, cluster, () => cluster.state.sites.backups[0]!.current !== null)
    await clearLost(site, cluster)
    cluster.ioMsMax = 0
    await world.pass(60_000)
    await world.pass(60_000)
    const { name } = (await site.list())[1]!
    assert.is(await restoredContent(site), '0 101 102 103')
    await site.pass(4)
    assert.is((await site.list())[0]!.name, name)
  }))

test('a restore that loses a block which it has written starts again', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site)
    // This limit makes a part of each block.
    await stage.require(cluster, 'backup.create', { body: { ...job, limit: blockBytes / 2 } })
    await world.settle()
    await stage.require(cluster, 'backup.restore', { body: { ...job, name: 'copy' } })
    await midway(site, cluster, () => cluster.state.sites.restores[0]!.position[1] > 0)
    await clearLost(site, cluster, 'copy')
    await world.pass(60_000)
    await world.pass(60_000)
    assert.equal(cluster.state.sites.restores, [])
    assert.is(contentOf(cluster, 'copy'), '100 101 102 103')
  }))

test('a demoted side that loses a block which it has sent starts its last point again', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site)
    const other = await createMirror(site)
    // The last point is then a full copy both before and after the second loss.
    await clearLost(site, other)
    await stage.require(cluster, 'mirror.demote', mirror)
    await midway(site, cluster, () => contentOf(other).startsWith('100'))
    await clearLost(site, cluster)
    await world.pass(60_000)
    await world.pass(60_000)
    await stage.require(other, 'mirror.promote', { ...mirror, body: { force: false } })
    assert.is(contentOf(other), '0 101 102 103')
  }))

test('a test restore does not compare a backup with a snapshot that has lost data', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site)
    await backUp(site)
    await clearLost(site, cluster)
    const body = { every_ms: dayMs, restores: true }
    await stage.require(cluster, 'backup_target.verify', { params: { name: 'vault' }, body })
    await world.settle()
    await site.pass(2)
    assert.is(await restoredContent(site), '100 101 102 103')
  }))

test('a stream is neither sent from an altered snapshot, nor received onto one', () =>
  simulate(async site => {
    const { stage, cluster } = site
    const snapshot = (name: string) =>
      stage.require(cluster, 'snapshot.create', { body: { snapshots: [`db@${name}`] } })
    const send = (from: string) =>
      stage.call(cluster, 'transfer.send', { body: { volume: 'db', from, to: 'wed' } })
    await setUp(site)
    await snapshot('mon')
    await clearLost(site, cluster)
    await snapshot('tue')
    await snapshot('wed')
    const identities = { from: snapshotsOf(volumeOf(cluster))[0]!.identity, to: 'f'.repeat(32) }
    const target = { volume: 'db', from: 'mon', to: 'thu', identities, size: blockBytes }
    const answers = [
      await send('mon'),
      await stage.call(cluster, 'transfer.receive', { body: target }),
    ]
    for (const answer of answers)
      assert.is(
        answer.outcome === 'refused' && answer.error.message,
        'db@mon may differ from its copies',
      )
    const { reply } = await send('tue')
    await clearLost(site, cluster)
    const end = { params: { id: reply!.id }, body: { complete: true } }
    assert.is((await stage.call(cluster, 'transfer.end', end)).outcome, 'refused')
  }))

test.run()
