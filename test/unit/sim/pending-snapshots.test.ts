// Tests that a job which needs a snapshot waits for another one of its volume, and does not fail. The
// requests are fixed, and the world is the control simulator's.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { JobStatus } from '../../../src/data/state.ts'
import { job, type Site, simulate } from '../../sim/site.ts'

const test = suite('jobs and pending snapshots')
const dayMs = 86_400_000

/** Begins a snapshot of `db` as a schedule does, and keeps its head from cutting it. */
function beginStalledSnapshot(site: Site): void {
  const { cluster } = site
  site.useVolume()
  const volume = cluster.state.volumes[0]!.id
  cluster.heads.stallCuts(true)
  const snapshots = [{ volume, name: 'other', identity: 'a'.repeat(32) }]
  const times = { keep_ms: null, lock_ms: null, schedule_ms: dayMs }
  cluster.commit({ type: 'begin_snapshots', snapshots, ...times }, 'schedule')
  assert.is(cluster.state.snapshot_groups.length, 1)
}

/** Lets the snapshot stall for ten more seconds, during which the job must not report an error. */
async function assertWaits(site: Site, statusOf: () => JobStatus): Promise<void> {
  await site.world.outside.sleep(10_000)
  assert.equal(statusOf().error, null)
  site.cluster.heads.stallCuts(false)
  await site.world.outside.sleep(5_000)
  assert.ok(site.cluster.state.volumes[0]!.tree.snapshots.some(one => one.name === 'other'))
}

/** Mirrors `db` to a second cluster, and returns a function that reads the mirror's record. */
async function createMirror({ stage, cluster }: Site) {
  const other = stage.addCluster('b', true)
  const role = { name: 'mirror', role: 'mirror', ttl_ms: dayMs } as const
  const { token } = await stage.require(other, 'token.create', { body: role })
  const urls = other.peers.map(peer => `https://${peer.name}:8440`)
  await stage.require(cluster, 'remote.add', { body: { name: 'b', urls, token } })
  const body = { name: 'm', volumes: ['db'], remote: 'b', every_ms: dayMs }
  await stage.require(cluster, 'mirror.create', { body })
  return () => cluster.state.sites.mirrors[0]!
}

test('a mirror takes its point after the other snapshot', () =>
  simulate(async site => {
    await site.setUp(null)
    beginStalledSnapshot(site)
    const mirror = await createMirror(site)
    await assertWaits(site, () => mirror().status)
    assert.ok(mirror().state.base)
  }))

test('a rollback saves the volume after the other snapshot', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await stage.require(cluster, 'backup.create', { body: job })
    await world.settle()
    beginStalledSnapshot(site)
    await stage.require(cluster, 'backup.restore', { body: { ...job, name: 'db', rollback: true } })
    await assertWaits(site, () => cluster.state.sites.restores[0]!.status)
    assert.equal(cluster.state.sites.restores, [])
  }))

test('a job reports the head if the other snapshot is never cut', () =>
  simulate(async site => {
    await site.setUp(null)
    beginStalledSnapshot(site)
    const mirror = await createMirror(site)
    await site.world.outside.sleep(120_000)
    assert.match(mirror().status.error!.message, /the head of db/)
  }))

test.run()
