// Follows the advice with which this version refuses an old cluster: release 1.2 raises the frozen
// clusters of releases 1.0 and 1.1 to level 3. Their consensus logs then still begin at the old
// level (docs/internals/formats.md).
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { hasOldRecords } from '../../../src/data/level.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { projects } from '../../../src/state/documents/projects.ts'
import { before } from '../../helpers/before.ts'
import { retry } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { ThawedCluster, wayUp } from '../../helpers/cluster/thawed-cluster.ts'
import { levelThreeRelease, newestLevel } from '../../helpers/cluster/versions.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const previous = join(levelThreeRelease().dir, 'bin/shoal')
const peers = ['p1', 'p2', 'p3']

const levelAt = async (cluster: ThawedCluster, peer: string) =>
  (await cluster.api(peer).call('cluster.show')).level
const countPeers = async (cluster: ThawedCluster) => (await cluster.api().call('peer.list')).length

async function raiseTo(cluster: ThawedCluster, level: number): Promise<void> {
  await until(`level ${level}`, () => cluster.api().call('cluster.upgrade').then(Boolean))
  for (const peer of peers)
    await until(`the level at ${peer}`, async () => (await levelAt(cluster, peer)) === level)
}

/** Lets the peer in `dir` join with a token of the cluster. */
async function joinFrom(cluster: ThawedCluster, dir: string) {
  const body = { ttl_ms: 600_000 }
  const { token } = await retry(hangGuardMs, () => cluster.api().call('cluster.token', { body }))
  const env = { SHOAL_SERVER: `unix:${peerPaths(dir).apiSocket}` }
  return runShoal(['cluster', 'join', token], { env })
}

for (const level of [1, 2]) {
  const test = suite(`a cluster that release 1.2 raises from level ${level}`)
  let cluster: ThawedCluster
  let newPeerDir = ''
  let members = 0
  let oldCache: Buffer
  before(test, async () => {
    cluster = new ThawedCluster(`level-${level}`)
    oldCache = readFileSync(cluster.pathOf('p3/meta/known'))
    const { client } = cluster.contents
    for (const peer of peers) await cluster.demo.act('start', peer, previous)
    // The level is raised only while every peer runs.
    if (client)
      await until('the removal of the client', () =>
        cluster.removeClient(previous).then(() => true),
      )
    newPeerDir = (await cluster.demo.startNonMember('new')).dir
    members = await countPeers(cluster)
  })
  test.after(() => cluster.demo.down())

  test('at the old level, a new peer does not join and a package is not installed', async () => {
    assert.match((await joinFrom(cluster, newPeerDir)).stderr, wayUp)
    assert.is(await countPeers(cluster), members)
    assert.match((await cluster.checkForPackage('p1', previous)).stderr, wayUp)
  })

  test('at level 3 a peer joins, and a package is installed on a stopped peer only', async () => {
    await raiseTo(cluster, 3)
    assert.match((await cluster.checkForPackage('p1', previous)).stderr, 'stop every peer')
    await cluster.demo.shutDown('p1')
    assert.is((await cluster.checkForPackage('p1', previous)).code, 0)
    await cluster.demo.act('start', 'p1', previous)
    const { code, stderr } = await joinFrom(cluster, newPeerDir)
    assert.is(code, 0, stderr)
    assert.is(await countPeers(cluster), members + 1)
  })

  test('a peer that was killed since is refused, until release 1.2 has stopped it cleanly', async () => {
    const { demo } = cluster
    await demo.act('kill', 'p3')
    // A change of the voters may have refreshed the cached state, which would suffice for a start.
    writeFileSync(cluster.pathOf('p3/meta/known'), oldCache)
    await cluster.expectRefusedStart('p3', level)
    await demo.act('start', 'p3', previous)
    await until('the level at p3', async () => (await levelAt(cluster, 'p3')) === 3)
    await demo.shutDown('p3')
    await demo.act('start', 'p3')
  })

  test('an upgraded peer can return to release 1.2', async () => {
    await cluster.demo.shutDown('p3')
    await cluster.demo.act('start', 'p3', previous)
  })

  test('all peers are upgraded, and have all data and converted records at the newest level', async () => {
    for (const peer of peers) await cluster.demo.shutDown(peer)
    await cluster.start()
    await raiseTo(cluster, newestLevel)
    await cluster.verifyVolumes()
    const state = await askData<ClusterState>(cluster.pathOf('p1'), 'state.get')
    assert.not.ok(hasOldRecords(state))
    const kept = [...projects.all(state).values()].map(project => project.keep_deleted)
    assert.equal(kept, level === 2 ? [true] : [])
  })

  test.run()
}
