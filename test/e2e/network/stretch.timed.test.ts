// A stretch cluster (docs/operating/two-servers.md) loses every subset of the links between its two sites
// and the witness, for every location of the leader. Each site has a client, whose history is checked.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { type Site, StretchCluster, siteOf, sites } from '../../helpers/cluster/stretch-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { measureSiteTraffic } from '../../helpers/scenarios/site-traffic.ts'
import { sampled } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'

const stallMsMax = 5_000
/** The length of an outage. It exceeds the lease, and the time in which the leader decides. */
const outageMs = 7_000

const links = {
  between: ['east', 'west'],
  east: ['east', 'witness'],
  west: ['west', 'witness'],
} as const

/** The failed links, and the sites that continue. The west is preferred, although its IDs are higher. */
const cases: [(keyof typeof links)[], Site[]][] = [
  [[], ['east', 'west']],
  [['east'], ['east', 'west']],
  [['between'], ['west']],
  [['west'], ['east', 'west']],
  [['between', 'east'], ['west']],
  [
    ['east', 'west'],
    ['east', 'west'],
  ],
  [['between', 'west'], ['east']],
  [['between', 'east', 'west'], []],
]

requireRoot('a network namespace for each peer')
const test = suite('stretch cluster')
const cluster = new StretchCluster({ diskBytes: 2 ** 29 })
const { net } = cluster
const harness = new PartitionHarness(net)
/** The peer of each client. Its volume has the name of its site. */
const users = ['p1', 'p4']
const clientIn = (site: Site) => harness.clients[users.map(siteOf).indexOf(site)]!

async function shoal(line: string, peer = 'p1'): Promise<void> {
  const env = { SHOAL_SERVER: peerPaths(net.peer(peer).dir).apiSocket }
  const { code, stderr } = await runShoal(line.split(' '), { env })
  assert.is(code, 0, stderr)
}

before(test, async () => {
  await cluster.up()
  await shoal('policy create default --stretch east,west --groups 8')
  await shoal('cluster set --preferred-zone west')
  await cluster.waitHealthy()
  // The clients never fail over.
  for (const peer of users) await harness.addClient(siteOf(peer), 3_600_000)
})
test.after(() => cluster.down())

function startClients(): Promise<void> {
  for (const peer of users) clientIn(siteOf(peer)).start(net.names.indexOf(peer))
  return harness.waitForReplies(100)
}

/** Checks that the `survivors` continue with their replicas, and returns their longest stall in ms. */
async function expectToContinue(survivors: Site[]): Promise<number> {
  await sleep(outageMs)
  for (const site of survivors) await clientIn(site).waitForReplies(100, hangGuardMs)
  const lost = (['east', 'west'] as const).filter(site => !survivors.includes(site))
  const replies = () => lost.map(site => clientIn(site).replies)
  const before = replies()
  await sleep(500)
  assert.equal(replies(), before, 'a site that was lost still serves')
  const out = survivors.length > 0 ? lost.flatMap(site => sites[site]) : []
  for (const site of survivors.length > 0 ? survivors : lost)
    assert.equal((await net.outOfSync(site, sites[site][0]!)).sort(), out, 'the evicted peers')
  return Math.max(0, ...survivors.map(site => clientIn(site).longestStallMs))
}

async function expectRecovery(): Promise<void> {
  await harness.waitForReplies(100)
  await cluster.waitHealthy()
  await Promise.all(harness.clients.map(client => client.stop()))
  await harness.history.expectLinearizable()
}

test('one replica is resynced across the link, and reads stay in their site', async () => {
  const { resync, read } = await measureSiteTraffic(cluster, 192)
  console.log(`      the link carried ${resync.toFixed(2)} and ${read.toFixed(2)} times the data`)
  assert.ok(resync >= 1 && resync < 1.2 && read < 0.05)
})

for (const [row, leader] of (['east', 'west', 'witness'] as const).entries()) {
  for (const [failed, survivors] of sampled(cases, 3, row)) {
    test(`the leader is in the ${leader}, and these links fail: ${failed.join(', ')}`, async () => {
      // A suspended leader would stall the clients, and be evicted.
      do {
        await Promise.all(harness.clients.map(client => client.stop()))
        await cluster.moveLeader(leader)
        await startClients()
      } while (siteOf(await net.leader()) !== leader)
      for (const client of harness.clients) client.longestStallMs = 0
      try {
        for (const link of failed) cluster.cut(links[link][0], links[link][1])
        const stallMs = await expectToContinue(survivors)
        const what = `leader ${leader}, failed [${failed}]`
        console.log(`      ${what}: a stall of ${stallMs} ms`)
        assert.ok(stallMs <= stallMsMax, `a stall of ${stallMs} ms`)
        const paths = await net.peer('p5').api.call('network.links')
        assert.not.ok(
          paths.some(path => path.relay === 'p5'),
          'the witness relays',
        )
      } finally {
        net.heal()
        await expectRecovery()
      }
    })
  }
}

test('detached volumes get snapshots while the link is down', async () => {
  const { api } = net.peer('p3')
  // Their job heads are spread over all peers with disks.
  const names = ['a', 'b', 'c', 'd']
  for (const name of names) {
    await createVolume(api, name, 2 ** 22)
    await exportAt(api, name, { limitMs: hangGuardMs })
    await shoal(`export delete ${name}`, 'p3')
  }
  await startClients()
  cluster.cut('east', 'west')
  try {
    await expectToContinue(['west'])
    for (const name of names) await shoal(`snapshot create ${name}@split`, 'p3')
  } finally {
    net.heal()
    await expectRecovery()
  }
})

test('the volume of a site whose peers are killed is attached on the other', async () => {
  await cluster.moveLeader('west')
  await startClients()
  clientIn('east').longestStallMs = 0
  await Promise.all(sites.west.map(peer => net.kill(peer)))
  const stallMs = await expectToContinue(['east'])
  console.log(`      a stall of ${stallMs} ms`)
  assert.ok(stallMs <= stallMsMax)
  await clientIn('west').stop()
  clientIn('west').start(net.names.indexOf('p2'))
  await clientIn('west').waitForReplies(100, hangGuardMs)
  await Promise.all(sites.west.map(peer => net.start(peer)))
  await expectRecovery()
})

test('the preferred zone can be reset', async () => {
  await shoal('cluster set --preferred-zone none')
  assert.is((await net.peer('p1').api.call('cluster.show')).preferred_zone, null)
})

test.run()
