// The interface between the API routes and the rest of the control process. The daemon implements
// it; tests build it on a fake data process.

import type { Socket } from 'node:net'
import type { Clock } from '../common/clock.ts'
import type { ConfigReport } from '../common/config-report.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { DataMethods } from '../data/protocol.ts'
import type { ClusterState, EventRecord } from '../data/state.ts'
import type { Disks } from '../disk/disks.ts'
import type { DiskHealthMonitor } from '../disk/health-monitor.ts'
import type { ReadCache } from '../disk/read-cache.ts'
import type { ScrubSchedule } from '../disk/scrub-schedule.ts'
import type { WriteCacheWatch } from '../disk/write-cache.ts'
import type { ResetSchedules } from '../services/branches/reset-schedules.ts'
import type { Resets } from '../services/branches/resets.ts'
import type { Capacity } from '../services/cluster/capacity/capacity.ts'
import type { StatusView } from '../services/cluster/health/status.ts'
import type { History } from '../services/cluster/history.ts'
import type { ClusterStop } from '../services/cluster/membership/cluster-stop.ts'
import type { ClusterTime } from '../services/cluster/membership/cluster-time.ts'
import type { ExposureView } from '../services/cluster/membership/exposure.ts'
import type { Access } from '../services/cluster/membership/grants.ts'
import type { JoinTokens } from '../services/cluster/membership/join-tokens.ts'
import type { Membership } from '../services/cluster/membership/membership.ts'
import type { Peers } from '../services/cluster/membership/peers.ts'
import type { Networks } from '../services/cluster/network/networks.ts'
import type { PlacementService } from '../services/cluster/planning/placement-service.ts'
import type { Policies } from '../services/cluster/policies/policies.ts'
import type { GrantNames } from '../services/cluster/projects/grant-names.ts'
import type { Projects } from '../services/cluster/projects/projects.ts'
import type { ProjectRemovals } from '../services/cluster/projects/removals.ts'
import type { DiskReplacements } from '../services/cluster/replacement/disk-replacements.ts'
import type { Replacements } from '../services/cluster/replacement/replacements.ts'
import type { ClusterChanges } from '../services/cluster/settings.ts'
import type { Stats } from '../services/cluster/stats/stats.ts'
import type { Movement } from '../services/cluster/tasks/movement.ts'
import type { TaskControl } from '../services/cluster/tasks/task-control.ts'
import type { PeerView } from '../services/cluster/views.ts'
import type { Check } from '../services/doctor/check.ts'
import type { FloatingOperations } from '../services/failover/operations/operations.ts'
import type { Alerts } from '../services/monitoring/alerts/alerts.ts'
import type { SealedUrls } from '../services/monitoring/alerts/sealed-urls.ts'
import type { Trends } from '../services/monitoring/trends/trends.ts'
import type { Schedules } from '../services/protection/schedules/volume-schedules.ts'
import type { Drill } from '../services/qualify/drill.ts'
import type { Probes } from '../services/qualify/probes.ts'
import type { Forwarder } from '../services/remote-api/forwarder.ts'
import type { RemoteApi } from '../services/remote-api/remote-api.ts'
import type { AuthorityRotation } from '../services/remote-api/rotation.ts'
import type { SignIn } from '../services/remote-api/sign-in/sign-in.ts'
import type { UserTokens } from '../services/remote-api/sign-in/user-tokens.ts'
import type { TokenWatch } from '../services/remote-api/token-watch.ts'
import type { ApiTokens } from '../services/remote-api/tokens.ts'
import type { SiteServices } from '../services/sites.ts'
import type { RecordedTasks } from '../services/tasks/recorded-tasks.ts'
import type { TaskView } from '../services/tasks/task-view.ts'
import type { Bench } from '../services/volume/bench.ts'
import type { Clones } from '../services/volume/clones.ts'
import type { Compression } from '../services/volume/compression.ts'
import type { Conversions } from '../services/volume/conversions.ts'
import type { Exports } from '../services/volume/exports.ts'
import type { Flattens } from '../services/volume/flatten.ts'
import type { Handovers } from '../services/volume/handovers.ts'
import type { Imports } from '../services/volume/imports/imports.ts'
import type { IscsiService } from '../services/volume/iscsi/service.ts'
import type { NbdExports } from '../services/volume/nbd-exports.ts'
import type { RecycleBin } from '../services/volume/recycle-bin.ts'
import type { Scrubs } from '../services/volume/scrubs.ts'
import type { VolumeSearch } from '../services/volume/search.ts'
import type { ShrinkRequest } from '../services/volume/shrink.ts'
import type { SnapshotEdits } from '../services/volume/snapshots/edits.ts'
import type { Freezer } from '../services/volume/snapshots/freezer.ts'
import type { Rollbacks } from '../services/volume/snapshots/rollbacks.ts'
import type { Snapshots } from '../services/volume/snapshots/snapshots.ts'
import type { ProjectMeter } from '../services/volume/space/project-meter.ts'
import type { SpaceWatch } from '../services/volume/space/watch.ts'
import type { Transfers } from '../services/volume/transfers/transfers.ts'
import type { Volumes } from '../services/volume/volumes.ts'
import type { ClientProcess } from '../state/documents/flagged-clients.ts'
import type { Keys } from '../state/keys.ts'
import type { VolumeInState } from '../state/lookups.ts'
import type { Devices } from '../ublk/devices.ts'
import type { Releases } from './releases.ts'
import type { ClusterFiles } from './routes/cluster-file.ts'

/** Selects at most `limit` entries of the event log. */
export interface EventQuery {
  /** Selects the events of the volumes with this prefix, and of their project. */
  prefix?: string | null
  /** The ID after which the list starts. Only events with a greater ID are returned. */
  after: number
  limit: number
}

/** The services that route handlers call. */
export interface Services extends FloatingOperations {
  cluster: Pick<ClusterPort, 'catchUp' | 'tryCatchUp' | 'state' | 'change' | 'provided'>
  membership: Membership
  stop: ClusterStop
  time: ClusterTime
  keys: Keys
  peers: Peers
  replacements: Replacements
  networks: Networks
  /** Changes the cluster-wide settings, and returns the new cluster state. */
  setSettings: (wanted: ClusterChanges) => Promise<ClusterState>
  disks: Disks
  writeCaches: WriteCacheWatch
  probes: Probes
  drill: Drill
  diskHealth: DiskHealthMonitor
  policies: Policies
  projects: Projects
  projectRemovals: ProjectRemovals
  projectMeter: ProjectMeter
  capacity: Capacity
  stats: Stats
  trends: Trends
  alerts: Alerts
  alertUrls: SealedUrls
  volumeSearch: VolumeSearch
  volumes: Volumes
  shrink: (request: ShrinkRequest) => Promise<VolumeInState>
  spaceWatch: SpaceWatch
  scrubSchedule: ScrubSchedule
  compression: Compression
  cache: ReadCache
  clones: Clones
  resets: Resets
  resetSchedules: ResetSchedules
  releases: Releases
  handovers: Handovers
  recycleBin: RecycleBin
  conversions: Conversions
  flattens: Flattens
  snapshots: Snapshots
  snapshotEdits: SnapshotEdits
  rollbacks: Rollbacks
  freezer: Pick<Freezer, 'start' | 'thawLeftovers' | 'haveCommonGuest'>
  schedules: Schedules
  clusterFiles: ClusterFiles
  transfers: Transfers
  sites: SiteServices
  scrubs: Scrubs
  bench: Bench
  devices: Devices
  exports: Exports
  /** Returns the ID of this peer, and the processes that use its exports. */
  localClients: () => Promise<{ self: number | null; processes: ClientProcess[] }>
  /** Describes the clients of this peer, whose ID is `self`, that may or may not reconnect. */
  unverifiedClients: (self: number) => Promise<string[]>
  nbd: NbdExports
  iscsi: IscsiService
  tokens: ApiTokens
  signIn: SignIn
  userTokens: UserTokens
  tokenWatch: TokenWatch
  remote: RemoteApi
  authority: AuthorityRotation
  exposure: (peer: string) => Promise<ExposureView>
  forwarder: Forwarder
  /** Names the voter to which a request that needs credentials goes, unless this peer can serve it. */
  voterToAsk: (opensTarget: boolean) => Promise<string | undefined>
  /** Whether a token may do what `requireLocalCaller` guards. */
  allowsRemoteProvisioning: boolean
  clock: Clock
  settings: ConfigReport
  status: () => Promise<StatusView>
  doctor: () => Promise<Check[]>
  placement: PlacementService
  movement: Movement
  /** Lists this peer's tasks and, if it is a cluster member, the cluster-wide tasks. */
  tasks: () => Promise<TaskView[]>
  taskControl: TaskControl
  recordedTasks: RecordedTasks
  diskReplacements: DiskReplacements
  imports: Imports
  map: () => Promise<object>
  events: (query: EventQuery) => Promise<EventRecord[]>
  history: History
  joinTokens: JoinTokens
  /** Changes the grants of a restricted client, and waits until the resulting fences have taken effect. */
  setAccess: (peer: string, names: GrantNames, access: Access) => Promise<PeerView>
  /** Names the user at the other end of a unix socket. */
  localUser: (socket: Socket) => Promise<string>
  /** Lists this peer's slowest recent I/O requests. */
  slow: (limit: number) => Promise<DataMethods['slow.list']['result']>
  /** Renders the metrics in the Prometheus text format. */
  metrics: () => Promise<string>
  versions: () => { control: string; data: string | null; protocol: number }
  /** Checks that this peer is a member of a cluster. @throws ShoalError `no_cluster`. */
  requireCluster: () => void
  /** Whether this peer is a restricted client. It is false while the cluster state is unavailable. */
  isRestricted: () => Promise<boolean>
  isReady: () => boolean
  /** Calls `call` after every state change. The returned function unsubscribes. */
  onChange: (call: () => void) => () => void
}

declare module '../services/tasks/task-kind.ts' {
  interface TaskServices extends Services {}
}
