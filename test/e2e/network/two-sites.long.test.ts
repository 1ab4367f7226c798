// Two sites continue with a tie-breaker in place of a witness. With a witness, the site that was kept stays
// so while it is slow, and the voters shrink to the survivors of a site (docs/operating/two-servers.md).
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { NetCommands } from '../../helpers/cluster/net-commands.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const volumeBytes = 2 ** 22
const east = ['p1', 'p2']
const west = ['p3', 'p4']
const oneOfEachSite = /^p[12],p[34]$/
const allFive = /^p1,p2,p3,p4,p5$/

requireRoot('a network namespace for each peer')
const test = suite('two sites')
const net = new NetCluster({
  peers: 4,
  zones: { p1: 'east', p2: 'east', p3: 'west', p4: 'west', p5: 'third' },
  witness: 'p5',
  diskBytes: 96 * 2 ** 20,
  hasOwnPolicy: true,
  resyncBackoff: false,
})
const shoal = new NetCommands(net)
const api = (name: string) => net.peer(name).api
let load: ReconnectingLoad

before(test, async () => {
  await net.up()
  await shoal.succeed('p1', 'policy create default --stretch east,west --groups 4')
  await createVolume(api('p1'), 'v', volumeBytes)
  const { uri } = await exportAt(api('p4'), 'v', { limitMs: hangGuardMs })
  load = new ReconnectingLoad(uri, volumeBytes, 1)
})
test.after(() => net.down())

function untilOutOfSync(peers: readonly string[]): Promise<void> {
  const isReached = async () => (await net.outOfSync('v', 'p4')).sort().join() === peers.join()
  return until(`only [${peers}] are out of sync`, isReached)
}

test('with a tie-breaker, the site with the client continues, and the other returns', async () => {
  const share = join(net.dir, 'share')
  mkdirSync(share)
  await shoal.succeed('p1', `cluster tie-breaker file://${share}`)
  assert.match(await shoal.voters('p1'), oneOfEachSite)
  await load.waitForProgress()
  net.split(east, west)
  await shoal.untilVoters('p4', /^p3,p4$/)
  await untilOutOfSync(east)
  await load.waitForProgress()
  net.heal()
  await shoal.untilVoters('p4', oneOfEachSite)
  await untilOutOfSync([])
})

test('while one site is lost, a reboot in the other is refused unless the minimum is lowered', async () => {
  for (const name of east) await net.kill(name)
  await shoal.untilVoters('p4', /^p3,p4$/)
  await shoal.untilTieBreakerReady('p4')
  await shoal.untilStatus('p4', /Zone east has been down.*p3 or p4 would block the writes/)
  const check = () => api('p4').call('peer.ok_to_stop', { params: { name: 'p3' } })
  assert.match((await check()).reasons.join(), 'fewer than 2 replicas in sync')
  await shoal.succeed('p4', 'policy set default --min-in-sync 1 --confirm default')
  assert.ok((await check()).ok)
  await net.stop('p3')
  await load.waitForProgress()
  await net.start('p3')
  await shoal.untilVoters('p4', /^p3,p4$/)
  await untilOutOfSync(east)
  await shoal.succeed('p4', 'policy set default --min-in-sync 2')
  await shoal.untilTieBreakerReady('p4')
})

test('the link may fail just as a vote moves back to the site that has returned', async () => {
  await Promise.all(east.map(name => net.start(name)))
  // This polls without a pause, because the change takes only a few round trips.
  const endMs = Date.now() + hangGuardMs
  while (!oneOfEachSite.test(await shoal.voters('p4'))) assert.ok(Date.now() < endMs)
  net.split(west, east)
  await shoal.untilVoters('p4', /^p3,p4$/)
  await untilOutOfSync(east)
  await load.waitForProgress()
  net.heal()
  await shoal.untilVoters('p4', oneOfEachSite)
  await untilOutOfSync([])
})

test('a voter that is cut off from all peers loses, although its site is preferred', async () => {
  await shoal.succeed('p1', 'cluster set --preferred-zone east')
  const voters = (await shoal.voters('p4')).split(',')
  for (const name of voters) await shoal.untilTieBreakerReady(name)
  const isolated = voters[0]!
  const others = net.names.filter(name => name !== isolated)
  net.split([isolated], others)
  await untilOutOfSync([isolated])
  await load.waitForProgress()
  net.heal()
  await shoal.untilVoters('p4', oneOfEachSite)
  await untilOutOfSync([])
})

test('with a witness, the site that was kept loses no replica while it is slow', async () => {
  await net.join(await net.addPeer('p5'))
  await shoal.untilVoters('p4', allFive)
  await shoal.succeed('p1', 'cluster set --preferred-zone west')
  await createVolume(api('p1'), 'other', volumeBytes)
  const { uri } = await exportAt(api('p1'), 'other', { limitMs: hangGuardMs })
  const other = new ReconnectingLoad(uri, volumeBytes, 2)
  await other.waitForProgress()
  net.split(east, west)
  await shoal.untilStatus('p5', /peer_excluded/)
  await untilOutOfSync(east)
  const pids = west.map(name => net.pids(name).data!)
  for (let round = 0; round < 4; round++) {
    for (const pid of pids) process.kill(pid, 'SIGSTOP')
    await sleep(1_600)
    for (const pid of pids) process.kill(pid, 'SIGCONT')
    await sleep(2_000)
    assert.equal((await net.outOfSync('v', 'p5')).sort(), east)
  }
  await load.waitForProgress()
  // A longer stall costs p3 its replicas. The excluded peers must not keep it from its resync.
  process.kill(pids[0]!, 'SIGSTOP')
  await untilOutOfSync([...east, 'p3'])
  process.kill(pids[0]!, 'SIGCONT')
  await untilOutOfSync(east)
  await load.waitForProgress()
  net.heal()
  await other.waitForProgress()
  await other.stop()
  await untilOutOfSync([])
})

test('after the loss of a site, the voters shrink, survive another loss, and grow back', async () => {
  await shoal.succeed('p4', 'cluster set --replace-voter-after 10s')
  for (const name of east) await net.kill(name)
  await shoal.untilVoters('p4', /^p3,p4,p5$/)
  await net.kill('p5')
  await createVolume(api('p4'), 'later', volumeBytes)
  await load.waitForProgress()
  for (const name of [...east, 'p5']) await net.start(name)
  await shoal.untilVoters('p4', allFive)
  await load.stop()
})

test.run()
