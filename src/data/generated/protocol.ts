// Methods and events of the control socket.
// Generated from Rust by native/crates/control/tests/generated.rs. Do not edit: run `npm run fix`.
import type {
  AttachOptions,
  Command,
  Fault,
  Outcome,
  PgId,
  RejectionSubject,
  RequestReport,
} from './command.ts'
import type {
  Address,
  AlertsRecord,
  ApiEndpointRecord,
  ApiTokenRecord,
  AuthorityRecord,
  ClockRecord,
  ClusterKeys,
  ClusterState,
  DamageRecord,
  DiskClass,
  DiskId,
  DiskRecord,
  DiskResult,
  DocumentRecord,
  Domains,
  DownDisk,
  DownPeer,
  DriveRecord,
  DuplicatePeer,
  EventRecord,
  ExportRecord,
  FaultsRecord,
  FloatingService,
  GrantRecord,
  HeadEpoch,
  HeldName,
  HostAccess,
  HostChap,
  Iscsi,
  LayerId,
  LossRecord,
  MapEpoch,
  MovementRecord,
  NameClaim,
  PeerId,
  PeerRecord,
  PgEpoch,
  PgRecord,
  PolicyId,
  PolicyRecord,
  RivalPeer,
  ScrubRecord,
  SettingsRecord,
  Severity,
  Sites,
  SnapshotGroup,
  SnapshotId,
  SpaceNeed,
  TaskControls,
  TieBreak,
  TieBreakerRecord,
  TokenRecord,
  Via,
  VolumeId,
  VolumeRecord,
  WrappedKey,
} from './state.ts'

/** The parameters of `cache.add`. */
export type AddCacheParams = {
  /** The path of a block device or file. */
  path: string
  /** The size to give a file, in bytes. */
  size: number | null
  /** Whether to overwrite a device that is neither empty nor a former cache. */
  wipe: boolean
}

/** The parameters of `disk.add`. */
export type AddDiskParams = {
  /** The path of a block device or file. */
  path: string
  /** The size to give a file, in bytes. */
  size: number | null
  /** The path of a faster block device or file for the store's logs and index. */
  log?: string
  /** The class by which policies select the disk. */
  class: DiskClass
  /** Whether to overwrite a disk that is not empty. */
  wipe: boolean
  /** Whether the disk holds a store of this cluster, which is adopted with its data. */
  existing: boolean
  /** Whether to discard data that is newer than the state of a recovered cluster. */
  allow_data_loss?: boolean
  /** Whether most of a new file is only allocated instead of written. */
  reserve?: boolean
  /** The key with which the store is encrypted, from `key.generate`. */
  key?: WrappedKey
}

/** The parameters of `key.set` and `key.import`. */
export type AddKeyParams = {
  /** The cluster key. */
  key: KeyText
}

/** A disk that was registered and opened. */
export type AddedDisk = {
  /** The ID that the cluster assigned. */
  disk_id: DiskId
  /** The UUID of the store. */
  store_uuid: string
  /** The size in bytes. */
  size: number
}

/** The result of `key.set` and `key.import`. */
export type AddedKey = {
  /** The ID of the key. */
  id: string
}

/** The parameters of `cluster.announce_authority`. */
export type AnnounceAuthorityParams = {
  /** The Ed25519 seed of the next authority, as 64 hexadecimal digits. */
  seed: KeyText
  /** The new authority's certificate for the remote API, in PEM format. */
  ca: string
}

/** The parameters of `volume.attach`. */
export type AttachParams = {
  /** The name of the volume. */
  volume: string
  /** The kernel driver to use. */
  via: AttachVia
  /** Whether the device rejects writes. */
  read_only: boolean
  /** The number of queues of the device. If unset, the data process chooses it. */
  queues: number | null
  /** Whether to fence the attachment of another peer whose lease is still valid. */
  takeover: boolean
  /** The settings that volume drivers use. */
  options?: AttachOptions
}

/** The kernel driver that an attach request asks for. */
export type AttachVia = 'auto' | 'ublk' | 'nbd'

/** A block device that serves I/O. */
export type AttachedDevice = {
  /** The path of the device, such as `/dev/ublkb0`. A successful reply always has one. */
  device: string
  /** The kernel driver; never `export`. */
  kind: Via
  /** The attachment generation. */
  generation: number
}

/** The parameters of `volume.bench`. */
export type BenchParams = {
  /** The name of the volume. */
  volume: string
  /** Whether to write instead of read. Writing destroys the content of the volume. */
  writes: boolean
  /** Whether the offsets are random instead of sequential. */
  random: boolean
  /** The size of each request, in bytes. */
  block_bytes: number
  /** The number of requests in flight. */
  depth: number
  /** The duration of the benchmark. */
  seconds: number
}

/** The result of a benchmark. All times are in microseconds. */
export type BenchResult = {
  /** The number of completed requests. */
  requests: number
  /** The duration of the benchmark. */
  elapsed_us: number
  /** The median latency. */
  p50_us: number
  /** The 99th percentile of the latency. */
  p99_us: number
  /** The 99.9th percentile of the latency. */
  p999_us: number
  /** The highest latency. */
  max_us: number
}

/** The state of a read cache. */
export type CacheState = 'opening' | 'active' | 'failed'

/** The changed PGs of one policy. */
export type ChangedPgs = {
  /** The ID of the policy. */
  policy: PolicyId
  /** The PGs, in order of their index. */
  pgs: Array<PgRecord>
}

/** The parameters of `cluster.claimed`. */
export type ClaimedParams = {
  /** The generation of the tie-break, as in the event `claim.wanted`. */
  generation: number
  /** The tie-breaker, as in the event `claim.wanted`. */
  breaker: TieBreakerRecord
  /** The peer that has won, according to the tie-breaker's record. */
  winner: PeerId
}

/** The reason why a request failed. */
export type ControlError = {
  /** The class of the error, for programs. */
  code: ControlErrorCode
  /** The description for the operator. */
  message: string
  /** Details in machine-readable form. */
  data: ErrorData | null
}

/** The class of a failed request. */
export type ControlErrorCode =
  | 'bad_request'
  | 'not_found'
  | 'exists'
  | 'conflict'
  | 'busy'
  | 'no_space'
  | 'unavailable'
  | 'not_leader'
  | 'refused'
  | 'io'
  | 'timeout'
  | 'unsupported'
  | 'internal'

/** The parameters of `export.create`. */
export type CreateExportParams = {
  /** The name of the volume. */
  volume: string
  /** The protocol of the export. */
  kind: ExportKind
  /**
   * The unix socket of the export. It must be this peer's common NBD socket, or one in the
   * directory `nbd.d` beside that, which then serves only this export.
   */
  socket: string | null
  /**
   * The address and the hosts of an export that is served over TCP with TLS, instead of on a
   * unix socket.
   */
  tls?: TlsExportParams
  /** Whether to fence the attachment of another peer whose lease is still valid. */
  takeover: boolean
  /** The settings that volume drivers use. */
  options?: AttachOptions
}

/** The parameters of `cluster.token`. */
export type CreateTokenParams = {
  /** How long the token is valid, in milliseconds. */
  ttl_ms: number
  /** The addresses of this peer, which the joining peer may contact. */
  addresses: Array<Address>
  /** The grants of a restricted client. If they are present, the token admits such a client. */
  grants?: Array<GrantRecord>
}

/** A new NBD export. */
export type CreatedExport = {
  /** The ID of the export. */
  export_id: number
  /** The path of the NBD socket. */
  socket: string
  /**
   * Whether clients can connect already. Otherwise the export waits for an earlier head of the
   * volume to stop.
   */
  is_served?: boolean
}

/** A new join token. */
export type CreatedToken = {
  /** The token, which contains a secret. */
  token: string
  /** The hash under which the cluster state lists the token. */
  hash: string
  /** The expiry time, in milliseconds since the Unix epoch. */
  expires_at_ms: number
}

/**
 * The content of `run/data.json`. The control process fills in every field that it knows.
 *
 * It may be of another version, if a package was installed since it started. Unknown fields are
 * therefore ignored, and a field that a later release adds needs a default.
 */
export type DataConfig = {
  /** The peer directory, which holds the identity, the cluster state and the list of disks. */
  dir: string
  /** The path of the control socket. */
  control_socket: string
  /** The path of the socket that NBD clients connect to. */
  nbd_socket: string
  /** The file mode of the NBD socket, such as 0o660. */
  nbd_socket_mode: number
  /** The directory of the device files (docs/internals/formats/ublk.md). */
  device_dir: string
  /** The `host:port` on which to listen for other peers. Port 0 selects a free port. */
  listen: string
  /** Fallback `host:port` addresses, tried for a peer that does not respond at its recorded one. */
  seek: Array<string>
  /** The number of threads that run heads and serve their clients, 1 to 64. */
  io_threads: number
  /** The number of link threads that each I/O thread starts under load; 0 for none. */
  link_threads: number
  /** The most I/O threads among which a busy volume is divided; 0 if none is. */
  lanes: number
  /** How long an I/O or store thread may poll instead of sleeping, in microseconds; 0 for never. */
  poll_us: number
  /** The memory budget of all stores of this peer, in bytes. If unset, it depends on the disks. */
  memory_budget_bytes: number | null
  /** The length of the session lease, in milliseconds. */
  lease_ms: number
  /** Whether the clock may stop while time passes, as that of a suspended virtual machine does. */
  clock_may_stop: boolean
  /** Whether the peer is known not to start from an old image of its machine. */
  is_vouched_for?: boolean
}

/** An event and its payload, as they appear on the socket. */
export type DataEvent =
  | {
      event: 'state.changed'
      data: {
        /** The log index of the last applied entry. */
        index: number
        /** The epoch of the topology map. */
        map_epoch: MapEpoch
        /** What has changed since the previous event. */
        tables: Array<StateTable>
      }
    }
  | { event: 'sessions.changed'; data: Empty }
  | {
      event: 'claim.wanted'
      data: {
        /**
         * The generation of the tie-break for which the control process should create this peer's
         * record, unless one exists.
         */
        generation: number
        /** The tie-breaker's storage, which holds that record. */
        breaker: TieBreakerRecord
        /** The index of the last entry in this peer's log, which it may not have applied yet. */
        log_end: number
      }
    }
  | { event: 'task'; data: TaskProgress }
  | {
      event: 'head.changed'
      data: {
        /** The name of the volume. */
        volume: string
        /** The new state. */
        state: ServeState
      }
    }
  | { event: 'store.changed'; data: StoreChange }
  | { event: 'event'; data: OperatorEvent }

/** The parameters and the result of each control method. */
export type DataMethods = {
  /**
   * Negotiates the protocol version. It is the first request on a connection, and the heartbeat
   * of an idle control process.
   */
  hello: { params: HelloParams; result: Hello }
  /** Creates a cluster and its authority key, with this peer as the first voter. */
  'cluster.init': { params: InitClusterParams; result: Membership }
  /** Creates a single-use join token. */
  'cluster.token': { params: CreateTokenParams; result: CreatedToken }
  /** Verifies a cluster against the fingerprint in a token, and joins it. */
  'cluster.join': { params: JoinClusterParams; result: Membership }
  /** Makes this peer forget the cluster that has removed it. */
  'cluster.leave': { params: Empty; result: Empty }
  /**
   * Makes this peer the only voter of the cluster's next incarnation; the data process then exits
   * to be restarted. Refused while a majority of the voters is reachable.
   */
  'cluster.recover': { params: RecoverClusterParams; result: RecoveredCluster }
  /** Makes this peer the only one of two voters, if the operator is the tie-breaker. */
  'cluster.continue_alone': { params: Empty; result: Empty }
  /** Declares that this peer has not started from an old image. It holds until the data process exits. */
  'peer.vouch': { params: Empty; result: Empty }
  /** Answers the event `claim.wanted` with the peer that the tie-breaker's record names. */
  'cluster.claimed': { params: ClaimedParams; result: Empty }
  /** Restores a cluster from the state backups on its disks. */
  'cluster.recover_from_disks': { params: RestoreClusterParams; result: RestoredCluster }
  /** Begins a rotation of the authority. This peer stores the next key, and gives it to the voters. */
  'cluster.announce_authority': { params: AnnounceAuthorityParams; result: Empty }
  /** Returns the cluster state as this peer has applied it, or its changes since an earlier reply. */
  'state.get': { params: GetStateParams; result: StateReply }
  /** Replies once this peer has applied every command that was committed before the request. */
  'state.barrier': { params: Empty; result: Empty }
  /** Returns about 256 KiB of the history of API requests, newest first. An empty list is the end. */
  'history.list': { params: ListHistoryParams; result: Array<HistoryEntry> }
  /** Returns the cluster time, and how the peers' wall clocks compare with it. */
  'time.get': { params: Empty; result: TimeReport }
  /** Proposes a command, and replies after this peer has applied it. */
  propose: { params: ProposeParams; result: Proposed }
  /** Returns the signed deltas of the log that this peer has to publish as the leader. */
  'log.take': { params: Empty; result: LogDeltas }
  /** Verifies a delta that gossip has received, and applies it if it continues the state. */
  'log.offer': { params: OfferDeltaParams; result: DeltaVerdict }
  /** Reports how the newest change has reached this peer, and the other peers that reply. */
  'log.arrivals': { params: Empty; result: Array<LogArrival> }
  /** Reports what a block device or file contains, without changing it. */
  'disk.probe': { params: ProbeDiskParams; result: DiskProbe }
  /** Formats, registers and opens a disk. Sends `task` events while it writes a file. */
  'disk.add': { params: AddDiskParams; result: AddedDisk }
  /** Lists the disks of this peer. */
  'disk.list': { params: Empty; result: Array<LocalDisk> }
  /** Starts a scrub of everything on one disk of this peer. */
  'disk.check': { params: DiskParams; result: StartedScrub }
  /** Sets the interval and the pace of the background scrubs of this peer's disks. */
  'disk.pace_scrubs': { params: ScrubPace; result: Empty }
  /**
   * Replaces the volumes whose deleted layers a store is to overwrite, and returns the progress of
   * each.
   */
  'disk.wipe': { params: WipeDiskParams; result: Array<WipeProgress> }
  /** Grows a running store into its enlarged disk. Sends `task` events while it extends a file. */
  'disk.resize': { params: ResizeDiskParams; result: ResizedDisk }
  /** Closes a store and erases its superblock. */
  'disk.remove': { params: DiskParams; result: Empty }
  /** Labels a block device or file as the read cache of this peer, and opens it. */
  'cache.add': { params: AddCacheParams; result: LocalCache }
  /** Describes the read cache of this peer, if it has one. */
  'cache.get': { params: Empty; result: LocalCache | null }
  /** Closes the read cache of this peer, and erases its label. */
  'cache.remove': { params: Empty; result: Empty }
  /** Attaches a volume as a block device, and replies when the device serves I/O. */
  'volume.attach': { params: AttachParams; result: AttachedDevice }
  /** Removes a volume's block device and ends its attachment. */
  'volume.detach': { params: DetachParams; result: Empty }
  /**
   * Benchmarks a volume with requests that are generated in its head on this peer. The benchmark
   * stops when the connection closes.
   */
  'volume.bench': { params: BenchParams; result: BenchResult }
  /** Requests a scrub of every replica of a volume. */
  'volume.scrub': { params: VolumeParams; result: StartedScrub }
  /** Returns the space that a volume uses on the disks of all peers that reply within a second. */
  'volume.usage': { params: VolumeUsageParams; result: VolumeUsage }
  /** Returns the used space of many volumes with one query, as `volume.usage` does for one. */
  'volume.usages': { params: VolumeUsagesParams; result: VolumeUsages }
  /** Counts the rows that a sample of a volume would occupy under an erasure-coded policy. */
  'volume.rows': { params: VolumeRowsParams; result: RowCount }
  /**
   * Counts the blocks that each given stack of a volume's snapshot layers would hold if its
   * layers were merged.
   */
  'volume.stacks': { params: VolumeStacksParams; result: StackCounts }
  /** Returns the space that each policy uses on the disks of all peers that reply within a second. */
  'policy.usage': { params: Empty; result: PolicyUsage }
  /**
   * Returns the index size of each store and the space of a volume's layers, from all peers that
   * reply within a second.
   */
  'store.usage': { params: StoreUsageParams; result: StoreUsages }
  /** Exports a volume on this peer's NBD socket. */
  'export.create': { params: CreateExportParams; result: CreatedExport }
  /** Deletes an export. The last export of a volume without a device also ends its attachment. */
  'export.delete': { params: DeleteExportParams; result: Empty }
  /** Stores a new cluster key, and makes it the current one. Idempotent. */
  'key.set': { params: AddKeyParams; result: AddedKey }
  /** Stores a cluster key that this peer lacks. Idempotent. */
  'key.import': { params: AddKeyParams; result: AddedKey }
  /** Returns a new key for a volume or a disk, encrypted (wrapped) with the current cluster key. */
  'key.generate': { params: Empty; result: WrappedKey }
  /** Encrypts the CHAP secrets of a host for every peer that has reported an iSCSI portal. */
  'iscsi.seal': { params: SealParams; result: HostChap }
  /**
   * Returns the sessions of a volume's iSCSI target or NBD exports with TLS, from all of their peers
   * that reply within a second.
   */
  'iscsi.status': { params: TargetParams; result: TargetStatus }
  /** Returns the SCSI reservations of an iSCSI target, as this peer has applied them. */
  'iscsi.reservations': { params: TargetParams; result: Reservations }
  /**
   * Starts the removal of all SCSI reservations and registrations of an iSCSI target. The caller
   * repeats it until the PRgeneration has changed.
   */
  'iscsi.clear': { params: TargetParams; result: Empty }
  /** Replaces the list of the volumes whose initiators this gateway warns of low space. */
  'iscsi.low_space': { params: LowSpaceParams; result: Empty }
  /** Encrypts a secret for one peer, so that the cluster state can store it. */
  'secret.seal': { params: SealSecretParams; result: string }
  /** Decrypts the secrets that were sealed for this peer, and returns the key for sealing more. */
  'secret.open': { params: OpenSecretsParams; result: OpenedSecrets }
  /** Lists the devices and exports of this peer. A volume that is both appears twice. */
  'device.list': { params: ListDevicesParams; result: Array<ServedDevice> }
  /** Lists the ublk devices that the kernel does not release from an earlier data process. */
  'device.stuck': { params: Empty; result: Array<StuckDevice> }
  /** Makes the device of a volume fail all I/O, so that the machine can shut down. The attachment remains. */
  'device.fail': { params: FailDeviceParams; result: Empty }
  /** Lists the processes that use this peer's exports, and the fenced ones that keep trying. */
  'client.list': { params: Empty; result: Array<LocalClient> }
  /** Returns the status of this peer's stores and joining members. */
  'status.get': { params: GetStatusParams; result: DataStatus }
  /** Exchanges frames of data size with the other peers, and lists the paths that drop them. */
  'net.check_mtu': { params: Empty; result: Array<NarrowPath> }
  /** Describes the network paths that start at this peer or, with `elsewhere`, at any peer that replies. */
  'net.paths': { params: ListPathsParams; result: Array<PathReport> }
  /** Sets the networks that this peer dials, until the data process exits. */
  'net.set_networks': { params: NetworksParams; result: Empty }
  /** If this peer reaches no leader, asks the other voters for theirs. That takes up to a second. */
  'net.ask_voters': { params: Empty; result: Array<VoterAnswer> }
  /** Returns the metrics of the data process. */
  'metrics.get': { params: Empty; result: Metrics }
  /** Returns the I/O counters of this peer's volumes and stores. */
  'counters.get': { params: Empty; result: IoCounters }
  /** Lists the slowest recent operations, slowest first. */
  'slow.list': { params: ListSlowParams; result: Array<SlowOperation> }
  /**
   * Drains I/O, releases heads, leaves the PGs and hands over leadership. The data process exits
   * with code 0 after the reply.
   */
  shutdown: { params: ShutdownParams; result: Empty }
}

/** The status of the data process. */
export type DataStatus = {
  /** The disks of this peer. */
  stores: Array<LocalDisk>
  /** The lease sessions of all peers. Only the leader has them. */
  sessions: Array<PeerSession> | null
  /** The joining members on this peer and, if requested, the resyncs on other peers. */
  joins: Array<JoinProgress>
  /** The memory budget of the stores. */
  budget: MemoryBudget
}

/** The parameters of `export.delete`. */
export type DeleteExportParams = {
  /** The export to delete. */
  export_id: number
  /** Whether to delete it even while NBD clients are connected. */
  force: boolean
}

/** What gossip does with a delta that it has received. */
export type DeltaVerdict = 'accept' | 'ignore' | 'reject'

/** The parameters of `volume.detach`. */
export type DetachParams = {
  /** The name of the volume, or the path of its device. */
  volume: string
  /** Whether to remove the device even while it is open. */
  force: boolean
}

/** The compression of a volume on one disk. */
export type DiskCompression = {
  /**
   * The bytes that compression saves. Overwritten parts of compressed data can make this
   * negative.
   */
  saved_bytes: number
  /**
   * The number of requests to compress the volume at once (`pack_requests`) if the disk has
   * finished them all, or else 0.
   */
  finished_requests: number
  /**
   * Whether a request would skip the latest writes, because their watermark has not arrived
   * yet. Release 2.0.0 omits it.
   */
  has_unsettled_writes?: boolean
}

/** The content that a probe recognized. The IDs are present only for a Shoal store or its log. */
export type DiskContent = {
  /** What the disk holds, such as the name of a file system. */
  type: string
  /** The cluster of the store. */
  cluster_id?: string
  /** The disk ID in the superblock. */
  disk_id?: DiskId
  /** The UUID in the superblock. */
  store_uuid?: string
  /** Set if this is a read cache, which holds nothing of value. */
  is_cache?: boolean
  /** Set if this is the log device of that store. */
  is_log?: boolean
}

/** The work of one store. */
export type DiskCounters = {
  /** The disk. */
  id: DiskId
  /** All bytes written to the disk: logs, cells and checkpoints. */
  written_bytes: number
  /** The number of group commits, each of which writes a batch of requests to the log. */
  commits: number
  /** The operations that are waiting now. */
  queued: number
  /** The median latency of small reads, in microseconds, or 0 if it is unknown. */
  read_us: number
  /** The median latency of small writes, in microseconds, or 0 if it is unknown. */
  write_us: number
}

/** What backs a disk. */
export type DiskKind = 'raw' | 'file'

/** The parameters of the methods that take only a disk. */
export type DiskParams = {
  /** A disk of this peer. */
  disk_id: DiskId
}

/** What a block device or file contains. */
export type DiskProbe = {
  /** The size in bytes. */
  size: number
  /** Whether it is a block device or a file. */
  kind: DiskKind
  /** The content, unless the disk is empty. */
  found: DiskContent | null
  /** Why `disk.add` would refuse the disk without `wipe`. */
  refusal: string | null
}

/** A command, and the state to apply it to. */
export type DryRun = {
  /** The state before the command. */
  state: StateView
  /** The command to apply. */
  command: Command
  /** The `changes` of the earlier commands, against which the guard of a batch is checked. */
  earlier?: Array<[number, number]>
}

/** The result of a dry run. */
export type DryRunResult = {
  /** The state after the command. */
  state: StateView
  /** Whether the command was applied or rejected. */
  outcome: Outcome
  /** The log index of the command, with the hash of each part of the state that it has changed. */
  changes: Array<[number, number]>
}

/** The parameters, result or event payload that has no fields: `{}`. */
export type Empty = Record<symbol, never>

/** The details of a failed request. */
export type ErrorData =
  | {
      /** What the operator should do next, usually a command. */
      next: string
    }
  | {
      /** What the disk contains. */
      found: string
    }
  | RejectionReason

/** The protocol of an export on a Unix socket. */
export type ExportKind = 'nbd' | 'vhost_user'

/** The parameters of `device.fail`. */
export type FailDeviceParams = {
  /** The ID of the volume. */
  volume_id: VolumeId
}

/** What one gateway does for a target. */
export type GatewayStatus = {
  /** The gateway's peer. */
  peer: PeerId
  /** Whether the gateway accepts logins. */
  is_serving: boolean
  /** The iSCSI sessions of the gateway, oldest first. */
  sessions: Array<IscsiSession>
}

/** The parameters of `state.get`. */
export type GetStateParams = {
  /** The `tag` of the state that the client already has. */
  known?: string
  /**
   * The log index of a transaction with a reply. While its changes are known, the result is a
   * delta that holds only those, and has no tag.
   */
  at?: number
  /** Whether a delta may omit the snapshots and layers that have not changed. */
  is_short?: boolean
}

/** The parameters of `status.get`. */
export type GetStatusParams = {
  /** Whether to include the resyncs on other peers. Querying them takes up to a second. */
  elsewhere?: boolean
}

/** The identity of the data process. */
export type Hello = {
  /** The protocol version of this connection. */
  protocol: number
  /** The version of the program. */
  version: string
  /** The process ID. */
  pid: number
  /** The start time of the process, in milliseconds since the Unix epoch. */
  started_at_ms: number
  /** The ID of this peer, if it is in a cluster. */
  peer_id: PeerId | null
  /** The ID of the cluster, if this peer is in one. */
  cluster_id: string | null
}

/** The parameters of `hello`. */
export type HelloParams = {
  /** The lowest protocol version that the client speaks. */
  protocol_min: number
  /** The highest protocol version that the client speaks. */
  protocol_max: number
  /** The name of the client, for debugging. */
  client: string
}

/** An entry of the history. */
export type HistoryEntry = {
  /** A sequence number, starting at 1. */
  id: number
  /** When the request was first reported, in ms of cluster time. */
  time_ms: number
  /** The latest report. */
  request: RequestReport
}

/** What the requests of a volume's clients wait for. */
export type Hold =
  | {
      type: 'writer'
      /** The host whose write waits. */
      host: string
      /** The host that has the right, which may be the same. */
      rival: string
    }
  | {
      type: 'process'
      /** The host whose write waits. */
      host: string
      /** The ID of that process. */
      pid: number
    }
  | {
      type: 'barred'
      /** The host whose write waits. */
      host: string
    }
  | {
      type: 'record'
      /** The host whose write waits. */
      host: string
    }
  | { type: 'predecessor' }
  | { type: 'limit' }
  | { type: 'head' }
  | { type: 'replicas' }

/** The parameters of `cluster.init`. */
export type InitClusterParams = {
  /** The name of the new cluster. */
  name: string
  /** The name of this peer. */
  peer_name: string
  /** The addresses at which other peers reach this one. */
  addresses: Array<Address>
  /** The rack and zone of this peer. */
  domains: Domains
}

/** The I/O counters of one peer. */
export type IoCounters = {
  /** The volumes that this peer serves. */
  volumes: Array<VolumeCounters>
  /** The volumes that were detached lately, and those whose I/O thread has not replied. */
  others: Array<VolumeCounters>
  /** The stores that replied in time. */
  disks: Array<DiskCounters>
}

/** An initiator that is logged in. */
export type IscsiSession = {
  /** The iSCSI name of the initiator. */
  initiator: string
  /** The initiator's session ID. */
  isid: string
  /** The address and port from which it has connected. */
  source: string
  /** When it logged in, in ms since the Unix epoch on the gateway's clock. */
  since_ms: number
}

/** The parameters of `cluster.join`. */
export type JoinClusterParams = {
  /** A token from `cluster.token`. */
  token: string
  /** Whether this peer joins as a diskless voter. */
  witness: boolean
  /** Whether this peer joins as a client, which has no disks and never votes. */
  client: boolean
  /** The name of this peer. */
  peer_name: string
  /** The addresses at which other peers reach this one. */
  addresses: Array<Address>
  /** The rack and zone of this peer. */
  domains: Domains
}

/** The progress of a resync, rebuild or rebalance into one member of a PG. */
export type JoinProgress = {
  /** The policy of the PG. */
  policy: PolicyId
  /** The index of the PG. */
  index: number
  /** The joining member. */
  disk: DiskId
  /** The in-sync member that it copies from. */
  source: DiskId
  /** The PG epoch at which the join began. */
  join_at: PgEpoch
  /** The current step. */
  phase: JoinStage
  /** The bytes copied so far. */
  done: number
  /** The bytes that are known to need copying. */
  total: number
  /** Whether the source is still listing blocks, so that `total` may grow. */
  lists_more: boolean
  /** The time since the data process learned of the join, in milliseconds. */
  running_ms: number
}

/** The step that a join has reached (docs/internals/protocol.md, rules 20 to 23). */
export type JoinStage = 'opening' | 'listing' | 'cleaning' | 'copying' | 'done'

/** A secret key as text, such as the content of a recovery file. It is never printed. */
export type KeyText = string

/** One bucket of a latency histogram. It does not include the lower buckets. */
export type LatencyBucket = {
  /** The upper bound, in microseconds. The last bucket has none. */
  bound_us: number | null
  /** The number of operations. */
  count: number
}

/** The parameters of `device.list`. */
export type ListDevicesParams = {
  /** Whether to leave out the volumes that have no block device. */
  only_devices?: boolean
}

/** The parameters of `history.list`. */
export type ListHistoryParams = {
  /** The ID before which the list ends. Only entries with a lower ID are returned. */
  before: number
}

/** The parameters of `net.paths`. */
export type ListPathsParams = {
  /** Whether to include the paths of other peers. Querying them takes up to a second. */
  elsewhere: boolean
}

/** The parameters of `slow.list`. */
export type ListSlowParams = {
  /** The maximum number of operations to return. */
  limit: number
}

/** The read cache of this peer. The figures are 0 unless it is active, and count from its opening. */
export type LocalCache = {
  /** The block device or file. */
  path: string
  /** Whether the cache serves reads. */
  state: CacheState
  /** Why the cache has failed, if it has. */
  reason: string | null
  /** The size of the device, in bytes. */
  size: number
  /** The bytes of the device that can hold cached blocks. The machine's memory may limit them. */
  capacity: number
  /** The bytes that hold cached blocks now. */
  used: number
  /** The number of lookups that found all of their blocks. */
  hits: number
  /** The number of lookups that did not find all of their blocks. */
  misses: number
  /** The bytes written to the device. */
  written: number
}

/** A process that uses a volume through a Unix socket of this peer. */
export type LocalClient = {
  /** The ID of the volume. */
  volume_id: VolumeId
  /** The protocol. */
  kind: ExportKind
  /** The ID of the process. */
  pid: number
  /** Whether the process is refused, because the export that it had opened has ended. */
  is_fenced: boolean
  /** Whether the process has writes that are held until the pool has space. */
  waits_for_space: boolean
}

/** A disk of this peer and the status of its store. */
export type LocalDisk = {
  /** The ID of the disk. */
  disk_id: DiskId
  /** The path of the block device or file. */
  path: string
  /** Whether the store serves I/O. */
  state: StoreStatus
  /** Why the store failed to open, or was fenced. */
  reason: string | null
  /** The size in bytes to which `disk.resize` would grow the store, if its disk was enlarged. */
  enlarged_size?: number
  /** Set while the cluster state is too large for the disk's backup of it. */
  backup_outgrown?: boolean
  /** Set if the store is fenced because its drive or its log device was removed. */
  drive_removed?: boolean
  /** Set while the store waits for other disks to verify its replicas after a start. */
  unverified?: boolean
  /** The store's counters. The JSON is `{}` if its thread did not report in time. */
  stats: Partial<StoreStats>
  /** The scrub that is running. */
  scrub: ScrubProgress | null
  /** The milliseconds since the end of the last scrub of the whole disk, if this process has run one. */
  scrubbed_ago_ms?: number
  /** The IDs of the requested disk checks whose results the cluster has not recorded yet. */
  checks: Array<number>
  /** What the store read when it was opened. */
  recovery: StartupStats | null
}

/** This peer's view of the consensus group. */
export type LocalStatus = {
  /** An opaque value that changes whenever the status or the replicated state does. */
  tag: string
  /** The leader, if this peer knows of one. */
  leader: PeerId | null
  /** Whether this peer is the leader. */
  is_leader: boolean
  /** Whether this peer is in contact with a leader. */
  reachable: boolean
  /** The error that prevents this peer from writing its consensus log, and thus from voting. */
  log_fault: string | null
  /** Whether this peer has voted and its consensus log was since lost or rolled back. */
  lost_log: boolean
  /** A peer that continues from a different recovery of the cluster. */
  rival: RivalPeer | null
  /** A peer that leads as the only voter, although this one does too. */
  other_only_voter?: PeerId | null
  /** A leader that lacks changes which this peer has committed. This peer then ignores the cluster. */
  rolled_back_leader?: PeerId
  /** Whether the cluster has removed this peer. The state is then the last one that it received. */
  removed: boolean
  /** Set if this process was refused as a clone of a running peer. It then serves nothing. */
  duplicate: DuplicatePeer | null
  /** The highest cluster level that this peer supports. */
  level_newest: number
}

/** How the newest change in the state of a peer has reached that peer. */
export type LogArrival = {
  /** The ID of the peer. */
  peer: PeerId
  /** The log index of the change. */
  index: number
  /** How the change has reached the peer. */
  source: LogSource
  /** The time from its proposal until the peer applied it, in milliseconds, if that is known. */
  delay_ms: number | null
}

/** The result of `log.take`. */
export type LogDeltas = {
  /** The gossip messages in log order, each in base64. */
  deltas: Array<string>
}

/** The way by which log entries reach a peer. */
export type LogSource = 'raft' | 'gossip' | 'poll'

/** The parameters of `iscsi.low_space`. */
export type LowSpaceParams = {
  /** The thin volumes that depend on a disk which is nearly full. */
  volumes: Array<VolumeId>
}

/** The place of this peer in the cluster that it created or joined. */
export type Membership = {
  /** The ID of the cluster. */
  cluster_id: string
  /** The ID that the cluster assigned to this peer. */
  peer_id: PeerId
}

/** The memory of all stores of a peer. */
export type MemoryBudget = {
  /** The budget that is in effect. */
  bytes: number
  /** The budget that the size of the disks calls for. */
  wanted_bytes: number
}

/** The metrics of the data process. */
export type Metrics = {
  /** The metrics in the Prometheus text format. */
  text: string
}

/** A network path that drops the packets that TCP sends on it, but passes smaller ones. */
export type NarrowPath = {
  /** The peer at the other end. */
  peer: PeerId
  /** A packet size that passes, in bytes. */
  mtu: number
}

/** The parameters of `net.set_networks`. Subnets are in CIDR notation. */
export type NetworksParams = {
  /** The subnets for all traffic between peers. If there is none, any subnet but a fallback is one. */
  replication: Array<string>
  /** The subnets that are used only while no replication network works. */
  fallback: Array<string>
}

/** The parameters of `log.offer`. */
export type OfferDeltaParams = {
  /** The bytes of the gossip message, in base64. */
  delta: string
}

/** The completed operations of one kind. */
export type OpCounters = {
  /** The bytes that they covered. */
  bytes: number
  /** The sum of their latencies, in microseconds. */
  total_us: number
  /** The latency buckets that are not empty, in ascending order. */
  buckets: Array<LatencyBucket>
}

/** The parameters of `secret.open`. */
export type OpenSecretsParams = {
  /** The encrypted secrets, as `secret.seal` has returned them. */
  sealed: Array<string>
}

/** The result of `secret.open`. */
export type OpenedSecrets = {
  /** The X25519 key to which secrets are sealed for this peer. */
  sealing_key: string
  /** The secrets in the order of the request; null for one that is not sealed for this peer. */
  secrets: Array<string | null>
}

/** A message for the operator. Programs must not parse `message` or `subject`. */
export type OperatorEvent = {
  /** How urgent the event is. */
  severity: Severity
  /** The stable identifier of this kind of event, such as `store_fenced`. */
  code: string
  /** The description. */
  message: string
  /** The object concerned, such as `disk:3`. */
  subject: string
}

/** A lasting fault of a direct path. */
export type PathFault = 'down' | 'relayed' | 'lossy' | 'slow'

/** One network path, as the peer at its start measures it. */
export type PathReport = {
  /** The peer that probes the path. */
  from: PeerId
  /** The peer at the other end. */
  to: PeerId
  /** The third peer that relays the path; `None` for a direct one. */
  relay: PeerId | null
  /** The IP address of `to`, or its registered address if that does not resolve; `None` for a relay. */
  remote: string | null
  /** The IP address of `from`, if it has a route. */
  local: string | null
  /** The interface that has that address. */
  interface: string | null
  /** The speed of the interface in Mbit/s, if it reports one. */
  speed_mbit: number | null
  /** Whether the path is in a fallback network. */
  is_fallback: boolean
  /** How the path is used. */
  state: PathState
  /** The lasting fault of the path, if it has one. */
  fault: PathFault | null
  /** The shortest round-trip time of the recent probes, in microseconds, while the path answers. */
  rtt_us: number | null
  /** How long ago the latest probe began, in milliseconds, if it was answered. */
  answered_ago_ms: number | null
  /** The recent packet loss, in segments per million. */
  loss_ppm: number
  /** The bytes that `from` has sent on the path since its data process started. */
  sent_bytes: number
}

/** How a path is used. */
export type PathState = 'active' | 'standby' | 'recovering' | 'down' | 'unknown' | 'unused'

/** The lease session of a peer, as the leader sees it. */
export type PeerSession = {
  /** The ID of the peer. */
  peer: PeerId
  /** Whether the lease is valid. */
  state: SessionState
  /** The remaining time of the lease, in milliseconds. */
  left_ms: number
}

/** The space that the policies use on the disks that replied. */
export type PolicyUsage = {
  /**
   * The stored bytes by disk and policy, without the data that is being purged. A policy without
   * volumes is absent.
   */
  disks: { [key in DiskId]: { [key in PolicyId]: number } }
  /** The bytes of `disks` that compression saves, by disk and policy. */
  saved?: { [key in DiskId]: { [key in PolicyId]: number } }
}

/** The parameters of `disk.probe`. */
export type ProbeDiskParams = {
  /** The path of a block device or file. */
  path: string
}

/** The parameters of `propose`. */
export type ProposeParams = {
  /** The command to commit. */
  command: Command
  /** A random ID. A retry with the same ID is applied only once. */
  proposal_id: string
}

/** The result of `propose`. */
export type Proposed = {
  /** Whether the state machine applied or rejected the command. */
  outcome: Outcome
  /** The log index at which this peer has applied the command. */
  index: number
}

/** The parameters of `cluster.recover`. */
export type RecoverClusterParams = {
  /** The name of the cluster, which guards against recovering the wrong one. */
  name: string
  /** Whether to report what is present without recovering the cluster. */
  dry_run?: boolean
  /** Whether to recover although a volume needs an absent disk. */
  allow_data_loss?: boolean
}

/** The result of `cluster.recover`. */
export type RecoveredCluster = {
  /**
   * The cluster's incarnation, which each recovery raises: the current one in a dry run,
   * otherwise the new one.
   */
  incarnation: number
  /** The log index of the newest state that is present, from which the cluster continues. */
  index: number
  /** The cluster time of that state, in milliseconds since the Unix epoch. */
  time_ms: number
  /** The names of the peers that have not answered. */
  absent_peers: Array<string>
  /** The disks whose state no present peer has read. */
  absent_disks: Array<DiskId>
  /** The absent disks without which a volume cannot serve. */
  needed_disks: Array<DiskId>
}

/** A registration for persistent reservations. */
export type RegisteredKey = {
  /** The key, most significant byte first. */
  key: string
  /** The iSCSI name of the initiator. */
  initiator: string
  /** The initiator's session ID. */
  isid: string
  /** The portal group tag of the gateway, or 0 for all gateways. */
  tag: number
  /** Whether this registration holds the persistent reservation. */
  is_holder: boolean
}

/** The reason why a command was rejected. A rejected command changes nothing. */
export type RejectionReason =
  | {
      code: 'not_found'
      /** The kind of object. */
      what: RejectionSubject
      /** The requested ID; 0 for a token. */
      id: number
    }
  | {
      code: 'exists'
      /** The kind of object. */
      what: RejectionSubject
      /** The object that has it; 0 for a token. */
      id: number
    }
  | {
      code: 'stale'
      /** The kind of object. */
      what: RejectionSubject
      /** The value in the command. */
      expected: number
      /** The value in the state. */
      current: number
    }
  | {
      code: 'in_use'
      /** The kind of the object to remove. */
      what: RejectionSubject
      /** The ID of the object to remove. */
      id: number
      /** The kind of the dependent object. */
      by: RejectionSubject
      /** The ID of the dependent object. */
      by_id: number
    }
  | {
      code: 'invalid'
      /** The kind of object. */
      what: RejectionSubject
      /** The rule that was violated. */
      fault: Fault
    }
  | {
      code: 'limit'
      /** The kind of object. */
      what: RejectionSubject
      /** The maximum number. */
      max: number
    }
  | {
      code: 'attached'
      /** The requested volume. */
      volume: VolumeId
      /** The peer that has it attached. */
      peer: PeerId
      /** The generation of the existing attachment. */
      generation: number
    }
  | {
      code: 'not_attached'
      /** The requested volume. */
      volume: VolumeId
      /** The current generation. */
      generation: number
    }
  | {
      code: 'head_held'
      /** The requested volume. */
      volume: VolumeId
      /** The current owner. */
      peer: PeerId
      /** The current head epoch. */
      head_epoch: HeadEpoch
    }
  | {
      code: 'token_used'
      /** The peer that it admitted. */
      peer: PeerId
    }
  | {
      code: 'token_expired'
      /** The expiry, in ms of cluster time. */
      expires_ms: number
    }
  | {
      code: 'level'
      /** The level that the command requires. */
      needed: number
      /** The current level. */
      level: number
    }
  | {
      code: 'placement'
      /** The first invalid PG. */
      pg: PgId
      /** The rule that was violated. */
      fault: Fault
    }
  | {
      code: 'served'
      /** The requested PG. */
      pg: PgId
      /** The disk with the in-sync replica. */
      disk: DiskId
      /** The peer that owns the disk. */
      peer: PeerId
    }
  | {
      code: 'hearing'
      /** The number of disks that have not reported. */
      disks: number
    }
  | {
      code: 'behind'
      /** The requested level. */
      level: number
      /** The peers that block the upgrade. */
      peers: Array<PeerId>
    }
  | {
      code: 'locked'
      /** The locked snapshot. */
      snapshot: SnapshotId
      /** When the lock ends, in ms of cluster time. */
      until_ms: number
    }
  | {
      code: 'lock_too_long'
      /** The longest lock. */
      max_ms: number
    }
  | {
      code: 'reserved'
      /** The kind of the object. */
      what: RejectionSubject
      /** The name of the object. */
      name: string
      /** The kind of what needs it. */
      by: RejectionSubject
      /** The name of what needs it. */
      by_name: string
    }
  | {
      code: 'quota'
      /** The prefix of the token. */
      prefix: string
      /** The limit on the sum of the sizes. */
      quota_bytes: number
      /** The sum before the command. */
      used_bytes: number
    }
  | {
      code: 'unreserved'
      /** The thick volume that needs the space. */
      volume: VolumeId
      /** What has to be reserved. */
      need: SpaceNeed
    }

/** The SCSI reservations of a volume. */
export type Reservations = {
  /** The SCSI PRgeneration, which counts the changes of the registrations. */
  generation: number
  /** The type code of the persistent reservation, if there is one. */
  reservation_type: number | null
  /** The registered keys. */
  registrations: Array<RegisteredKey>
  /** The initiator that holds a RESERVE(6), if one does. */
  reserved_by: string | null
}

/** The parameters of `disk.resize`. */
export type ResizeDiskParams = {
  /** A disk of this peer. */
  disk_id: DiskId
  /** For a file only: the size in bytes to extend it to first. */
  size: number | null
}

/** The result of `disk.resize`. Both sizes are equal if there was no space to grow into. */
export type ResizedDisk = {
  /** The previous size of the store in bytes. */
  previous_size: number
  /** The present size of the disk, in bytes. */
  size: number
}

/** The parameters of `cluster.recover_from_disks`. */
export type RestoreClusterParams = {
  /** The paths of the disks to read. */
  disks: Array<string>
  /** The name of the cluster, as a confirmation. A dry run does not need it. */
  name: string | null
  /** Whether to report what the disks hold without restoring the cluster. */
  dry_run: boolean
  /** The name of this peer. */
  peer_name: string
  /** The addresses at which other peers reach this one. */
  addresses: Array<Address>
  /** The rack and zone of this peer. */
  domains: Domains
  /** The contents of recovery files. */
  keys?: Array<KeyText>
  /** Whether to restore the cluster although its encrypted volumes and disks stay locked. */
  without_keys?: boolean
  /** Whether to discard data that is newer than the state of a recovered cluster. */
  allow_data_loss?: boolean
}

/** The newest state backup that `cluster.recover_from_disks` found, and the disks that it read. */
export type RestoredCluster = {
  /** The name of the cluster. */
  name: string
  /** The ID of the cluster. */
  cluster_id: string
  /** The incarnation of the backup in a dry run, otherwise the new incarnation. */
  incarnation: number
  /** The map epoch of the backup. */
  map_epoch: MapEpoch
  /** The log index of the backup. */
  index: number
  /** The cluster level of the backup. */
  level: number
  /** The cluster time of the backup, in milliseconds since the Unix epoch. */
  time_ms: number
  /** The number of active volumes. */
  volumes: number
  /** Every disk that the backup lists. */
  disks: Array<RestoredDisk>
  /** The paths of the disks that do not hold the newest backup. */
  older: Array<string>
  /** The paths of the disks that have served under a newer state, of which they have no copy. */
  newer: Array<string>
  /** The paths of the disks whose stores the backup does not list. */
  unknown: Array<string>
  /** The disks that could not be read, each with the reason. */
  unreadable: Array<string>
  /** The ID of this peer in the restored cluster. Absent in a dry run. */
  peer_id?: PeerId
}

/** A disk that a state backup lists. */
export type RestoredDisk = {
  /** The ID of the disk. */
  disk: DiskId
  /** The name of the peer that owned it. */
  peer: string
  /** The path that the disk had on its former peer. */
  was_at: string
  /** The path of the disk on this peer, if it is among the disks that were read. */
  found_at: string | null
}

/**
 * How a sample of a volume's blocks would fill the rows of an erasure code. Both numbers are 0 if the
 * volume is empty, or if no disk has replied.
 */
export type RowCount = {
  /** The blocks in the sample. */
  blocks: number
  /** The rows that hold at least one of them. */
  rows: number
}

/** The parameters of `disk.pace_scrubs`. The data process does not persist them. */
export type ScrubPace = {
  /** The time between two scrubs of a disk. If it is null, that depends on the disk's class. */
  interval_ms: number | null
  /** The minutes of each day in which no background scrub reads. */
  closed_minutes: number
  /** The time from now for which no background scrub reads. */
  wait_ms: number
}

/** The progress of a scrub on one disk. */
export type ScrubProgress = {
  /** The ID of the scrub; 0 for a background scrub. */
  order: number
  /** The bytes read so far. */
  done: number
  /** The bytes to read in total. */
  total: number
  /** The number of corrupt blocks found so far. */
  bad_blocks: number
  /** The estimated remaining time, in seconds. */
  eta_s: number | null
}

/** The parameters of `iscsi.seal`. */
export type SealParams = {
  /** The CHAP secret with which a host authenticates itself. */
  secret: string
  /** The secret with which targets authenticate themselves to the host. */
  mutual_secret: string | null
}

/** The parameters of `secret.seal`. */
export type SealSecretParams = {
  /** The public key of the recipient, which `secret.open` has returned there. */
  sealing_key: string
  /** The text to encrypt. */
  secret: string
}

/** The state of a head or a device. `device` and `gone` occur only in `head.changed` events. */
export type ServeState =
  | 'active'
  | 'collecting'
  | 'waiting'
  | 'closing'
  | 'fenced'
  | 'starting'
  | 'recovering'
  | 'stuck'
  | 'failed'
  | 'detaching'
  | 'device'
  | 'gone'

/** A device or an export of this peer. */
export type ServedDevice = {
  /** The ID of the volume. */
  volume_id: VolumeId
  /** The name of the volume. */
  volume: string
  /** The path of the device, once it exists, or of the NBD socket. */
  path: string | null
  /** The kernel driver, or `export`. */
  kind: Via
  /** Whether NBD clients can connect to the volume. */
  exported: boolean
  /** Whether the volume is served. */
  state: ServeState
  /** Why the volume is not served, if it is not. */
  reason: string | null
  /** The epoch of the head, if one runs and reported in time. */
  head_epoch: HeadEpoch | null
  /** The attachment generation. */
  generation: number
  /** The number of NBD connections. */
  clients: number
  /** Whether the device rejects writes. Absent for an export. */
  read_only?: boolean
  /** The capacity of the device. Absent for an export, and until the device is up. */
  size_bytes?: number
  /** Why the device has not grown with its volume. */
  resize_error?: string
  /** Why the clients' requests wait. Absent unless one has waited for several seconds. */
  held?: Hold
  /** The number of PGs that the head has used. */
  pgs?: number | null
  /** The number of these PGs that accept writes. */
  pgs_active?: number | null
  /** The number of these PGs that have fewer than `min_in_sync` replicas in sync. */
  pgs_below_min?: number | null
  /** The number of client operations that wait for a reply. */
  ops_in_flight?: number | null
}

/** The state of a peer's session, as the leader sees it. */
export type SessionState = 'live' | 'unconfirmed' | 'lapsed' | 'gone'

/** The parameters of `shutdown`. */
export type ShutdownParams = {
  /** The time allowed for the shutdown, in milliseconds from now. */
  deadline_ms: number
  /** Whether all peers are stopping. The stores then serve until no peer has a head. */
  with_cluster?: boolean
}

/** A peer whose wall clock is wrong. */
export type SkewedClock = {
  /** The ID of the peer. */
  peer: PeerId
  /** By how many ms its clock is ahead. */
  offset_ms: number
}

/** A slow client operation, with the time that each stage took. Durations are in microseconds. */
export type SlowOperation = {
  /** The name of the volume. */
  volume: string
  /** The kind of operation, such as `read` or `write`. */
  op: string
  /** The offset in the volume, in bytes. */
  offset: number
  /** The length in bytes. */
  length: number
  /** The completion time, in milliseconds since the Unix epoch. */
  at_ms: number
  /** The total latency. */
  total_us: number
  /** The time that the operation waited for the volume's I/O limits. It is 0 for a shared volume. */
  throttled_us: number
  /** The wait for overlapping writes, PG views or space, until the last sub-request was sent. */
  queued_us: number
  /** The time from sending the last sub-request to the first reply. */
  first_ack_us: number
  /** The time from the first reply to the last. */
  last_ack_us: number
  /** The disk that replied last. */
  last_disk: number
  /** The PG for which that disk replied. */
  last_pg: string
  /**
   * The disk that the head waited for longest, even if it never replied. Unset if no wait
   * reached a millisecond.
   */
  waited_disk: number | null
  /** How long the head waited for `waited_disk`. */
  waited_us: number
  /** The number of times that a sub-request was sent again. */
  resends: number
}

/**
 * The result of `volume.stacks`, summed over all in-sync members. A disk that cannot scan the whole
 * volume in time contributes a sample.
 */
export type StackCounts = {
  /** The data blocks that were found in all layers of the stacks. Each layer counts once. */
  blocks: number
  /** For each stack of layers, the number of its blocks that no higher layer of the stack hides. */
  visible: Array<number>
  /** The disks that have scanned the whole volume. */
  complete: Array<DiskId>
}

/** The time that a head's completed requests have spent in each stage, in microseconds. */
export type StageCounters = {
  /** The number of requests. Those that reached no disk, such as flushes, are left out. */
  ops: number
  /** The time that requests have waited for the volume's I/O limits. */
  throttled_us: number
  /**
   * The time that requests have waited for overlapping writes, for the member lists of their
   * PGs, or for space.
   */
  queued_us: number
  /** The time from sending a request to its last reply. */
  members_us: number
  /**
   * For each disk, the part of `members_us` in which it was the last to reply. Waits of less
   * than a millisecond are left out.
   */
  awaited_us: { [key in DiskId]: number }
}

/** A scrub or disk check that was requested. */
export type StartedScrub = {
  /** The ID under which the cluster state records the results. */
  scrub: number
}

/** What a store read and replayed when it was opened. */
export type StartupStats = {
  /** The size of the checkpoint root. */
  root_bytes: number
  /** The bytes read from the metadata log. */
  meta_log_bytes: number
  /** The bytes read from the data log. */
  data_log_bytes: number
  /** The number of index pages, which are read on demand. */
  index_pages: number
  /** The number of log batches that were replayed. */
  replayed_batches: number
  /** The number of blocks that were in the log but not folded yet. */
  dirty_blocks: number
}

/** The difference between two cluster states. */
export type StateChanges = {
  /** The log index of the last applied entry. */
  index: number
  /** The cluster time, in ms since the Unix epoch. */
  time_ms: number
  /** The new state, in which the lists that follow here are empty. It is null if only those changed. */
  outline: StateView | null
  /** The volumes and readers that were added or changed, by ascending ID. */
  volumes: Array<VolumeRecord>
  /** The volumes and readers that no longer exist. */
  removed_volumes: Array<VolumeId>
  /**
   * If this is present, the trees of `volumes` hold only the snapshots and layers that were added
   * or changed, and this lists the removed ones for each volume.
   */
  tree_removals?: Array<[VolumeId, TreeRemovals]>
  /** All groups of snapshots that are being taken. */
  snapshot_groups: Array<SnapshotGroup>
  /** The exports that were added or changed, by ascending ID. */
  exports: Array<ExportRecord>
  /** The IDs of the exports that no longer exist. */
  removed_exports: Array<number>
  /**
   * The holds on names that have ended. A hold reserves a name for its former owner. Remove
   * these before appending `held_names`.
   */
  released_names: Array<NameClaim>
  /** The new or renewed holds, each of which reserves a name for its former owner, oldest first. */
  held_names: Array<HeldName>
  /** The documents that were written, by ascending key. */
  documents: Array<DocumentRecord>
  /** The keys of the documents that no longer exist. */
  removed_documents: Array<string>
  /** The PGs that were added or changed, for each policy that has any. */
  pgs: Array<ChangedPgs>
  /** The new events, oldest first. */
  events: Array<EventRecord>
  /** The number of events that the state retains. */
  event_count: number
}

/** The changes since the state whose tag the client sent. */
export type StateDelta = {
  /** This peer's current view of the consensus group. */
  status: LocalStatus
  /** The changes of the replicated state. */
  changes: StateChanges
}

/** The result of `state.get`. */
export type StateReply = ClusterState | StateDelta | UnchangedState

/** A part of the state whose changes are tracked separately. */
export type StateTable = 'outline' | 'volumes' | 'documents' | 'events'

/** A copy of the cluster state. Lists are sorted by ID, and times are in ms of cluster time. */
export type StateView = {
  /** The permanent ID of the cluster. */
  cluster_id: string
  /** The name of the cluster. */
  name: string
  /** The key whose fingerprint join tokens carry. */
  authority_key: string
  /** The record of the cluster's signing key and its rotation. */
  authority?: AuthorityRecord
  /** Incremented by each cluster recovery. */
  incarnation: number
  /** The cluster level, which determines the commands that may be committed. */
  level: number
  /** The log index of the last applied entry. */
  index: number
  /** The cluster time of the last applied proposal, in ms since the Unix epoch. */
  time_ms: number
  /** The steps of the cluster time, and whether expiry is suspended. */
  clock: ClockRecord
  /** The epoch of the topology map. */
  map_epoch: MapEpoch
  /** The last map epoch that changed a peer, a disk or a policy. */
  topology_epoch: MapEpoch
  /** The peers that vote. */
  voters: Array<PeerId>
  /** The peers that replicate the log in order to become voters. */
  learners: Array<PeerId>
  /** The tie-breaker, with which a cluster of two peers has two voters. */
  tie_break?: TieBreak | null
  /** All peers. */
  peers: Array<PeerRecord>
  /** All disks. */
  disks: Array<DiskRecord>
  /** All policies, with their PG tables. */
  policies: Array<PolicyRecord>
  /** The active volumes and the tombstones of deleted ones. */
  volumes: Array<VolumeRecord>
  /** The records through which peers attach snapshots. */
  readers: Array<VolumeRecord>
  /** The groups of snapshots that are being taken. */
  snapshot_groups: Array<SnapshotGroup>
  /** All exports. */
  exports: Array<ExportRecord>
  /** The names that are reserved after a forced release, including some whose hold has ended. */
  held_names: Array<HeldName>
  /** The records that only control processes read. */
  documents: Array<DocumentRecord>
  /** The iSCSI portals, hosts and targets. */
  iscsi: Iscsi
  /** The shares and the NVMe exports, oldest first. */
  services: Array<FloatingService>
  /** The join tokens, by hash. */
  tokens: Array<TokenRecord>
  /** The tokens of the remote API, by name. */
  api_tokens: Array<ApiTokenRecord>
  /**
   * The certificate of the authority that signs the certificates of the remote API, in PEM
   * format.
   */
  api_ca: string | null
  /** The peers that serve the remote API. */
  api_endpoints: Array<ApiEndpointRecord>
  /** The remotes, mirrors, backup targets and their jobs. */
  sites: Sites
  /** The policy whose number of replicas the leader raises as peers are added. */
  automatic_policy: PolicyId | null
  /** The zone that continues when the link between two equally able zones fails. */
  preferred_zone?: string
  /** The alert targets, and what has been sent to them. */
  alerts: AlertsRecord
  /** The cluster keys, by their IDs. */
  keys: ClusterKeys
  /** The drives of the disks whose peers have identified them. */
  drives: Array<DriveRecord>
  /** The limits for rebalancing. */
  movement: MovementRecord
  /** The operator's orders for the rebuild and for scrubs. */
  tasks: TaskControls
  /** The timeouts of automatic maintenance. */
  settings: SettingsRecord
  /** The peers that are down. */
  peers_down: Array<DownPeer>
  /** The disks that are down although their peer is up. */
  disks_down: Array<DownDisk>
  /** The peers that shut down cleanly and have not returned. */
  left: Array<PeerId>
  /** The disks that were marked out automatically because they were down too long. */
  given_up: Array<DiskId>
  /** The peers that are or were voters. */
  voted?: Array<PeerId>
  /** The peers that lost their consensus log and must not vote until they have rebuilt it. */
  never_vote: Array<PeerId>
  /** The disks that have not returned since the cluster was restored from its disks. */
  missing: Array<DiskId>
  /**
   * While the inventory after a cluster recovery is open, the disks that have not reported their
   * replicas.
   */
  unreported: Array<DiskId> | null
  /** The faults on which backoffs and other decisions are based. */
  faults: FaultsRecord
  /** The PGs that have lost blocks of existing volumes. */
  losses: Array<LossRecord>
  /** The most recent events, oldest first. */
  events: Array<EventRecord>
  /** The most recent scrubs of active volumes, oldest first. */
  scrubs: Array<ScrubRecord>
  /** The most recent results of disk checks and of background scrubs that found errors. */
  disk_checks: Array<DiskResult>
  /** The volumes that have lost blocks, including retained ones. */
  damage: Array<DamageRecord>
}

/** The payload of `store.changed`. */
export type StoreChange = {
  /** The disk of the store. */
  disk_id: DiskId
  /** The new state. */
  state: StoreStatus
  /** Why the store failed or was fenced. */
  reason?: string
}

/** The gauges and counters of a store. Counters start at zero when the store is opened. */
export type StoreStats = {
  /** The number of 4 KiB cells. */
  cells_total: number
  /** The number of cells that can be allocated. */
  cells_free: number
  /** The space for new blocks. */
  free_bytes: number
  /** The size of the stored blocks, in bytes. */
  used_bytes: number
  /** The space that clients may still write. */
  writable_bytes: number
  /** The space that is reserved for rebuilds and for the index. */
  kept_free_bytes: number
  /** The space that thick volumes may still need. It is not part of `writable_bytes`. */
  reserved_bytes: number
  /** The part of `reserved_bytes` for which the disk has no free space. */
  overcommitted_bytes: number
  /** The median latency of a small read, in microseconds. */
  read_us: number
  /** The median latency of a small write, in microseconds. */
  write_us: number
  /** The size of the data log. */
  data_log_bytes: number
  /**
   * The bytes of the data log whose blocks have not been moved (folded) to their final places
   * yet.
   */
  data_log_used: number
  /** The size of the metadata log. */
  meta_log_bytes: number
  /** The bytes of the metadata log that no checkpoint covers yet. */
  meta_log_used: number
  /** The size of the log device; 0 if there is none. */
  log_device_bytes: number
  /** The room that is left there for index and checksum pages. Further pages go to the disk. */
  log_device_free_bytes: number
  /** The size of the index pages. */
  index_bytes: number
  /** The number of index pages that were read because they were not cached. */
  index_reads: number
  /** The number of reads since the store was opened. */
  reads: number
  /** The number of those reads that had to wait for an index page. */
  index_misses: number
  /** The number of those reads whose checksums were not in memory. */
  checksum_misses: number
  /** The peer's memory budget whose share would let this store cache its whole index and all checksums. */
  memory_for_all_metadata: number
  /** The number of unreadable index pages whose replicas have not been rebuilt yet. */
  lost_index_pages: number
  /** The free space that was discarded. */
  discarded_bytes: number
  /** The number of mutations that wait for a commit, log space or a fold. */
  queued_ops: number
  /** The mean number of unanswered client requests over the last ten minutes. */
  mean_queue: number
  /** The number of group commits. */
  commits: number
  /** The bytes written to the logs. */
  committed_bytes: number
  /** The number of folds, each of which moves blocks from the data log to their final places. */
  folds: number
  /** The bytes that were moved from the data log to their final places. */
  fold_bytes: number
  /** The number of checkpoints. */
  checkpoints: number
  /** The bytes written by checkpoints. */
  checkpoint_bytes: number
  /** The bytes written directly to cells, bypassing the log. */
  direct_bytes: number
  /** The number of blocks that failed their checksum. */
  bad_blocks: number
  /** The number of corrupt metadata pages and superblocks. */
  bad_metadata: number
  /** The number of cells that the disk could not read. */
  read_errors: number
  /** The number of blocks that were rewritten from another replica. */
  repaired_blocks: number
  /** The number of writes that were rejected for lack of space. */
  refused_no_space: number
  /** The size of the index and the tables in the checkpoint root. */
  root_bytes: number
  /** The limit of `root_bytes`, at which writes that would exceed it are rejected. */
  root_bytes_max: number
  /** 1 if the tables are at their limit, otherwise 0. */
  tables_full: number
  /** The memory of the index that cannot be evicted, in bytes. */
  memory_index: number
  /** The memory of the cached index pages, in bytes. */
  memory_index_cache: number
  /** The memory of the dirty blocks, in bytes. */
  memory_dirty: number
  /** The memory of the checksums that are not checkpointed yet, in bytes. */
  memory_crc_overlay: number
  /** The memory of the checksum cache, in bytes. */
  memory_crc_cache: number
  /** The memory of the free space map, in bytes. */
  memory_free_map: number
  /** The memory of the tables, in bytes. */
  memory_tables: number
}

/** The state of a store. Only an `open` store is fully in service. */
export type StoreStatus =
  'opening' | 'open' | 'unfit' | 'failed' | 'stalled' | 'slow' | 'no_space' | 'fenced'

/** The space that one store uses for the layers of a volume, and the size of its root. */
export type StoreUsage = {
  /** The stored bytes, by layer. A layer without data on this disk is absent. */
  layer_bytes: { [key in LayerId]: number }
  /**
   * The size of the store's checkpoint root in bytes, which holds its tables and the references
   * to the index pages of all volumes.
   */
  root_bytes: number
  /** The size of the root above which the store rejects new blocks. */
  root_bytes_max: number
  /** The space that thick volumes may still need. */
  reserved_bytes: number
  /** The part of `reserved_bytes` for which the disk has no free space. */
  overcommitted_bytes: number
  /** The log index of the cluster state from which the reservations stem. */
  reservations_index: number
}

/** The parameters of `store.usage`. */
export type StoreUsageParams = {
  /** The volume whose layers are measured. Without one, every store reports only its index. */
  volume: VolumeRef | null
}

/** The use of the stores on the peers that replied. */
export type StoreUsages = {
  /** The running stores, by disk. */
  disks: { [key in DiskId]: StoreUsage }
}

/** A ublk device that the kernel does not release from an earlier data process. Its I/O is blocked. */
export type StuckDevice = {
  /** The path of the device, such as `/dev/ublkb0`. */
  path: string
  /** The name of its volume, or null after a forced detach has abandoned the device. */
  volume: string | null
}

/** The parameters of the methods that concern one iSCSI target. */
export type TargetParams = {
  /** The volume of the target. */
  volume: VolumeId
}

/** The status of an iSCSI target on each of its gateways that has replied. */
export type TargetStatus = {
  /** The NAA designator by which initiators recognize the volume. */
  designator: string
  /** The status of each of those gateways. */
  gateways: Array<GatewayStatus>
}

/** The progress of a long operation. */
export type TaskProgress = {
  /** Identifies the task across its events. */
  id: string
  /** The kind of operation, such as `disk_prepare`. */
  kind: string
  /** The amount of finished work, in `unit`. */
  done: number
  /** The total amount of work, in `unit`. */
  total: number
  /** The unit of `done` and `total`. */
  unit: TaskUnit
  /** Whether the task is still running. */
  state: TaskState
  /** A remark for the operator. */
  message: string | null
}

/** The state of a task. */
export type TaskState = 'running' | 'done' | 'failed'

/** The unit in which a task counts its work. */
export type TaskUnit = 'bytes' | 'items'

/** The cluster time, and how the peers' wall clocks compare with it. */
export type TimeReport = {
  /** The cluster time, in ms since the Unix epoch. */
  time_ms: number
  /**
   * How many times the cluster time has been stepped (set to a new value, instead of advancing
   * steadily) up to `time_ms`.
   */
  steps: number
  /** Whether the cluster has had an outage that `time_ms` does not include yet. */
  is_after_outage: boolean
  /** Whether a majority of the clocks agrees with the cluster time. */
  is_confirmed: boolean
  /**
   * By how many ms a majority of the clocks is ahead of the cluster time. It is absent if no
   * majority agrees on any time, or if no leader is reachable.
   */
  offset_ms: number | null
  /**
   * At most 32 of the peers whose clocks differ from those of the majority or, if there is none,
   * from the cluster time.
   */
  skewed: Array<SkewedClock>
}

/** Where and to which hosts an export is served with TLS. */
export type TlsExportParams = {
  /** An IP address of this peer, and a port. */
  address: string
  /** The hosts that may select the export. */
  access: Array<HostAccess>
}

/** What has left the tree of a volume. */
export type TreeRemovals = {
  /** The snapshots that no longer exist. */
  snapshots: Array<SnapshotId>
  /** The layers that no longer exist. */
  layers: Array<LayerId>
}

/** The reply to a client that already has the current state. */
export type UnchangedState = {
  /** The tag that the client sent. */
  tag: string
  /** A marker that distinguishes this reply from one that contains a state. */
  unchanged: true
}

/** The client I/O of one volume. */
export type VolumeCounters = {
  /** Identifies the head or forwarder that counts. The counts of a new one start at 0. */
  head: number
  /** The name of the volume. */
  name: string
  /** The completed reads. */
  read: OpCounters
  /** The completed writes. */
  write: OpCounters
  /** The failed operations of all kinds. */
  errors: number
  /** The operations that are in flight now, including those that wait at a limit. */
  in_flight: number
  /** The index of the volume's I/O thread. */
  io_thread: number
  /** The number of its lanes, which is 0 unless it is divided. */
  lanes: number
  /**
   * The time that the requests have spent in each stage of the head. It stays 0 on a peer that
   * only forwards a shared volume.
   */
  stages: StageCounters
}

/** The parameters of the methods that take only a volume. */
export type VolumeParams = {
  /** The name of the volume. */
  volume: string
}

/** Selects a volume. Only its ID selects one that was deleted and is retained for its clones. */
export type VolumeRef = string | VolumeId

/** The parameters of `volume.rows`. */
export type VolumeRowsParams = {
  /** The volume to sample, which must have a replicated policy. */
  volume: VolumeId
  /** The erasure-coded policy whose rows are counted. */
  policy: PolicyId
}

/** The parameters of `volume.stacks`. */
export type VolumeStacksParams = {
  /** The volume that owns the layers. */
  volume: VolumeId
  /** The stacks of layers to measure. Each lists its layers from the bottom up. */
  stacks: Array<Array<LayerId>>
}

/** The space that a volume uses. */
export type VolumeUsage = {
  /** The stored bytes before compression, by disk. */
  written_bytes: { [key in DiskId]: number }
  /** The state of compression on the same disks. */
  compression?: { [key in DiskId]: DiskCompression }
}

/** The parameters of `volume.usage`. */
export type VolumeUsageParams = {
  /** The volume to measure. */
  volume: VolumeRef
}

/** The space that several volumes use. */
export type VolumeUsages = {
  /**
   * For each disk that has replied, and each volume that has data on it: the stored bytes before
   * compression, and those that compression saves.
   */
  disks: { [key in DiskId]: { [key in VolumeId]: [number, number] } }
}

/** The parameters of `volume.usages`. */
export type VolumeUsagesParams = {
  /** The volumes to measure. */
  volumes: Array<VolumeId>
}

/** The answer of another voter to a peer that reaches no leader. */
export type VoterAnswer = {
  /** The voter. */
  voter: PeerId
  /** The leader from which it holds a lease, if any. */
  leader: PeerId | null
}

/** The parameters of `disk.wipe`. The data process does not persist them. */
export type WipeDiskParams = {
  /** A disk of this peer. */
  disk_id: DiskId
  /** Each volume with its oldest layer. The store waits until it has deleted all older ones. */
  roots: Array<[VolumeId, LayerId]>
}

/** How far a store has overwritten the remains of a volume's deleted layers. */
export type WipeProgress = {
  /** It is 100 only once all zeros are durable. */
  percent: number
  /** Whether it waits because the disk is full. */
  lacks_space: boolean
}
