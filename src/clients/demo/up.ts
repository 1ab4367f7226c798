// Implements `shoal demo up`: it starts the peers, forms the cluster, and creates the disks, the
// policy and the volume. Every step is idempotent, so the command can resume an interrupted or
// stopped demo.
import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import { type Random, systemRandom } from '../../common/random.ts'
import { awaitExports } from './await-exports.ts'
import { makeDemoDir, readDemo, requireEmpty, withDemoLock, writeDemo } from './demo-file.ts'
import { findFreePorts } from './free-port.ts'
import { queryMembers } from './members.ts'
import { apiOf, defaultReadyMs, findProcesses, startPeer, stopPeer } from './peer-process.ts'
import {
  checkRequest,
  countMissingPeers,
  type Demo,
  type DemoPeer,
  type DemoRequest,
  demoPolicy,
  diskPath,
  members,
  missingDisks,
  planDemo,
  policyName,
  portalOf,
  volumeName,
  volumeSize,
} from './plan.ts'
import { type DemoView, demoView, type VolumeView } from './view.ts'

/** Receives one line of progress output. */
export type Report = (text: string) => void

const settleMs = 15_000
const electionMs = 4_000
const readyMsPerPeer = 1_000
const pollMs = 50

/**
 * Brings the demo to the requested state and returns its peers and volume.
 * @throws ShoalError if the request or directory is invalid, a peer fails to start, or an API call
 *   fails.
 */
export async function demoUp(request: DemoRequest, report: Report): Promise<DemoView> {
  checkRequest(request)
  await makeDemoDir(request.dir)
  return withDemoLock(request.dir, async () => {
    const present = await resume(request, report)
    const demo = await prepare(request, present, systemRandom)
    await startAll(demo, request, report)
    await formCluster(demo, report)
    const counts = await Promise.all(
      members(demo).map(peer => addDisks(demo, peer, request, report)),
    )
    const disks = counts.reduce((sum, one) => sum + one, 0)
    const waitMs = request.ready_ms ?? settleMs
    await createPolicy(demo, disks, waitMs, report)
    const volume = demo.has_volume ? await serveVolume(demo, report) : null
    await Promise.all(members(demo).map(peer => awaitExports(demo, peer)))
    await Promise.all(members(demo).map(peer => openPortal(peer, report)))
    await awaitVoters(demo, waitMs)
    await Promise.all(members(demo).map(peer => awaitRemoteApi(peer, waitMs, report)))
    return demoView(demo, volume)
  })
}

/** Loads the existing demo, marks peers that have been removed since, and stops them. */
async function resume(request: DemoRequest, report: Report): Promise<Demo | undefined> {
  const present = readDemo(request.dir)
  if (!present?.peers.some(peer => peer.id !== null)) return present
  const running = members(present).filter(peer => findProcesses(peer).control)
  // If a majority is running, a leader will be elected shortly. Wait for it, so that a removed peer
  // is not started merely because membership is unknown.
  const waitMs = 2 * running.length > members(present).length ? electionMs : 0
  const current = await poll(waitMs, pollMs, () => queryMembers(present))
  const demo = current ?? (await startAndQueryMembers(present, request, report))
  for (const peer of demo.peers) {
    if (peer.removed !== 'gone' || !findProcesses(peer).control) continue
    report(`${peer.name}: stopping, because it was removed from the cluster`)
    await stopPeer(peer)
  }
  return demo
}

/**
 * Starts all peers, because only a running cluster can report its members. If no leader is elected
 * in time, the recorded membership is kept.
 */
async function startAndQueryMembers(
  present: Demo,
  request: DemoRequest,
  report: Report,
): Promise<Demo> {
  await startAll(present, request, report)
  return (await poll(settleMs, pollMs, () => queryMembers(present))) ?? present
}

async function startAll(demo: Demo, request: DemoRequest, report: Report): Promise<void> {
  const peers = members(demo)
  const stopped = peers.filter(peer => !findProcesses(peer).control)
  const label = stopped.length === 1 ? stopped[0]!.name : `${stopped.length} peers`
  if (stopped.length > 0) report(`starting ${label} in ${demo.dir}`)
  const readyMs = request.ready_ms ?? defaultReadyMs + readyMsPerPeer * peers.length
  // The peers start in parallel and compete for CPU, so the timeout grows with their number.
  await Promise.all(peers.map(peer => startPeer(peer, readyMs)))
}

async function prepare(
  request: DemoRequest,
  present: Demo | undefined,
  random: Random,
): Promise<Demo> {
  if (!present) requireEmpty(request.dir)
  const ports = await findFreePorts(4 * countMissingPeers(request, present), random)
  const demo = planDemo(request, present, () => ports.pop()!)
  writeDemo(demo)
  return demo
}

async function formCluster(demo: Demo, report: Report): Promise<void> {
  const [first, ...others] = members(demo) as [DemoPeer, ...DemoPeer[]]
  if (!(await isMember(first))) {
    report(`${first.name}: creating the cluster`)
    const created = await apiOf(first).call('cluster.init', { body: { name: 'demo' } })
    recordPeerId(demo, first, created.peer_id)
  }
  for (const peer of others) {
    if (await isMember(peer)) continue
    report(`${peer.name}: joining`)
    const { token } = await apiOf(first).call('cluster.token', { body: { ttl_ms: 600_000 } })
    const joined = await apiOf(peer).call('cluster.join', { body: { token } })
    recordPeerId(demo, peer, joined.peer_id)
  }
}

/** Saves the ID immediately, so that an interrupted run can resume from this point. */
function recordPeerId(demo: Demo, peer: DemoPeer, id: number): void {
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

/** Adds the missing disks of a peer and returns its total number of disks. */
async function addDisks(
  demo: Demo,
  peer: DemoPeer,
  request: DemoRequest,
  report: Report,
): Promise<number> {
  const api = apiOf(peer)
  const present = (await api.call('disk.list')).filter(disk => disk.peer === peer.name)
  const paths = present.map(disk => disk.path)
  const missing = missingDisks(demo, peer, paths)
  for (const index of missing) {
    report(`${peer.name}: preparing disk ${index + 1}`)
    await makeDir(`${peer.dir}/disks`)
    const disk = { path: diskPath(peer, index), size: demo.disk_size, class: null, wipe: false }
    await api.call('disk.add', { body: { ...disk, reserve: !request.fills_disks } })
  }
  if (peer.disks !== demo.disks) {
    peer.disks = demo.disks
    writeDemo(demo)
  }
  return present.length + missing.length
}

async function createPolicy(
  demo: Demo,
  disks: number,
  waitMs: number,
  report: Report,
): Promise<void> {
  const api = apiOf(members(demo)[0]!)
  const policies = await api.call('policy.list')
  if (policies.some(policy => policy.name === policyName)) return
  await awaitDisks(demo, disks, waitMs)
  report(`creating policy ${policyName}`)
  await api.call('policy.create', {
    body: { name: policyName, ...demoPolicy(demo), class: null, pg_count: null, dry_run: false },
  })
}

/** Waits until the first peer has learned of the disks that the other peers added. */
async function awaitDisks(demo: Demo, wanted: number, waitMs: number): Promise<void> {
  const first = members(demo)[0]!
  const api = apiOf(first)
  const found = await poll(waitMs, pollMs, async () =>
    (await api.call('disk.list')).length >= wanted ? true : undefined,
  )
  if (found) return
  throw new ShoalError('timeout', `${first.name} does not see all ${wanted} disks`, {
    next: 'check the peers: shoal demo status',
  })
}

/** Gives a peer its iSCSI portal. The demo is usable without it, so a failure is only reported. */
async function openPortal(peer: DemoPeer, report: Report): Promise<void> {
  const api = apiOf(peer)
  const address = portalOf(peer)
  try {
    const portals = await api.call('portal.list')
    if (address === null || portals.some(one => one.peer === peer.name)) return
    await api.call('portal.set', { params: { name: peer.name }, body: { address } })
  } catch (thrown) {
    if (!(thrown instanceof ShoalError)) throw thrown
    report(`${peer.name}: no iSCSI portal: ${thrown.message}`)
  }
}

/** Waits for more than one voter, because the demo suggests killing a peer next. */
async function awaitVoters(demo: Demo, waitMs: number): Promise<void> {
  const [first, ...others] = members(demo)
  if (others.length < 2) return
  const api = apiOf(first!)
  await poll(waitMs, pollMs, async () => {
    const { voters } = await api.call('cluster.show')
    return voters.length > 1 ? true : undefined
  })
}

/** Waits for the peer's certificate. The demo is usable without it, so a failure is only reported. */
async function awaitRemoteApi(peer: DemoPeer, waitMs: number, report: Report): Promise<void> {
  if (peer.api_port === undefined) return
  const problem = await poll(waitMs, pollMs, async () => {
    const remote = await apiOf(peer).call('remote.show')
    return remote.urls.length > 0 ? null : (remote.problem ?? undefined)
  })
  if (problem !== null) report(`${peer.name}: ${problem ?? 'the remote API is not ready yet'}`)
}

async function serveVolume(demo: Demo, report: Report): Promise<VolumeView> {
  const present = (await apiOf(members(demo)[0]!).call('volume.list')).find(
    volume => volume.name === volumeName,
  )
  // If the volume is already attached, export it from that peer.
  const holder = members(demo).find(peer => peer.name === present?.attached?.peer)
  const peer = holder ?? members(demo)[0]!
  const api = apiOf(peer)
  if (!present) {
    report(`creating volume ${volumeName}`)
    await api.call('volume.create', {
      body: { name: volumeName, size: volumeSize, policy: policyName, block_size: 512 },
    })
  }
  const device = await attachIfPossible(peer, report)
  const created = await api.call('export.create', { body: { volume: volumeName, kind: 'nbd' } })
  const shown = await api.call('volume.show', { params: { name: volumeName } })
  return { name: volumeName, size: shown.size, uri: created.uri, device }
}

/**
 * Attaches the volume and returns its device path. Returns null without root or a ublk or nbd
 * driver; the volume is then available only through the NBD socket.
 */
async function attachIfPossible(peer: DemoPeer, report: Report): Promise<string | null> {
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
    report(thrown.message)
    return null
  }
}
