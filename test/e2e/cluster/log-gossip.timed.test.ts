// Grows a real cluster from 10 to 30 peers, and counts what a change costs its voters: with gossip
// at both sizes, and with polling alone. It prints the counts and the CPU times.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { clusterCpuSeconds } from '../../bench/io/costs.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, type PeerInfo } from '../../helpers/cluster/demo-cluster.ts'
import { countLog, growTo } from '../../helpers/cluster/large-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep } from '../../helpers/sleep.ts'

const test = suite('the log spreads by gossip')
const demo = new DemoCluster()
test.after(() => demo.down())

const changes = 40
const changeGapMs = 300
let created = 0

async function roles() {
  const { leader, voters } = await demo.waitForCluster(
    'five voters',
    'p1',
    cluster => cluster.leader !== null && cluster.voters.length === 5,
  )
  const followers = demo.peers.filter(peer => !voters.includes(peer.name))
  return { leader: demo.peer(leader!), voters: voters.map(name => demo.peer(name)), followers }
}

async function form(peers: number): Promise<void> {
  const startMs = Date.now()
  await growTo(demo, peers)
  const [seconds, cpu] = [(Date.now() - startMs) / 1000, clusterCpuSeconds(demo.peers)]
  console.log(`${peers} peers settled after ${seconds} s; ${cpu.toFixed(0)} s of CPU so far`)
  // Every peer forms its gossip mesh at its next heartbeat.
  await sleep(6_000)
}

async function createVolumes(at: PeerInfo, volumes: number): Promise<void> {
  for (let left = volumes; left > 0; left--) {
    await createVolume(apiOf(at.server), `v${++created}`, 2 ** 20)
    await sleep(changeGapMs)
  }
}

async function waitUntilKnown(peers: readonly PeerInfo[]): Promise<void> {
  const params = { name: `v${created}` }
  for (const { name, server } of peers) {
    const layout = () => apiOf(server).call('volume.layout', { params })
    assert.ok(await poll(hangGuardMs, 100, () => layout().catch(() => undefined)), name)
  }
}

/**
 * Returns the polls that the voters receive per change and follower. With `isSilent`, the leader's
 * control process is stopped meanwhile, so that nothing is published.
 */
async function measure(isSilent: boolean): Promise<number> {
  const { leader, voters, followers } = await roles()
  const at = voters.find(peer => peer !== leader)!
  const read = async () => ({
    polls: await countLog(voters, 'polls_received'),
    applied: await countLog(followers, 'deltas_applied'),
  })
  const dataOnly = [{ pid: null, data_pid: leader.data_pid }]
  const cpu = () => [dataOnly, [leader], voters].map(clusterCpuSeconds)
  await createVolumes(at, 10)
  const [before, cpuBefore] = [await read(), cpu()]
  if (isSilent) process.kill(leader.pid!, 'SIGSTOP')
  await createVolumes(at, changes).finally(() => process.kill(leader.pid!, 'SIGCONT'))
  const ms = cpu().map((seconds, at) => (((seconds - cpuBefore[at]!) * 1000) / changes).toFixed(1))
  const after = await read()
  await waitUntilKnown(followers)
  const [polls, applied] = [after.polls - before.polls, after.applied - before.applied]
  console.log(
    `${demo.peers.length} peers, ${isSilent ? 'polling' : 'gossip'}, ${changes} changes: ${polls} polls, ` +
      `${applied} deltas applied; ms of CPU per change: ${ms[0]} in the leader's data process, ` +
      `${ms[1]} on the leader, ${ms[2]} on all voters`,
  )
  return polls / changes / followers.length
}

for (const peers of [10, 30]) {
  test(`with ${peers} peers, followers poll only while the leader does not publish`, async () => {
    await form(peers)
    const [gossip, polling] = [await measure(false), await measure(true)]
    assert.ok(gossip < 0.25, `${gossip} polls per change and follower with gossip`)
    assert.ok(polling > 0.5, `${polling} polls per change and follower without gossip`)
  })
}

test.run()
