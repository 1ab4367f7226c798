// Constructs the services that the API routes call, and connects them to the data process and to
// gossip.

import { Releases } from '../../api/releases.ts'
import type { EventQuery, Services } from '../../api/services.ts'
import type { Clock } from '../../common/clock.ts'
import { coalesce } from '../../common/coalesce.ts'
import type { ConfigReport } from '../../common/config-report.ts'
import { readThreads } from '../../common/os/thread-times.ts'
import { systemRandom } from '../../common/random.ts'
import { programVersion } from '../../common/version.ts'
import { DataClient } from '../../data/client.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { protocolMax } from '../../data/protocol.ts'
import { Disks } from '../../disk/disks.ts'
import { identifyDrive } from '../../disk/drive-identity.ts'
import { DiskHealthMonitor } from '../../disk/health-monitor.ts'
import { ReadCache } from '../../disk/read-cache.ts'
import { assessRemoval } from '../../disk/removal.ts'
import { ScrubSchedule } from '../../disk/scrub-schedule.ts'
import { readSmart } from '../../disk/smartctl.ts'
import { storagePaths } from '../../disk/storage-paths.ts'
import { askDrive, WriteCacheWatch } from '../../disk/write-cache.ts'
import { thawDevice, whileFrozen } from '../../filesystems/freeze.ts'
import { Fstab } from '../../filesystems/fstab.ts'
import { thawGuest, whileGuestsFrozen } from '../../filesystems/guest-freeze.ts'
import { findGuests } from '../../filesystems/guests.ts'
import { ResetSchedules } from '../../services/branches/reset-schedules.ts'
import { Resets } from '../../services/branches/resets.ts'
import { Capacity } from '../../services/cluster/capacity/capacity.ts'
import type { SmartData } from '../../services/cluster/disks/smart-findings.ts'
import { eventsWithin, withNamedSubjects } from '../../services/cluster/event-subjects.ts'
import { History } from '../../services/cluster/history.ts'
import { ClusterStop } from '../../services/cluster/membership/cluster-stop.ts'
import { ClusterTime } from '../../services/cluster/membership/cluster-time.ts'
import { exposureOf } from '../../services/cluster/membership/exposure.ts'
import { setGrants } from '../../services/cluster/membership/grants.ts'
import { JoinTokens } from '../../services/cluster/membership/join-tokens.ts'
import { Membership, noCluster, type Self } from '../../services/cluster/membership/membership.ts'
import { Peers } from '../../services/cluster/membership/peers.ts'
import { Networks } from '../../services/cluster/network/networks.ts'
import { maxReplicasWithout } from '../../services/cluster/placement-input.ts'
import { PlacementService } from '../../services/cluster/planning/placement-service.ts'
import { Policies } from '../../services/cluster/policies/policies.ts'
import { Projects } from '../../services/cluster/projects/projects.ts'
import { Replacements } from '../../services/cluster/replacement/replacements.ts'
import { type ClusterChanges, setClusterSettings } from '../../services/cluster/settings.ts'
import { Stats } from '../../services/cluster/stats/stats.ts'
import { Movement } from '../../services/cluster/tasks/movement.ts'
import type { PresenceOf } from '../../services/cluster/views.ts'
import { Secrets } from '../../services/credentials/secrets.ts'
import { runDoctor } from '../../services/doctor/doctor.ts'
import { floatingOperations } from '../../services/failover/operations/operations.ts'
import { Alerts } from '../../services/monitoring/alerts/alerts.ts'
import { deliver } from '../../services/monitoring/alerts/channels.ts'
import { SealedUrls } from '../../services/monitoring/alerts/sealed-urls.ts'
import type { SiteContext } from '../../services/protection/jobs/job.ts'
import { Schedules } from '../../services/protection/schedules/volume-schedules.ts'
import { Drill } from '../../services/qualify/drill.ts'
import { Probes } from '../../services/qualify/probes.ts'
import { Forwarder } from '../../services/remote-api/forwarder.ts'
import { RemoteApi } from '../../services/remote-api/remote-api.ts'
import { AuthorityRotation } from '../../services/remote-api/rotation.ts'
import { SignIn } from '../../services/remote-api/sign-in/sign-in.ts'
import { UserTokens } from '../../services/remote-api/sign-in/user-tokens.ts'
import { TokenWatch } from '../../services/remote-api/token-watch.ts'
import { ApiTokens } from '../../services/remote-api/tokens.ts'
import { Tunnels } from '../../services/remote-api/tunnels.ts'
import { SiteServices } from '../../services/sites.ts'
import { Bench } from '../../services/volume/bench.ts'
import { Clones } from '../../services/volume/clones.ts'
import { Compression } from '../../services/volume/compression.ts'
import { Conversions } from '../../services/volume/conversions.ts'
import { Exports } from '../../services/volume/exports.ts'
import { Flattens } from '../../services/volume/flatten.ts'
import { Handovers } from '../../services/volume/handovers.ts'
import { iscsiService } from '../../services/volume/iscsi/service.ts'
import { LocalClients } from '../../services/volume/local-clients.ts'
import { NbdExports } from '../../services/volume/nbd-exports.ts'
import { RecycleBin } from '../../services/volume/recycle-bin.ts'
import { Scrubs } from '../../services/volume/scrubs.ts'
import { VolumeSearch } from '../../services/volume/search.ts'
import { awaitFences } from '../../services/volume/sharing.ts'
import { shrinkVolume } from '../../services/volume/shrink.ts'
import { SnapshotEdits } from '../../services/volume/snapshots/edits.ts'
import { Freezer } from '../../services/volume/snapshots/freezer.ts'
import { Rollbacks } from '../../services/volume/snapshots/rollbacks.ts'
import { Snapshots } from '../../services/volume/snapshots/snapshots.ts'
import { SocketUsers } from '../../services/volume/socket-users.ts'
import { type ReadFreeSpace, SpaceLimiter } from '../../services/volume/space/limits.ts'
import { ProjectMeter } from '../../services/volume/space/project-meter.ts'
import { SpaceWatch } from '../../services/volume/space/watch.ts'
import { Transfers } from '../../services/volume/transfers/transfers.ts'
import { type MeasureVolumes, measureVolumes } from '../../services/volume/usage.ts'
import { Volumes } from '../../services/volume/volumes.ts'
import { isRestricted } from '../../state/grants.ts'
import { Keys } from '../../state/keys.ts'
import { voterToAsk } from '../../state/sites.ts'
import { Devices } from '../../ublk/devices.ts'
import { loadDriver } from '../../ublk/drivers.ts'
import { LinkClaims } from '../../ublk/link-claims.ts'
import { DeviceLinks } from '../../ublk/links.ts'
import { DataProcess } from '../data-process/process.ts'
import { diskListFault, listedDiskAt } from '../directory/disk-list.ts'
import { keepKey } from '../directory/unused-key.ts'
import type { Gossip } from '../gossip/port.ts'
import { observeFills, observePeers, readDiskReports, readObservations } from '../own-report.ts'
import type { PeerState } from '../peer-state.ts'
import { apiListen, apiNames } from '../self.ts'
import { LocalUsers } from './local-users.ts'
import { controlMetrics } from './metrics.ts'
import { type Connect, dialPartner } from './partner-client.ts'
import { readStatus, type StatusInit } from './status.ts'
import { taskServices } from './task-services.ts'
import { topologyMap } from './topology-map.ts'
import { trendService } from './trend-service.ts'

const fenceTimeoutMs = 30_000

/** Dependencies that the services share. */
export interface ServicesInit extends StatusInit {
  settings: ConfigReport
  self: Self
  gossip: Gossip
  clock: Clock
  /**
   * Returns the cluster's configuration as `shoal cluster dump` prints it, so that backups can save
   * it.
   */
  dumpCluster?: SiteContext['dumpCluster']
  restoreCluster?: SiteContext['restoreCluster']
  /** Stops this daemon, for `shoal cluster stop`. */
  stopDaemon: () => void
  /** How mirrors reach another cluster. By default, they use TLS. */
  connect?: Connect
}

/** Creates all services. It performs no I/O. */
export function buildServices(init: ServicesInit): Services {
  const { cluster, paths, self, peer, clock } = init
  const selfId = () => peer.peerId
  const version = programVersion()
  const spaces = async () => (await readDiskReports(cluster, peer)).spaces()
  const usage: MeasureVolumes = (state, volumes) => measureVolumes(cluster, clock, state, volumes)
  const movement = new Movement(cluster, spaces, clock)
  const access = accessServices(init)
  const placement = new PlacementService(cluster, spaces, usage, self.peerName)
  const diskHealth = healthMonitor(init, placement)
  const attachments = attachmentServices(init, access.forwarder)
  const status = () => readStatus(init, services)
  const seen = () => readObservations(init)
  const presenceOf: PresenceOf = id => peer.presenceOf(id)
  const versions = () => ({ control: version, data: peer.dataVersion, protocol: protocolMax })
  const capacity = new Capacity(cluster, { spaces, seen, usage })
  const volumes = new Volumes(cluster, seen, presenceOf, usage, () => observeFills(init))
  const { snapshots, ...space } = spaceServices(init, capacity)
  const transfer = transferServices(init, { volumes, snapshots, capacity, history: access.history })
  const members = memberServices(init)
  const disks = diskServices(init, diskHealth)
  const parts = { ...attachments, ...disks, ...transfer, ...members, movement, placement, volumes }
  const recycleBin = new RecycleBin(cluster, usage, capacity)
  const ofTasks = taskServices(init, { ...parts, ...space, recycleBin })
  const scrubs = async () => (await readDiskReports(cluster, peer)).scrubs()
  const forRewrites = { spaces, seen, usage, presenceOf, selfId: () => peer.peerId }
  const services: Services = {
    ...access,
    ...members,
    keys: new Keys(cluster),
    networks: new Networks(cluster),
    ...disks,
    ...ofTasks,
    ...hardwareServices(init),
    diskHealth,
    policies: new Policies(cluster, presenceOf),
    ...monitoringServices(init, capacity, usage),
    trends: trendService(init, () => services),
    volumes,
    compression: new Compression(cluster),
    recycleBin,
    conversions: new Conversions(cluster, forRewrites),
    flattens: new Flattens(cluster, forRewrites),
    snapshots,
    ...space,
    ...snapshotUsers(init, snapshots, presenceOf),
    schedules: new Schedules(cluster),
    ...transfer,
    scrubs: new Scrubs(cluster, scrubs),
    bench: new Bench(cluster, selfId, () => openConnection(paths.dataSocket, clock)),
    ...attachments,
    status,
    doctor: () => runDoctor({ ...init, ...access, dir: paths.dir, selfId, versions, status }),
    placement,
    movement,
    map: async () => topologyMap(await cluster.state()),
    events: query => readEvents(cluster, query),
    slow: limit => cluster.data.request('slow.list', { limit }),
    metrics: () => controlMetrics(init, version, status, diskHealth, space.spaceWatch),
    versions,
    settings: init.settings,
    cluster,
    requireCluster: () => requireCluster(peer),
    isReady: () => peer.isConnected,
    onChange: call => peer.onChange(call),
  }
  return services
}

/** Creates the services that examine the drives and the machine of this peer. */
function hardwareServices({ cluster, paths, clock }: ServicesInit) {
  const dataPid = () => new DataProcess(paths).pid
  const stored = () => storagePaths(cluster.data, dataPid(), paths.dir)
  const writeCaches = new WriteCacheWatch({ paths: stored, ask: askDrive })
  const parts = { cluster, paths, clock }
  const probes = new Probes({ ...parts, caches: writeCaches, dataPid, random: systemRandom })
  return { writeCaches, probes, drill: new Drill({ ...parts, storagePaths: stored }) }
}

function requireCluster(peer: PeerState): void {
  if (peer.isConnected && peer.peerId === null) throw noCluster()
}

async function isRestrictedClient({ cluster, peer }: ServicesInit): Promise<boolean> {
  if (!peer.isConnected || peer.peerId === null) return false
  return cluster.state(Infinity).then(
    state => isRestricted(state, peer.peerId),
    () => false,
  )
}

async function readEvents(cluster: ClusterPort, { after, limit, prefix }: EventQuery) {
  const state = await cluster.state()
  const events = prefix ? eventsWithin(prefix, state) : state.events
  return withNamedSubjects(state, events.filter(event => event.id > after).slice(-limit))
}

/** Creates the services that measure and limit the space of snapshots, and the one that they restrict. */
function spaceServices({ cluster, clock, peer, config }: ServicesInit, capacity: Capacity) {
  const readFreeSpace: ReadFreeSpace = state => capacity.freeSpace(state)
  const spaceLimits = new SpaceLimiter(cluster, readFreeSpace)
  const machine = { findGuests, whileGuestsFrozen, whileFrozen, thawGuest, thawDevice }
  const freezer = new Freezer(cluster, { ...machine, selfId: () => peer.peerId })
  const snapshots = new Snapshots(cluster, {
    clock,
    random: systemRandom,
    refuseExcess: (state, volumes) => spaceLimits.refuseExcess(state, volumes),
    freezer,
  })
  const spaceWatch = new SpaceWatch(cluster, clock, readFreeSpace)
  const projectMeter = new ProjectMeter(cluster, spaceWatch)
  const groupsOf = (project: string) =>
    [...(config['oidc.groups'] ?? [])].flatMap(([name, one]) =>
      one.project === project ? name : [],
    )
  return { snapshots, freezer, spaceWatch, projects: new Projects(cluster, groupsOf), projectMeter }
}

/** Creates the services that change snapshots, and make volumes from them. */
function snapshotUsers(
  { cluster, peer }: ServicesInit,
  snapshots: Snapshots,
  presenceOf: PresenceOf,
) {
  return {
    snapshotEdits: new SnapshotEdits(cluster),
    rollbacks: new Rollbacks(cluster, snapshots, systemRandom),
    clones: new Clones(cluster, { snapshots, random: systemRandom, presenceOf }),
    resets: new Resets(cluster, () => peer.peerId),
    resetSchedules: new ResetSchedules(cluster),
  }
}

function tunnelsOf({ cluster, paths, peer }: ServicesInit): Tunnels {
  const self = { id: () => peer.peerId, identityPath: paths.identity }
  return new Tunnels(new Forwarder(cluster, self), paths.nbdSocket)
}

function transferServices(
  init: ServicesInit,
  {
    volumes,
    snapshots,
    capacity,
    history,
  }: Pick<Services, 'volumes' | 'snapshots' | 'capacity' | 'history'>,
) {
  const { cluster, clock, paths, peer } = init
  const local = { clock, socketPath: paths.nbdSocket, selfId: () => peer.peerId }
  const transfers = new Transfers(cluster, { ...local, random: systemRandom, volumes })
  const secrets = new Secrets(cluster, paths)
  const tunnels = tunnelsOf(init)
  const availableBytes = async (policy: string) => (await capacity.ofPolicy(policy)).available
  const context = {
    ...local,
    cluster,
    secrets,
    history,
    snapshots,
    sessions: transfers.sessions,
    withSocketOf: tunnels.withSocketOf.bind(tunnels),
    availableBytes,
    dumpCluster: init.dumpCluster,
    restoreCluster: init.restoreCluster,
    tieBreakFile: paths.tieBreakFile,
    reserve: paths.reserve,
    backupSocketDir: paths.backupSocketDir,
    shareSocket: (path: string) =>
      new SocketUsers(paths.socketUsers, init.config).shareByDefault(path),
  }
  const shrink: Services['shrink'] = request => shrinkVolume({ cluster, transfers }, request)
  const sites = new SiteServices(context, address => dialPartner(address, init.connect))
  return { transfers, shrink, sites }
}

function attachmentServices(init: ServicesInit, forwarder: Forwarder) {
  const { cluster, clock, config, paths, peer } = init
  const selfId = () => peer.peerId
  const links = new DeviceLinks(config['device.link_dir'], config['device.no_probe'])
  const claims = new LinkClaims(paths.dir)
  const devices = new Devices({ cluster, links, claims, fstab: new Fstab(), selfId, loadDriver })
  const users = new SocketUsers(paths.socketUsers, config)
  const sockets = { socketPath: paths.nbdSocket, socketDir: paths.nbdSocketDir, users }
  const exports = new Exports(cluster, { ...sockets, vhostDir: paths.vhostSocketDir, selfId })
  const releases = new Releases(cluster, { devices, exports, forwarder, selfId })
  const handovers = new Handovers(cluster, {
    clock,
    selfId,
    release: volume => releases.releaseUnused(volume),
  })
  const nbd = new NbdExports(cluster, exports, selfId)
  const floating = floatingOperations(cluster, selfId, config['data.lease'])
  const clients = new LocalClients(cluster)
  return {
    devices,
    exports,
    localClients: async () => ({ self: selfId(), processes: await clients.list() }),
    unverifiedClients: (self: number) => clients.unverified(self),
    nbd,
    releases,
    handovers,
    iscsi: iscsiService(cluster, selfId),
    ...floating,
  }
}

/** Creates the services that measure the cluster and report on it. */
function monitoringServices(init: ServicesInit, capacity: Capacity, usage: MeasureVolumes) {
  const { cluster, clock, peer, self } = init
  const stats = statsService(init)
  const urls = new SealedUrls(cluster, { deliver, random: systemRandom, selfId: () => peer.peerId })
  return {
    capacity,
    stats,
    scrubSchedule: new ScrubSchedule(cluster, clock),
    alertUrls: urls,
    alerts: new Alerts(cluster, { urls, random: systemRandom, peerName: self.peerName }),
    volumeSearch: new VolumeSearch(cluster, {
      clock,
      presenceOf: id => peer.presenceOf(id),
      measure: usage,
      readFills: () => observeFills(init),
      recentIo: () => stats.recent(),
    }),
  }
}

function statsService({ cluster, clock, peer, gossip, paths }: ServicesInit): Stats {
  return new Stats(cluster, {
    clock,
    selfId: () => peer.peerId,
    threads: () => readThreads(new DataProcess(paths).pid),
    measureRemote: (peers, windowMs) => gossip.measureIo(peers, windowMs),
  })
}

function healthMonitor({ cluster, config, clock }: ServicesInit, placement: PlacementService) {
  const drain = (disk: number) => placement.change({ type: 'disk_state', disk, state: 'draining' })
  return new DiskHealthMonitor({
    cluster,
    clock,
    intervalMs: config['disk.health_interval'],
    read: readSmart,
    identify: identifyDrive,
    drain: config['disk.drain_failing'] ? drain : null,
  })
}

function smartData({ peer, clock }: ServicesInit, local: DiskHealthMonitor): SmartData {
  return { disks: new Map([...peer.reports().smart(), ...local.readings()]), nowMs: clock.nowMs() }
}

function diskServices(init: ServicesInit, health: DiskHealthMonitor) {
  const { cluster, paths, peer } = init
  const disks = new Disks(cluster, {
    grantDir: paths.grantDir,
    releasedFile: paths.releasedFile,
    smart: () => smartData(init, health),
    whyHealthUnknown: disk => health.whyUnknown(disk),
    used: () => peer.reports().byDisk(disk => disk.used_bytes),
    writes: () => peer.reports().writeLatencies(),
    seen: () => readObservations(init),
    maxReplicasWithout,
    selfId: () => peer.peerId,
    failTask: (id, message) => peer.tasks.fail(id, message),
    listFault: coalesce(async () => (await diskListFault(paths.dir))?.why ?? null),
    listedAt: path => listedDiskAt(paths.dir, path),
  })
  peer.releasedMedia = disks.checks.released
  return {
    disks,
    cache: new ReadCache(cluster, disks, paths.grantDir),
  }
}

/** Creates the services that authenticate and record requests. */
function accessServices(init: ServicesInit) {
  const { cluster, config, paths, self, peer, clock, loops } = init
  const selfId = () => peer.peerId
  const users = new LocalUsers()
  const tokens = new ApiTokens(cluster)
  const localUser: Services['localUser'] = socket => users.describe(socket)
  return {
    clock,
    localUser,
    history: new History(cluster, { clock, loops, random: systemRandom, peerName: self.peerName }),
    joinTokens: new JoinTokens(cluster),
    allowsRemoteProvisioning: config['api.remote_provisioning'],
    tokens,
    signIn: new SignIn(cluster, tokens, config, clock),
    userTokens: new UserTokens(cluster, tokens),
    tokenWatch: new TokenWatch(tokens, loops),
    forwarder: new Forwarder(cluster, { id: selfId, identityPath: paths.identity }),
    voterToAsk: async (opensTarget: boolean) => {
      const self = selfId()
      return self === null ? undefined : voterToAsk(await cluster.state(), self, opensTarget)
    },
    remote: new RemoteApi({
      cluster,
      paths,
      loops,
      selfId,
      listen: apiListen(config),
      names: () => apiNames(config),
      certFile: config['api.cert_file'],
      keyFile: config['api.key_file'],
      onTunnel: (request, socket) => void tunnelsOf(init).accept(request, socket),
    }),
  }
}

/** Opens a separate connection, for a request that is cancelled by closing the connection. */
async function openConnection(socketPath: string, clock: Clock): Promise<DataClient> {
  const ignored = () => undefined
  const init = { socketPath, clock, onEvent: ignored, onClose: ignored }
  return (await DataClient.connect(init)).client
}

function memberServices(init: ServicesInit) {
  const { cluster, paths, self, peer, stopDaemon } = init
  const secrets = new Secrets(cluster, paths)
  const peers = peerService(init)
  const changeGrants: Services['setAccess'] = async (name, names, access) => {
    await setGrants(cluster, name, names, access)
    const changed = await peers.show(name)
    await awaitFences(cluster, changed, fenceTimeoutMs)
    return changed
  }
  return {
    authority: new AuthorityRotation(cluster, paths, (state, seed) =>
      secrets.resealAll(state, seed),
    ),
    exposure: async (name: string) =>
      exposureOf(await cluster.state(), name, await cluster.nowMs()),
    membership: new Membership(
      cluster,
      self,
      id => peer.presenceOf(id),
      peer,
      () => observePeers(init),
      () => keepKey(paths),
    ),
    stop: new ClusterStop(cluster, { selfId: () => peer.peerId, stopDaemon }),
    setSettings: (wanted: ClusterChanges) => setClusterSettings(cluster, wanted),
    time: new ClusterTime(cluster),
    peers,
    replacements: new Replacements(cluster, peers),
    setAccess: changeGrants,
    isRestricted: () => isRestrictedClient(init),
  }
}

function peerService(init: ServicesInit): Peers {
  const { cluster, peer } = init
  return new Peers(cluster, {
    assessRemoval: (state, disks, there) => assessRemoval(state, disks, there, maxReplicasWithout),
    presenceOf: id => peer.presenceOf(id),
    versionOf: record => peer.versionOf(record),
    seen: () => readObservations(init),
  })
}
