// The checks of `shoal doctor` that need the cluster state: this peer's memory budget, disks, links and
// addresses. They are pure functions of the facts that doctor.ts collects.
import { BlockList, isIPv4 } from 'node:net'
import { isLoopback, parseHostPort } from '../../common/host-port.ts'
import type { Layer } from '../../common/os/device-stack.ts'
import { formatExactSize, formatSize } from '../../common/units.ts'
import type { NarrowPath, StoreStats } from '../../data/protocol.ts'
import { type ClusterState, peerName } from '../../data/state.ts'
import { networksOf } from '../../state/documents/networks.ts'
import { allServices, floatingHosts } from '../../state/exports/services.ts'
import type { FailedLink } from './attempts.ts'
import { type Check, finding, ok } from './check.ts'

/** The share of extra disk reads from which more memory is worth a note. */
const notableMissShare = 0.1
/** The wanted memory includes a margin, so a budget that is just below it is enough. */
const notableGrowth = 1.05
/** Fewer reads than this say nothing about the caches, which start empty. */
const notableReads = 100_000

/** The inputs of the cluster checks. */
export interface ClusterFacts {
  state: ClusterState
  /** The ID of this peer. */
  self: number
  /** The memory budget for all stores of this peer. */
  memoryBytes: number
  /** The memory that their indexes may need when the disks are full. */
  memoryWantedBytes: number
  /** The memory of the machine. */
  machineBytes: number
  /** The figures of each store of this peer. */
  stores: readonly Partial<StoreStats>[]
  /** Maps the ID of each local file-backed disk to the device number of its file system. */
  files: ReadonlyMap<number, number>
  /** The paths of those files that users other than the owner can access. */
  exposedFiles: readonly string[]
  /** The local disks, and the devices and files beneath them. */
  layers: readonly Layer[]
  failedLinks: readonly FailedLink[]
  narrowPaths: readonly NarrowPath[]
}

/** Runs the checks of this peer. */
export function clusterChecks(facts: ClusterFacts): Check[] {
  return [
    checkMemory(facts),
    checkFileDisks(facts),
    checkFilePermissions(facts),
    checkAllocation(facts),
    checkAddresses(facts),
    checkClientAddresses(facts),
    checkLinks(facts),
    checkMtu(facts),
  ]
}

/**
 * Checks that only the owner can access the files that serve as disks. Access to such a file
 * exposes the data of all volumes on it.
 */
function checkFilePermissions({ exposedFiles }: ClusterFacts): Check {
  const name = 'files of disks'
  if (exposedFiles.length === 0) return ok(name, 'accessible only by their owner')
  const message = `other users can open ${exposedFiles.join(', ')} and read volume data`
  return finding('warn', name, message, `chmod 600 ${exposedFiles.join(' ')}`)
}

/**
 * Checks that no disk is a sparse file. A file can become sparse after it was added, for example
 * when it is restored from a backup.
 */
function checkAllocation({ layers }: ClusterFacts): Check {
  const name = 'allocation'
  // The other layers hold a file system or a volume manager, which may not need all their space.
  const sparse = layers.filter(layer => layer.holeBytes > 0 && !layer.isShared)
  if (sparse.length === 0) return ok(name, 'no disk is backed by a sparse file')
  const listed = sparse.map(({ path, holeBytes }) => `${formatSize(holeBytes)} of ${path}`)
  const message = `${listed.join(', ')} is not allocated: writes wait if the file system fills up`
  return finding('warn', name, message, 'allocate each file in full: fallocate -l SIZE FILE')
}

/** Formats a size as a value of `data.memory`. */
function formatMemorySetting(bytes: number): string {
  return formatExactSize(Math.ceil(bytes / 2 ** 20) * 2 ** 20)
}

/** Notes how many disk reads more memory would save, judging by the reads since the stores opened. */
function checkCacheMisses({ memoryBytes, stores }: ClusterFacts): Check {
  const total = (figure: keyof StoreStats) =>
    stores.reduce((sum, stats) => sum + (stats[figure] ?? 0), 0)
  const budget = `${formatSize(memoryBytes)} for disks`
  const reads = total('reads')
  const missShare = (total('index_misses') + total('checksum_misses')) / reads
  const wanted = Math.max(...stores.map(stats => stats.memory_for_all_metadata ?? 0))
  const isEnough = wanted <= memoryBytes * notableGrowth
  if (reads < notableReads || missShare < notableMissShare || isEnough) return ok('memory', budget)
  return finding(
    'note',
    'memory',
    `${budget}: every 100 reads took ${Math.round(missShare * 100)} more disk reads, ` +
      'because their checksums or index pages were not cached',
    `to cache all of them, set data.memory to ${formatMemorySetting(wanted)}`,
  )
}

function checkMemory(facts: ClusterFacts): Check {
  const { memoryBytes, machineBytes, memoryWantedBytes: wanted } = facts
  if (memoryBytes > machineBytes) {
    const message =
      `the budget is ${formatSize(memoryBytes)}, but the machine has ${formatSize(machineBytes)}: ` +
      'the kernel may kill the data process as its caches fill'
    return finding('warn', 'memory', message, 'lower data.memory, and restart the daemon')
  }
  if (wanted <= memoryBytes) return checkCacheMisses(facts)
  return finding(
    'warn',
    'memory',
    `the budget is ${formatSize(memoryBytes)}, but full disks need ${formatSize(wanted)}: ` +
      'as they fill, reads get slower and the budget may be exceeded',
    `set data.memory to ${formatMemorySetting(wanted)}, or add memory to the machine`,
  )
}

function checkFileDisks({ files }: ClusterFacts): Check {
  if (files.size === 0) return ok('disks', 'no disk is backed by a file')
  const devices = new Set(files.values()).size
  const sharing =
    devices < files.size ? '; several share a file system and would fail together' : ''
  const ids = [...files.keys()].sort((a, b) => a - b).join(', ')
  const message = `disk ${ids}: backed by a file, which is slower than a device and meant for testing${sharing}`
  return finding('note', 'disks', message, 'use whole disks or partitions for production data')
}

function checkLinks({ failedLinks }: ClusterFacts): Check {
  if (failedLinks.length === 0) return ok('links', 'all running peers accept connections')
  const failures = failedLinks.map(({ peer, role, why }) => `the ${role} port of ${peer} (${why})`)
  const next = 'check firewalls and name resolution, and net.listen and net.advertise on that peer'
  return finding('warn', 'links', `cannot connect to ${failures.join(', ')}`, next)
}

function checkMtu({ state, narrowPaths }: ClusterFacts): Check {
  if (narrowPaths.length === 0) return ok('path MTU', 'no path to a peer drops large packets')
  const names = narrowPaths.map(({ peer }) => peerName(state, peer)).join(', ')
  const mtu = Math.min(...narrowPaths.map(path => path.mtu))
  return finding(
    'error',
    'path MTU',
    `large packets to or from ${names} are dropped, but packets of ${mtu} bytes pass`,
    `set the same MTU on all interfaces and switch ports of the path, or lower that of the hosts to ${mtu}`,
  )
}

/**
 * Checks that other hosts can use this peer's addresses. Remote peers cannot connect to a peer that
 * advertises only loopback addresses.
 */
function checkAddresses({ state, self }: ClusterFacts): Check {
  const addressesOf = (id: number) => state.peers.find(peer => peer.id === id)?.addresses ?? []
  const isLocal = (one: { address: string }) => isLoopback(one.address)
  const others = state.peers.filter(peer => peer.id !== self)
  const hasRemotePeers = others.some(peer => peer.addresses.some(one => !isLocal(one)))
  if (hasRemotePeers && addressesOf(self).length > 0 && addressesOf(self).every(isLocal)) {
    const message = 'this peer advertises only loopback addresses, which other peers cannot reach'
    return finding('error', 'addresses', message, 'set net.listen or net.advertise')
  }
  return ok(
    'addresses',
    addressesOf(self)
      .map(one => `${one.role} ${one.address}`)
      .join(', '),
  )
}

/**
 * Checks that this peer does not serve clients in a replication network, where they would compete
 * with the replicas for bandwidth.
 */
function checkClientAddresses({ state, self }: ClusterFacts): Check {
  const name = 'client addresses'
  const familyOf = (host: string) => (isIPv4(host) ? 'ipv4' : 'ipv6')
  const subnets = new BlockList()
  for (const [host = '', bits] of networksOf(state).replication.map(one => one.split('/')))
    subnets.addSubnet(host, Number(bits), familyOf(host))
  const shared = clientHosts(state, self).filter(host => subnets.check(host, familyOf(host)))
  if (shared.length === 0) return ok(name, 'none is in a network that was chosen for replication')
  const message = `clients connect to ${shared.join(', ')}, in a network that was chosen for replication`
  return finding('note', name, message, 'to separate the traffic, serve them on another network')
}

/** Returns the IP addresses of the peer's iSCSI portals, NBD exports, NVMe portals and shares. */
function clientHosts(state: ClusterState, self: number): string[] {
  const services = allServices(state).flatMap(service =>
    service.settings.candidates
      .filter(one => one.peer === self)
      .map(({ portal }) => ({ portal, service })),
  )
  const listening = [
    ...state.iscsi.portals.filter(portal => portal.peer === self).map(portal => portal.address),
    ...state.exports.flatMap(({ peer, endpoint }) =>
      peer === self && endpoint.type === 'nbd_tls' ? endpoint.address : [],
    ),
    ...services.flatMap(({ portal }) => portal ?? []),
  ]
  const floating = services.flatMap(({ service }) => floatingHosts(service))
  return [...new Set([...listening.flatMap(one => parseHostPort(one)?.host ?? []), ...floating])]
}
