// `shoal demo up`: brings a demo to where it should be, step by step; what is done already is not
// done again.
import { poll } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { makeDir } from '../common/os/make-dir.ts'
import { type Random, systemRandom } from '../common/random.ts'
import { awaitExports } from './await-exports.ts'
import { makeDemoDir, readDemo, requireEmpty, withDemoLock, writeDemo } from './demo-file.ts'
import { findFreePorts } from './free-port.ts'
import { askMembers } from './members.ts'
import { apiOf, findProcesses, readyMsUsual, startPeer, stopPeer } from './peer-process.ts'
import {
  checkRequest,
  type Demo,
  type DemoPeer,
  type DemoRequest,
  demoPolicy,
  diskPath,
  members,
  missingDisks,
  missingPeers,
  planDemo,
  policyName,
  volumeName,
  volumeSize,
} from './plan.ts'
import { type DemoView, demoView, type VolumeView } from './view.ts'

export type Say = (text: string) => void

const settleMs = 15_000
const electionMs = 4_000
const readyMsPerPeer = 1_000
const pollMs = 50

export async function demoUp(request: DemoRequest, say: Say): Promise<DemoView> {
  checkRequest(request)
  makeDemoDir(request.dir)
  return withDemoLock(request.dir, async () => {
    const present = await resume(request, say)
    const demo = await prepare(request, present, systemRandom)
    await startAll(demo, request, say)
    await formCluster(demo, say)
    const counts = await Promise.all(members(demo).map(peer => addDisks(demo, peer, request, say)))
    const disks = counts.reduce((sum, one) => sum + one, 0)
    await createPolicy(demo, disks, say)
    const volume = demo.has_volume ? await serveVolume(demo, say) : null
    await Promise.all(members(demo).map(peer => awaitExports(demo, peer)))
    await awaitVoters(demo)
    return demoView(demo, volume)
  })
}

/** What is there already; peers that were removed since are marked, and end. */
async function resume(request: DemoRequest, say: Say): Promise<Demo | undefined> {
  const present = readDemo(request.dir)
  if (!present?.peers.some(peer => peer.id !== null)) return present
  const running = members(present).filter(peer => findProcesses(peer).control)
  // Where most run, somebody leads in a moment: a peer that was removed is not started for lack of an answer.
  const waitMs = 2 * running.length > members(present).length ? electionMs : 0
  const asked = await poll(waitMs, pollMs, () => askMembers(present))
  const demo = asked ?? (await wake(present, request, say))
  for (const peer of demo.peers) {
    if (peer.removed !== 'gone' || !findProcesses(peer).control) continue
    say(`${peer.name}: stopping it, for it was removed from the cluster`)
    await stopPeer(peer)
  }
  return demo
}

/** Only a cluster that runs can name its peers; where nobody leads it in time, all go on as they are. */
async function wake(present: Demo, request: DemoRequest, say: Say): Promise<Demo> {
  await startAll(present, request, say)
  return (await poll(settleMs, pollMs, () => askMembers(present))) ?? present
}

async function startAll(demo: Demo, request: DemoRequest, say: Say): Promise<void> {
  const peers = members(demo)
  const idle = peers.filter(peer => !findProcesses(peer).control)
  const named = idle.length === 1 ? idle[0]!.name : `${idle.length} peers`
  if (idle.length > 0) say(`starting ${named} in ${demo.dir}`)
  const readyMs = request.ready_ms ?? readyMsUsual + readyMsPerPeer * peers.length
  // All at once: each waits for the cores that the others use.
  await Promise.all(peers.map(peer => startPeer(peer, readyMs)))
}

async function prepare(
  request: DemoRequest,
  present: Demo | undefined,
  random: Random,
): Promise<Demo> {
  if (!present) requireEmpty(request.dir)
  const ports = await findFreePorts(2 * missingPeers(request, present), random)
  const demo = planDemo(request, present, () => ports.pop()!)
  writeDemo(demo)
  return demo
}

async function formCluster(demo: Demo, say: Say): Promise<void> {
  const [first, ...others] = members(demo) as [DemoPeer, ...DemoPeer[]]
  if (!(await isMember(first))) {
    say(`${first.name}: founding the cluster`)
    const made = await apiOf(first).call('cluster.init', { body: { name: 'demo' } })
    remember(demo, first, made.peer_id)
  }
  for (const peer of others) {
    if (await isMember(peer)) continue
    say(`${peer.name}: joining`)
    const { token } = await apiOf(first).call('cluster.token', { body: { ttl_ms: 600_000 } })
    const joined = await apiOf(peer).call('cluster.join', { body: { token } })
    remember(demo, peer, joined.peer_id)
  }
}

/** Written at once: a demo that is cut short here goes on from here. */
function remember(demo: Demo, peer: DemoPeer, id: number): void {
  peer.id = id
  writeDemo(demo)
}

async function isMember(peer: DemoPeer): Promise<boolean> {
  try {
    await apiOf(peer).call('cluster.show')
    return true
  } catch (thrown) {
    if (thrown instanceof ShoalError && thrown.code === 'no_cluster') return false
    throw thrown
  }
}

/** Gives how many the peer has then. */
async function addDisks(
  demo: Demo,
  peer: DemoPeer,
  request: DemoRequest,
  say: Say,
): Promise<number> {
  const api = apiOf(peer)
  const present = (await api.call('disk.list')).filter(disk => disk.peer === peer.name)
  const paths = present.map(disk => disk.path)
  const missing = missingDisks(demo, peer, paths)
  for (const index of missing) {
    say(`${peer.name}: preparing disk ${index + 1}`)
    makeDir(`${peer.dir}/disks`)
    const disk = { path: diskPath(peer, index), size: demo.disk_size, class: null, wipe: false }
    await api.call('disk.add', { body: { ...disk, reserve: !request.fills_disks } })
  }
  if (peer.disks !== demo.disks) {
    peer.disks = demo.disks
    writeDemo(demo)
  }
  return present.length + missing.length
}

async function createPolicy(demo: Demo, disks: number, say: Say): Promise<void> {
  const api = apiOf(members(demo)[0]!)
  const policies = await api.call('policy.list')
  if (policies.some(policy => policy.name === policyName)) return
  await awaitDisks(demo, disks)
  say(`creating policy ${policyName}`)
  await api.call('policy.create', {
    body: { name: policyName, ...demoPolicy(demo), class: null, pg_count: null, dry_run: false },
  })
}

/** Disks that other peers added reach the first one a moment later. */
async function awaitDisks(demo: Demo, wanted: number): Promise<void> {
  const first = members(demo)[0]!
  const api = apiOf(first)
  const found = await poll(settleMs, pollMs, async () =>
    (await api.call('disk.list')).length >= wanted ? true : undefined,
  )
  if (found) return
  throw new ShoalError('timeout', `${first.name} does not see all ${wanted} disks`, {
    next: 'look at: shoal demo status',
  })
}

/** A demo invites to kill a peer: the only voter should not be among them. */
async function awaitVoters(demo: Demo): Promise<void> {
  const [first, ...others] = members(demo)
  if (others.length < 2) return
  const api = apiOf(first!)
  await poll(settleMs, pollMs, async () => {
    const { voters } = await api.call('cluster.show')
    return voters.length > 1 ? true : undefined
  })
}

async function serveVolume(demo: Demo, say: Say): Promise<VolumeView> {
  const present = (await apiOf(members(demo)[0]!).call('volume.list')).find(
    volume => volume.name === volumeName,
  )
  // Whoever has it keeps it.
  const holder = members(demo).find(peer => peer.name === present?.attached?.peer)
  const peer = holder ?? members(demo)[0]!
  const api = apiOf(peer)
  if (!present) {
    say(`creating volume ${volumeName}`)
    await api.call('volume.create', {
      body: { name: volumeName, size: volumeSize, policy: policyName, block_size: 512 },
    })
  }
  const device = await attachIfPossible(peer, say)
  const made = await api.call('export.create', { body: { volume: volumeName, kind: 'nbd' } })
  const shown = await api.call('volume.show', { params: { name: volumeName } })
  return { name: volumeName, size: shown.size, uri: made.uri, device }
}

/** A device needs root and a kernel with ublk or nbd; without it there is NBD on the socket. */
async function attachIfPossible(peer: DemoPeer, say: Say): Promise<string | null> {
  if (process.getuid?.() !== 0) return null
  try {
    const attached = await apiOf(peer).call('device.attach', {
      body: { volume: volumeName, via: 'auto', read_only: false, queues: 0 },
    })
    return attached.device
  } catch (thrown) {
    const isExpected =
      thrown instanceof ShoalError &&
      ['unsupported', 'denied', 'refused', 'conflict', 'io', 'timeout'].includes(thrown.code)
    if (!isExpected) throw thrown
    say(thrown.message)
    return null
  }
}
