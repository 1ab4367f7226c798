// The cluster state.
// Generated from Rust by native/crates/control/tests/generated.rs. Do not edit: run `npm run fix`.

/** A network address of a peer. */
export type Address = {
  /** The service that listens at this address. */
  role: AddressRole
  /** The address as `host:port`, or as a multiaddr for gossip. */
  address: string
}

/** The service behind an address. */
export type AddressRole = 'data' | 'control' | 'gossip'

/** A change of one health code. */
export type AlertChange = {
  /** What happened. */
  kind: AlertChangeKind
  /** The alert after the change, or before it if it has cleared. */
  alert: AlertRecord
}

/** The ways in which a health code changes. */
export type AlertChangeKind = 'appeared' | 'worsened' | 'cleared'

/** The protocol and address of a target. The URL may contain credentials, so `Debug` omits it. */
export type AlertChannel =
  | {
      kind: 'webhook'
      /** An `http` or `https` URL. */
      url: string
    }
  | {
      kind: 'smtp'
      /** The mail server, as an `smtp` or `smtps` URL. */
      url: string
      /** The sender's address. */
      from: string
      /** The recipients' addresses. */
      to: Array<string>
    }

/** One message, which reports the changes that happened together. */
export type AlertNotification = {
  /** A random ID, by which a receiver can recognize a repeated delivery. */
  id: string
  /** When the changes were established, in ms of cluster time. */
  time_ms: number
  /** The changes, worst first. */
  changes: Array<AlertChange>
  /** The names of the targets that have yet to receive it. */
  pending: Array<string>
}

/** An alert: a summary of all current findings that have one health code. */
export type AlertRecord = {
  /** The health code. */
  code: string
  /** The highest severity of the findings. */
  severity: Severity
  /** The number of findings. */
  count: number
  /** The description of the findings for the operator. */
  message: string
  /** The step to take next. */
  next: string
}

/** A period in which changes of a health code are not announced. */
export type AlertSilence = {
  /** The health code that is silenced, or `None` for all codes. */
  code: string | null
  /** The end, in ms of cluster time. */
  until_ms: number
  /** The operator's note. */
  reason: string
}

/** A recipient of notifications. */
export type AlertTargetRecord = {
  /** The name of the alert target, which is unique within the cluster. */
  name: string
  /** How notifications reach it. */
  channel: AlertChannel
  /** The lowest severity that it receives. */
  severity: Severity
  /** Why the latest delivery failed, or `None` if it succeeded. */
  failure: string | null
}

/** Everything that a new leader needs to continue alerting without repeating a notification. */
export type AlertsRecord = {
  /** The targets, sorted by name. */
  targets: Array<AlertTargetRecord>
  /** The silences, of which some may have ended. There is at most one for each code. */
  silences: Array<AlertSilence>
  /** The number of times that `active` has been replaced, for compare-and-set. */
  revision: number
  /** The health codes that have been announced and have not cleared. */
  active: Array<AlertRecord>
  /** The most recent notifications, oldest first. */
  notifications: Array<AlertNotification>
}

/** Where a peer serves the remote API, and with which certificate. */
export type ApiEndpointRecord = {
  /** The peer that serves it. */
  peer: PeerId
  /** What the peer registered. */
  request: CertificateRequest
  /** The certificate for `request` in PEM format, once the leader has issued it. */
  certificate: string | null
}

/** A bearer token for the remote API. Only its hash is stored. */
export type ApiTokenRecord = {
  /** The name of the token, which is unique within the cluster. */
  name: string
  /** The SHA-256 of the token. */
  hash: string
  /** What the token's holder may do. */
  role: Role
  /** When the token was created, in ms of cluster time. */
  created_ms: number
  /** The expiry, in ms of cluster time. */
  expires_ms: number
  /** The volumes to which the token is limited, if it is. */
  scope?: TokenScope | null
  /**
   * The name of the token with which this one was created. That token exists, and expires no
   * earlier.
   */
  parent?: string
}

/** A peer's use of a volume. */
export type AttachmentRecord = {
  /** The peer that exposes the volume. */
  peer: PeerId
  /** Identifies this attachment among those of the volume. */
  generation: number
  /** The front end that exposes the volume. */
  via: Via
  /**
   * Whether the device, and the volume's NBD and vhost-user exports on this peer, reject writes.
   * The flag is ignored if the attachment has no device.
   */
  read_only: boolean
  /** The number of device queues; 0 lets the peer choose. */
  queues: number
  /**
   * The boot of the host during which a transient attachment was made. Its peer ends it after
   * the next boot.
   */
  boot?: string | null
  /** Whether udev must not look for partitions, file systems or volume groups on the device. */
  no_probe?: boolean
}

/**
 * The record of the cluster's signing key (its authority): who may know it, when it was last
 * rotated, and its successor during a rotation.
 */
export type AuthorityRecord = {
  /** When the last rotation was finished, in ms of cluster time. */
  rotated_ms: number | null
  /** The key with which this incarnation began, if a rotation has replaced it. */
  first_key: string | null
  /** The former voters that have not been voters since the current key was created. */
  without_key: Array<PeerId>
  /** The names of the removed peers that may know the current key. */
  exposed_to: Array<string>
  /** The successor, from the first step of a rotation until the second. */
  next: NextAuthorityRecord | null
}

/** The backups of one volume to one target. */
export type BackupJobRecord = {
  /** The volume that is backed up. */
  volume: VolumeId
  /** The name of the target. */
  target: string
  /** When backups are taken, and how long they are kept. */
  schedule: BackupSchedule | null
  /** A backup that the operator has asked for, and that has not started. */
  request: BackupRequest | null
  /** The newest complete backup. Its snapshot is held while there is a schedule or a run. */
  base: BackupRun | null
  /** The backup that is being written. Its snapshot is held. */
  current: BackupRun | null
  /** The status of the run. */
  status: JobStatus
}

/** The location of a backup target. */
export type BackupPlace =
  | {
      type: 'directory'
      /** The absolute path of the directory. */
      path: string
    }
  | {
      type: 's3'
      /** The name of the bucket. */
      bucket: string
      /** The start of all keys; empty, or ending in a slash. */
      prefix: string
      /** The URL of the service. The default is that of Amazon S3. */
      endpoint: string | null
      /** The region for which requests are signed. */
      region: string
      /** The certificates to trust, in PEM format. The default is the public authorities. */
      ca: string | null
    }

/** The options of one backup. */
export type BackupRequest = {
  /** Whether it starts a new chain. */
  is_full: boolean
  /** The highest rate in bytes per second. The default is that of the schedule. */
  limit: number | null
}

/** One backup, and its snapshot. */
export type BackupRun = {
  /** The identity of the snapshot, which is taken after this record exists. */
  identity: string
  /** The name of the snapshot. */
  name: string
  /** When the backup started, in ms of cluster time. */
  started_ms: number
  /** The options with which the backup was requested. */
  request: BackupRequest
}

/** Backs a volume up periodically. */
export type BackupSchedule = {
  /** The interval between two backups. */
  every_ms: number
  /** Every backup stays restorable for at least this long. */
  keep_ms: number
  /** The age at which a chain is followed by a new one. */
  full_every_ms: number
  /** The highest rate in bytes per second. */
  limit: number | null
  /** The retention tiers, as (period in ms, count). They keep backups beyond `keep_ms`. */
  tiers?: Array<[number, number]> | null
  /** The number of intact backups that is kept at any age, unless it is the default. */
  keep_min?: number | null
}

/** A bucket or a directory that stores backups. */
export type BackupTargetRecord = {
  /** The name of the target, which is unique among the targets. */
  name: string
  /** Where the objects are. */
  place: BackupPlace
  /** Whether the objects are encrypted. */
  is_encrypted: boolean
  /** The encrypted credentials and key. */
  sealed: string
  /** For how long the bucket's object lock protects each backup that is kept. */
  lock_ms?: number | null
  /** Makes this a read-only view of the bucket as it was then, in ms of the bucket's time. */
  as_of_ms?: number | null
}

/** A peer that may serve a floating service. */
export type Candidate = {
  /** The peer. */
  peer: PeerId
  /** For NVMe, the IP address and port at which the peer listens. */
  portal: string | null
  /** For NVMe, the number of the peer's range of controller IDs (rule N2). */
  slot: number
}

/** The key and the names for which a peer needs a certificate. */
export type CertificateRequest = {
  /** The addresses at which other peers reach the API, as `host:port`. */
  addresses: Array<string>
  /** The host names and IP addresses that the certificate covers. */
  hosts: Array<string>
  /** The public key, as a base64-encoded SubjectPublicKeyInfo. */
  public_key: string
}

/**
 * Epoch of a volume's layers (`ce`). It increases whenever a snapshot is removed or a layer is
 * dropped (docs/internals/snapshots.md, rule S8).
 */
export type ChainEpoch = number

/** Whether the cluster time can be trusted, and how often it was set. */
export type ClockRecord = {
  /** The number of steps so far. Times that were read before and after a step are not comparable. */
  steps: number
  /** While expiry is suspended, the last cluster time that a majority of the clocks confirmed. */
  suspended_ms: number | null
}

/** The cluster keys, which wrap the keys of volumes and disks. */
export type ClusterKeys = {
  /** The key that wraps new keys; absent until the operator has created one. */
  current: string | null
  /** When the current cluster key was created, in ms of cluster time. */
  created_ms: number
  /** The peers that have reported that they store the current cluster key. */
  holders: Array<PeerId>
  /**
   * The earlier keys that still wrap others, each wrapped by the current one. So the newest recovery
   * file is enough during a rotation.
   */
  previous: Array<WrappedKey>
  /** The most recent keys that wrap nothing any more, oldest first. Peers delete them. */
  retired: Array<string>
}

/** The cluster state as this peer has applied it, and this peer's view of the consensus group. */
export type ClusterState = {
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

/** A peer's report of a command that has met an internal error. */
export type CommandFailure = {
  /** The log index of the entry. */
  index: number
  /** The ID of its proposal. */
  proposal: string
  /** The name of the command's variant, such as `ChangeMirror`. */
  command: string
  /** The beginning of the panic's message. */
  reason: string
}

/** The move of a volume to another policy (`docs/internals/erasure-coding.md`, rules E16 to E19). */
export type Conversion =
  | {
      phase: 'draining'
      /** The new policy. */
      policy: PolicyId
    }
  | {
      phase: 'copying'
      /** The old policy. */
      policy: PolicyId
      /** The lineage of the old layer. */
      lineage: LineageId
      /** The old layer. */
      layer: LayerId
    }
  | {
      phase: 'reversing'
      /** How far the reversal has come. */
      step: ReversalStep
      /**
       * The other policy of the reversal: the one of the two that the volume does not have at
       * this step.
       */
      policy: PolicyId
      /** The lineage of `layer`. */
      lineage: LineageId
      /** The layer that the volume has under the policy which it is leaving again. */
      layer: LayerId
    }

/** The progress of one [`GroupMember`]. The group is sealed when all of them are `Done`. */
export type CutStep = 'writing' | 'holding' | 'done'

/** The lost and the disputed blocks of a volume. A volume without any has no record. */
export type DamageRecord = {
  /** The damaged volume. */
  volume: VolumeId
  /** The lost blocks whose position is known, in ascending order and without overlap. */
  ranges: Array<LostRange>
  /**
   * A lower bound on the number of further lost blocks, which did not fit into a report or into
   * `ranges`.
   */
  unlisted_blocks: number
  /**
   * The volume's newest scrub when `unlisted_blocks` was set, or 0. The completion of a later
   * scrub clears the count.
   */
  unlisted_scrub: number
  /** The disputed blocks, in ascending order of layer and block. */
  disputed?: Array<DisputedRange>
}

/** A backup whose own objects are missing or corrupt. The later ones of its chain build on it. */
export type DamagedBackup = {
  /** The name of the target. */
  target: string
  /** The name of the volume in the target. */
  volume: string
  /** The name of the chain. */
  chain: string
  /** The position in the chain; 0 for the full backup. */
  sequence: number
}

/** The type of storage behind a disk. */
export type DiskClass = 'nvme' | 'ssd' | 'hdd'

/** Identifies a disk and the store on it. The members of a PG are disks. */
export type DiskId = number

/** A disk with its labels and fill factor. */
export type DiskRecord = {
  /** The labels by which policies select the disk. */
  labels: Array<string>
  /** The correction of the disk's weight by measured usage, in units of 1/1024. */
  fill_factor: number
  /** Assigned when the disk is added, and never reused. */
  id: DiskId
  /** The peer that owns the disk. */
  peer: PeerId
  /** The UUID in the store's superblock. A disk with a different store is a different disk. */
  store: string
  /** The path on the owning peer, for display. */
  path: string
  /** The capacity of the disk. */
  size_bytes: number
  /** The type of storage, by which policies can select disks. */
  class: DiskClass
  /** The relative share of data that placement assigns. It defaults to the size in GiB. */
  weight: number
  /** Whether the disk takes part in placement, and whether it is down. */
  state: MemberState
  /** Space that is kept free for deletes, folds and metadata. */
  reserve_bytes: number
  /** The cluster incarnation in which the store was formatted. */
  incarnation: number
  /**
   * The last announced end of the store's data log, in cells. A store that starts with a lower
   * position was rolled back and needs a full rebuild (`docs/internals/protocol.md`, rule 30).
   */
  store_session: number
  /** The key of the store, if the disk is encrypted. */
  key: WrappedKey | null
}

/** The result that one disk reported for a scrub. */
export type DiskResult = {
  /** The ID of the scrub. */
  scrub: number
  /** The disk that was read. */
  disk: DiskId
  /** What the scrub found on the disk. */
  result: ScrubResult
  /** Whether a later scrub has read the same blocks, so that `result.postponed` is out of date. */
  is_superseded: boolean
}

/** Consecutive 4 KiB blocks of a layer whose replicas differ, while nothing shows which one is right. */
export type DisputedRange = {
  /** The layer that holds the blocks. */
  layer: LayerId
  /** The first block, counted from the start of the volume. */
  first: number
  /** The number of blocks. */
  count: number
}

/** One record of the control processes. */
export type DocumentRecord = {
  /** The key of the document, as `COLLECTION/NAME`. */
  key: string
  /** The log index of the last write. A document that is deleted and created again has a new one. */
  version: number
  /** The volume together with whose record the document is deleted. */
  volume: VolumeId | null
  /** The content, as JSON. */
  body: string
}

/**
 * The failure domains that contain a peer. If a name is empty, the peer forms a domain of its own
 * at that level.
 */
export type Domains = {
  /** The name of the rack, which is scoped to the zone. */
  rack: string
  /** The name of the zone. */
  zone: string
}

/** A disk that is down. */
export type DownDisk = {
  /** The ID of the disk. */
  disk: DiskId
  /** The cluster time at which it went down. */
  since_ms: number
}

/** A peer that is down. */
export type DownPeer = {
  /** The ID of the peer. */
  peer: PeerId
  /** The cluster time at which it went down. */
  since_ms: number
}

/** What is printed on the label of the drive that holds a disk. An unknown value is empty. */
export type DriveRecord = {
  /** The disk. */
  disk: DiskId
  /** The model of the drive. */
  model: string
  /** The serial number of the drive. */
  serial: string
}

/** A layer whose blocks are being freed. */
export type DroppedLayer = {
  /** The ID of the layer. */
  id: LayerId
  /** The disks that have yet to purge it. */
  purge: Array<DiskId>
}

/** The addresses of two processes with this peer's identity, as the refusing peer saw them. */
export type DuplicatePeer = {
  /** The `HOST:PORT` of the process that keeps the identity. */
  running: string
  /** The IP address of this process. */
  refused: string
}

/** How layers are encrypted. */
export type Encryption =
  | { kind: 'plain' }
  | {
      kind: 'encrypted'
      /** The key of the blocks, wrapped by the cluster key. */
      key: WrappedKey
    }
  | { kind: 'lost' }

/** An entry of the event log. The cluster retains the latest 1,000. */
export type EventRecord = {
  /** A sequence number, starting at 1. */
  id: number
  /** When the event was recorded, in ms of cluster time. */
  time_ms: number
  /** How urgent the event is. */
  severity: Severity
  /** A stable identifier of the kind of event, such as `peer_added`. */
  code: string
  /** Text for the operator. */
  message: string
  /** The object concerned, such as `peer 3` or `volume 7`. */
  subject: string
}

/** The leader's decision to keep the replicas of a running peer out of sync. */
export type Exclusion = {
  /** The excluded peer. */
  peer: PeerId
  /** What is wrong with the peer's links. */
  cause: ExclusionCause
  /** The peers at the other ends of those links, at the time of the decision. */
  others: Array<PeerId>
}

/** The fault for which a peer is excluded. */
export type ExclusionCause = 'partition' | 'bad_port'

/** The end of a clone's lifetime. */
export type Expiry = {
  /** When the lifetime was set, in ms of cluster time. */
  set_ms: number
  /** The time from which the clone may be purged, in ms of cluster time. */
  expires_ms: number
}

/** The protocol and address of an export. */
export type ExportEndpoint =
  | {
      type: 'nbd_unix'
      /** The path of the socket. */
      path: string
    }
  | {
      type: 'nbd_tls'
      /** An IP address of the peer, and a port. */
      address: string
      /** The hosts that may select the export. */
      access: Array<HostAccess>
      /** Why the peer has last failed to listen, unless it has succeeded since. */
      error: string | null
    }
  | {
      type: 'vhost_user'
      /** The path of the socket. */
      path: string
    }

/** The owner of an export. */
export type ExportOwner =
  | { type: 'operator' }
  | {
      type: 'transfer'
      /** The ID of the transfer. */
      id: string
      /** Set once a receive may write to the exported volume. */
      undo: Undo | null
    }

/** An endpoint at which a peer serves a volume to clients. */
export type ExportRecord = {
  /** Assigned at creation, and never reused. */
  id: number
  /** The exported volume. */
  volume: VolumeId
  /** The peer that serves the export and has the volume attached. */
  peer: PeerId
  /** Where clients connect. */
  endpoint: ExportEndpoint
  /** What the export exists for, which decides when it is deleted. */
  owner: ExportOwner
}

/** The failures of one kind of command. */
export type FailedCommand = {
  /** The most recent failure. */
  last: CommandFailure
  /** When it was recorded, in ms of cluster time. */
  last_ms: number
  /** The number of failures. */
  count: number
  /** Whether this peer has applied a command that failed on another, so that their states differ. */
  is_disputed: boolean
}

/** A unit that can fail as a whole, and therefore holds at most one member of a PG by default. */
export type FailureDomain = 'disk' | 'peer' | 'rack' | 'zone'

/** The recent and the lasting faults of a cluster. */
export type FaultsRecord = {
  /** The recent automatic evictions of whole peers. */
  peer_evictions: Array<Incident>
  /** The recent automatic evictions of single disks. */
  disk_evictions: Array<Incident>
  /** The recent joins that were abandoned for lack of space or of a reachable source. */
  failed_joins: Array<Incident>
  /** The peers that cannot reach a disk which other peers do reach. */
  cut_offs: Array<[PeerId, DiskId]>
  /** The disks whose drive has predicted its own failure, and whose peer has acted on it. */
  failing_disks: Array<DiskId>
  /** The commands whose handlers have panicked, one record per kind of command. */
  failed_commands: Array<FailedCommand>
  /** The peers whose replicas are kept out of the in-sync sets because of their links, by ID. */
  exclusions: Array<Exclusion>
}

/** An attachment that was taken over and whose device has not been detached yet. */
export type FencedAttachment = {
  /** The peer that has the device. */
  peer: PeerId
  /** The generation of the old attachment. */
  generation: number
}

/** The ranges of a volume that its restore has yet to write. All ranges are (offset, length) in bytes. */
export type FillRecord = {
  /** The ascending ranges that only the restore may write, and that no client may use. */
  missing: Array<[number, number]>
  /** Those of the missing ranges that the present attempt cannot restore. Requests for them fail. */
  damaged: Array<[number, number]>
  /** The ranges for which clients wait, oldest first. */
  wanted: Array<[number, number]>
  /** The newest attempt of the restore. */
  writer: FillWriter | null
  /** Whether the restore fetches only what clients ask for. */
  is_on_demand: boolean
  /** Whether the volume or its group has had a client. From then on, nothing undoes the restore. */
  is_used: boolean
  /** The incarnation of the cluster in which the operator has last asked for the restore. */
  incarnation: number
}

/** One attempt of a restore. */
export type FillWriter = {
  /** The peer that runs it, and that runs the head while the volume is detached. */
  peer: PeerId
  /** The random ID of the attempt. */
  transfer: string
}

/** A server that needs an exclusive volume, and runs on one of several peers at a time. */
export type FloatingService = {
  /** The ID of the service, which is allocated from the same counter as those of exports. */
  id: number
  /** The volume, whose name is also that of the service. */
  volume: VolumeId
  /** A random number, by which clients recognize the server on every peer. */
  identity: string
  /** Grows with each change of `settings`. */
  revision: number
  /** The operator's settings. */
  settings: ServiceSettings
  /** The only peer that may attach the volume. */
  owner: PeerId | null
  /** Grows with each assignment of `owner`. */
  epoch: number
  /** The cluster time of the last assignment, in ms. */
  assigned_ms: number
  /** Whether any peer has served it. If so, an answer at its address may come from a former owner. */
  has_served: boolean
  /** The last report of each candidate that has sent one. */
  reports: Array<ServiceReport>
}

/** The forwarder of an attachment, which sends its requests to the volume's head (rule B1). */
export type ForwarderRecord = {
  /** The generation of the attachment. */
  generation: number
  /** Incremented at each start and stop, so that it identifies one run. */
  epoch: number
  /** Whether it may still resend writes, so that a new head has to wait for it (rule B5). */
  is_running: boolean
}

/** A peer that serves a target. */
export type GatewayRecord = {
  /** The peer, which has a portal. */
  peer: PeerId
  /** The iSCSI portal group tag of this gateway. */
  tag: number
}

/** A period in which the tie-breaker names at most one winner. */
export type Generation = {
  /** The log index of the entry that began this generation. */
  number: number
  /**
   * Whether a voter can claim this generation at the tie-breaker. There are then two voters, and
   * both hold every committed entry.
   */
  is_open: boolean
  /** The voter that may continue alone without a claim, because the other one cannot. */
  holder: PeerId | null
}

/** Lets a restricted client use some volumes. */
export type GrantRecord = {
  /** The volumes to which the grant gives access. */
  scope: GrantScope
  /** Whether the client may only read the granted volumes. */
  read_only: boolean
}

/** The volumes of a grant. */
export type GrantScope =
  | {
      type: 'prefix'
      /** The prefix of the names of the granted volumes. */
      prefix: string
    }
  | {
      type: 'volume'
      /** The ID of the volume. */
      volume: VolumeId
    }

/** One volume of a [`SnapshotGroup`]. */
export type GroupMember = {
  /** The volume. */
  volume: VolumeId
  /** Whether it had no attachment when the group began, so that no client writes to it. */
  is_detached: boolean
  /** How far the volume's head has come with taking the snapshot. */
  step: CutStep
}

/**
 * Epoch of a volume's head (`he`). It increases at every takeover, even by the same process
 * (docs/internals/protocol.md, rule 11).
 */
export type HeadEpoch = number

/** The process that was granted a head. */
export type HeadOwner = {
  /** The peer that runs the head. */
  peer: PeerId
  /** The data process that has taken the head. */
  process: string
  /** The attachment generation under which it was taken. */
  generation: number
}

/** The record of a volume's head, which orders its I/O (`docs/internals/protocol.md`, rule 1). */
export type HeadRecord = {
  /**
   * Incremented each time the head is taken. It is kept after a release, so no epoch is used
   * twice.
   */
  epoch: HeadEpoch
  /** The current owner, unless the head was released or never taken. */
  owner: HeadOwner | null
}

/** A name that is reserved for its former owner. */
export type HeldName = {
  /** The name and its owner. */
  claim: NameClaim
  /** When the hold began, in ms of cluster time. */
  since_ms: number
  /**
   * When the hold ends, in ms of expiry time. A hold of level 5 never does, and has the highest
   * integer that JavaScript can represent.
   */
  until_ms: number
}

/** The permission of a host to use a target. */
export type HostAccess = {
  /** The name of the host. */
  host: string
  /** Whether it may neither write nor reserve. */
  read_only: boolean
}

/** The CHAP secrets of a host. */
export type HostChap = {
  /** A random number that changes with the secrets. */
  id: string
  /** Whether there is a second secret, with which targets authenticate themselves. */
  is_mutual: boolean
  /** The secrets, once for each peer that has had a portal or has served the host over NVMe. */
  copies: Array<SealedSecrets>
  /**
   * Whether the discovery of targets needs the secret too. It does not for a secret from before
   * level 5, whose host may be configured without it.
   */
  guards_discovery?: boolean
}

/** A machine that may be given access to targets (rule G15). */
export type HostRecord = {
  /**
   * The name of the host, which is unique within the cluster. It is also the host's CHAP user
   * name.
   */
  name: string
  /**
   * The host's iSCSI names, in lower case, and its NVMe qualified names. No other host has one
   * of them.
   */
  initiators: Array<string>
  /** The networks from which it may connect, as `address/bits`. An empty list admits all. */
  networks: Array<string>
  /** The host's CHAP secrets, if it must authenticate itself. */
  chap: HostChap | null
}

/** The snapshots of a restore into an existing volume. They are held until it is done. */
export type InPlaceRestore = {
  /**
   * The snapshot that saves the volume's content from before the restore. It stays only if the
   * volume keeps the restored content.
   */
  saved: PlannedSnapshot
  /**
   * The snapshot that receives the restored content, if the backup is restored as a snapshot.
   * The volume then returns to `saved`.
   */
  result: PlannedSnapshot | null
}

/** One or more failures in quick succession. Lists of incidents are sorted by `began_ms`. */
export type Incident = {
  /** The ID of the peer or disk that failed, depending on the list. */
  id: number
  /** The time of the first failure, in ms of cluster time. */
  began_ms: number
  /** The time of the latest failure, in ms of cluster time. */
  last_ms: number
}

/** A recovery point that a secondary has received in part. */
export type IncomingPoint = {
  /** The recovery point that is being received. */
  point: RecoveryPoint
  /** The earlier recovery point from which only the differences are sent. A full copy has none. */
  from: string | null
  /** Whether a full copy replaces other data, so that it must also send its unallocated ranges. */
  overwrites: boolean
  /** For each volume, the byte from which the transfer resumes; absent once it is complete. */
  offsets: Array<number | null>
}

/** The limits that a volume has, or that a policy gives to those of its volumes that lack them. */
export type IoLimits = {
  /** Requests per second; not 0. */
  iops_max: number | null
  /** Bytes read and written per second; not 0. */
  bandwidth_max: number | null
}

/** The configuration of iSCSI. It contains no secret in the clear. */
export type Iscsi = {
  /** The portals, at most one per peer. */
  portals: Array<PortalRecord>
  /** The hosts, oldest first. */
  hosts: Array<HostRecord>
  /** The targets, oldest first, at most one per volume. */
  targets: Array<IscsiTarget>
}

/** A shared volume that is served over iSCSI (rule G1). */
export type IscsiTarget = {
  /** The ID of the target, which is allocated from the same counter as those of exports. */
  id: number
  /** The volume that the target serves. */
  volume: VolumeId
  /** The iSCSI name, which is unique within the cluster. */
  name: string
  /** The peers that serve the target, by ascending tag. */
  gateways: Array<GatewayRecord>
  /** The newest portal group tag. Tags are never reused (rule G2). */
  last_tag: number
  /** The hosts that may log in. */
  access: Array<HostAccess>
  /** Whether the gateways serve it. A cluster recovery clears this (rule G9). */
  is_enabled: boolean
  /** Whether the volume stays shared when the target is deleted. */
  was_shared: boolean
}

/** The failure of a job, for the operator. */
export type JobError = {
  /** An error code of the API. */
  code: string
  /** What failed, and why. */
  message: string
  /** The operator's next step. */
  next: string | null
}

/** How far a job has come, and why it last failed. */
export type JobStatus = {
  /** The bytes that are done and the total, while data is being transferred. */
  progress: [number, number] | null
  /** The failure of the latest attempt. */
  error: JobError | null
}

/** A resync in progress. */
export type JoiningMember = {
  /** The joining member. */
  disk: DiskId
  /** The PG epoch at which the resync started. */
  join_at: PgEpoch
}

/** The blocks that were written between two snapshots. */
export type Layer = {
  /** Higher than the ID of the base. */
  id: LayerId
  /** The layer that supplies the blocks which this one lacks; absent for the root. */
  base: LayerId | null
}

/**
 * Identifies a layer: the blocks written between two snapshots. The index, block checksums and
 * the wire protocol address blocks by layer rather than by volume.
 */
export type LayerId = number

/** The layers of a volume, and the snapshots that name them. */
export type LayerTree = {
  /** The layers by ascending ID, beginning with the root. A snapshot reader has none. */
  layers: Array<Layer>
  /** The layer that receives writes. */
  top: LayerId
  /** Incremented whenever a snapshot is removed or a layer is dropped (rule S8). */
  epoch: ChainEpoch
  /** The snapshots by ascending ID. */
  snapshots: Array<SnapshotRecord>
  /** The layers that are no longer used, until every disk has purged them. */
  dropped: Array<DroppedLayer>
}

/**
 * Identifies a lineage: the layers of one volume. Placement hashes this ID, so a clone, which
 * starts a new lineage, is placed independently of its parent.
 */
export type LineageId = number

/** A location that holds one member of every PG, as far as the topology allows. */
export type Localize = { peer: PeerId } | { zone: string }

/** Some PGs of one policy that have lost the blocks of some volumes. */
export type LossRecord = {
  /** The policy of the PGs. */
  policy: PolicyId
  /** The indexes of the PGs. */
  pgs: Array<number>
  /**
   * The lineage of each volume, with the size in bytes that the volume had. A volume that changes
   * its policy has a second lineage meanwhile.
   */
  lineages: Array<[LineageId, number]>
}

/** Consecutive 4 KiB blocks of a volume that have no good replica. */
export type LostRange = {
  /** The first block, counted from the start of the volume. */
  first: number
  /** The number of blocks. */
  count: number
  /**
   * The volume's newest scrub when the loss was last reported, or 0. The completion of a later
   * scrub clears the range.
   */
  scrub: number
}

/** Epoch of the topology map. */
export type MapEpoch = number

/** The state of a peer or disk in the cluster. */
export type MemberState = 'in' | 'draining' | 'out' | 'down'

/** One side of a mirror. */
export type MirrorRecord = {
  /** The name of the mirror, which is unique among the mirrors. */
  name: string
  /**
   * Drawn at random, and equal on both sides. The API never shows it, so only the other side can
   * address this one.
   */
  key: string
  /** The cluster of the other side. */
  partner: string
  /** The name of the cluster on the other side. */
  partner_name: string
  /** The volumes, in the same order on both sides. */
  volumes: Array<VolumeId>
  /** What this side's operator has chosen. */
  settings: MirrorSettings
  /** When it was created, in ms of cluster time. */
  created_ms: number
  /**
   * When the operator last requested a recovery point, in ms of cluster time. A new point is due
   * until one has been taken after this time.
   */
  requested_ms: number
  /** The replication state. */
  state: MirrorState
  /** The status of the sender's job. */
  status: JobStatus
}

/** What one side of a mirror does. Clients can use the volumes only on a primary. */
export type MirrorRole = 'primary' | 'demoting' | 'yielding' | 'secondary'

/** The settings of one side of a mirror. */
export type MirrorSettings = {
  /** The interval between two points. A secondary measures its lag against it. */
  every_ms: number
  /** The highest rate at which this side sends, in bytes per second. */
  limit: number | null
  /** The retention tiers of received points, as (period in ms, count). */
  keep: Array<[number, number]>
  /** Whether this side neither sends nor receives. */
  is_paused: boolean
  /**
   * Whether this side, as a primary that is detached and unwritten, yields to a newer primary
   * without the operator's command.
   */
  auto_yield?: boolean
}

/** The replication state of one side of a mirror. */
export type MirrorState = {
  /** What this side does. */
  role: MirrorRole
  /** The number of promotions that this side knows of. */
  term: number
  /** Grows with each promotion, abandoned point and attempt to receive. It fences the earlier attempts. */
  revision: number
  /**
   * The newest recovery point that both sides are known to have. Its snapshots must not be
   * deleted.
   */
  base: RecoveryPoint | null
  /**
   * A recovery point that was taken here, and that the other side may or may not have. Its
   * snapshots must not be deleted.
   */
  current: RecoveryPoint | null
  /** The recovery point whose snapshots are being taken. Their group may have been aborted. */
  cutting: RecoveryPoint | null
  /** The point that is being received. */
  incoming: IncomingPoint | null
  /** Whether `base` is the last point of a demoted primary, so that a promotion loses nothing. */
  is_handed_over: boolean
  /** Whether both sides acted as the primary when they last met. */
  is_diverged: boolean
}

/** The limits for rebalancing. They do not apply to rebuilds. */
export type MovementRecord = {
  /** Whether new moves are suspended. Moves in progress still finish. */
  paused: boolean
  /** The maximum number of concurrent moves to one disk. */
  per_disk: number
  /** The maximum number of concurrent moves to one peer. */
  per_peer: number
  /** The maximum number of concurrent moves in the cluster. */
  total: number
  /** Bytes per second into one disk; 0 means unlimited. */
  disk_rate: number
  /** Bytes per second into all disks of one peer; 0 means unlimited. */
  peer_rate: number
}

/** The use of a name for one volume or snapshot. */
export type NameClaim = {
  /** What clients select by the name. */
  kind: NameKind
  /** The name, as clients send it. */
  name: string
  /** The ID of the volume or, for the NBD name `VOLUME@SNAPSHOT`, of the snapshot. */
  owner: number
}

/** A kind of name that clients use when they reconnect. */
export type NameKind = 'nbd' | 'iscsi' | 'share'

/** An authority that has been announced, and signs nothing yet. */
export type NextAuthorityRecord = {
  /** The public key of the next authority. */
  key: string
  /** The next authority's certificate for the remote API, in PEM format. */
  ca: string
  /** When the rotation began, in ms of cluster time. */
  begun_ms: number
  /** The peers that have reported that they store the key. */
  holders: Array<PeerId>
  /** The peers that have been voters since the rotation began, and so may know the key. */
  voted: Array<PeerId>
  /** The names of the removed peers that have known this key. */
  exposed_to: Array<string>
}

/** The settings of an NVMe-oF subsystem. */
export type NvmeSettings = {
  /** The NVMe qualified name, which is unique within the cluster. */
  nqn: string
  /** The transports on which every candidate listens. */
  transports: Array<NvmeTransport>
  /** The names of the hosts that may connect. */
  hosts: Array<string>
}

/** A transport of NVMe over Fabrics. */
export type NvmeTransport = 'tcp' | 'rdma'

/** A member whose replica is outdated or invalid. */
export type OutMember = {
  /** The member concerned. */
  disk: DiskId
  /** The last PG epoch in which it was in sync. */
  out_at: PgEpoch
  /** Whether its data is invalid, so that it needs a full rebuild. */
  full: boolean
}

/** The snapshot from which a volume reads the blocks that it lacks. */
export type ParentRecord = {
  /** The volume that owns the snapshot. */
  volume: VolumeId
  /** The snapshot. */
  snapshot: SnapshotId
  /** Whether its blocks are being copied, after which the volume has no parent. */
  is_flattening: boolean
}

/** Identifies a peer: one running daemon. */
export type PeerId = number

/** A peer that has been admitted to the cluster. */
export type PeerRecord = {
  /** Assigned at admission, and never reused. */
  id: PeerId
  /** The name of the peer, which is unique within the cluster. */
  name: string
  /** The peer's Ed25519 identity. A connection that cannot prove it is rejected. */
  public_key: string
  /** The addresses at which other peers reach it. */
  addresses: Array<Address>
  /** The rack and the zone of the peer. */
  domains: Domains
  /** Whether the peer takes part in placement, and whether it is down. */
  state: MemberState
  /** Whether the peer is a witness, which may vote but has no disks. */
  witness: boolean
  /** Whether the peer is a client, which attaches volumes but has no disks and never votes. */
  client: boolean
  /** When the peer was admitted, in ms of cluster time. */
  joined_ms: number
  /**
   * The end of a planned absence, in ms of cluster time, or 0 if there is none. No rebuild
   * starts because of the absence until then.
   */
  maintenance_until_ms: number
  /** Present if the peer is a restricted client, which may use only these volumes. */
  grants?: Array<GrantRecord>
}

/**
 * Epoch of a PG (`pe`). It increases whenever the in-sync set or the joiner changes
 * (docs/internals/protocol.md, rule 1).
 *
 * The low 28 bits count those changes, and order the epochs. The high 4 bits count the PG's splits,
 * so that every message and every store shows under which mapping it names the PG (rule 43).
 */
export type PgEpoch = number

/** A placement group (PG), as the control plane sees it. */
export type PgRecord = {
  /** The index within the policy. */
  index: number
  /** Incremented by every change of the PG. */
  epoch: PgEpoch
  /** All members, including those that are leaving. */
  members: Array<DiskId>
  /**
   * In an erasure-coded PG, the position of each member, which determines its shards. A leaving member
   * shares its position with its successor. The list is empty if the PG is replicated.
   */
  positions: Array<number>
  /** The members that hold every acknowledged write. */
  in_sync: Array<DiskId>
  /** The resync in progress, if any. */
  joining: JoiningMember | null
  /** The members that are not in sync or are marked for a full rebuild. */
  out: Array<OutMember>
}

/** A snapshot that a job takes, or has taken. */
export type PlannedSnapshot = {
  /** The identity that the snapshot will have. */
  identity: string
  /** The name that the snapshot will have. */
  name: string
}

/** Identifies a policy, which defines the redundancy and placement of volumes. */
export type PolicyId = number

/** A policy with its rules and its PG table. */
export type PolicyRecord = {
  /** Whether the leader grows `pg_count` with the number of disks. */
  follows_disks: boolean
  /** The value to which the leader raises `min_in_sync` once enough replicas are in sync. */
  deferred_min_in_sync?: number
  /** The PGs that have members, in order of their index. */
  pgs: Array<PgRecord>
  /** Assigned at creation, and never reused. */
  id: PolicyId
  /** The name of the policy, which is unique within the cluster. */
  name: string
  /** The number of replicas or shards. */
  redundancy: Redundancy
  /** The level at which the members of a PG are separated. */
  failure_domain: FailureDomain
  /** If set, only disks of this class may be members. */
  class: DiskClass | null
  /** Writes wait while a PG has fewer in-sync members than this. */
  min_in_sync: number
  /** The read mode of newly taken heads. */
  reads: ReadMode
  /**
   * The extent size in 4 KiB blocks. It is fixed at creation, because it determines the PG of
   * every block.
   */
  blocks_per_extent: number
  /** The number of PGs, a power of two that can only grow. */
  pg_count: number
  /** The version of the placement algorithm that planned the PG table. */
  algorithm_version: number
  /** The map epoch at which the members of a PG last changed. */
  table_epoch: MapEpoch
  /** The limits of each volume that has none of its own. */
  limits: IoLimits
  /** Whether a new volume of this policy is compressed. */
  compresses: boolean
  /** Whether a new volume of this policy uses read caches. */
  caches: boolean
  /**
   * The maximum number of members of one PG per domain of each kind. An entry for the policy's
   * failure domain overrides its default of 1.
   */
  max_per: { [key in FailureDomain]?: number }
  /** The labels that a disk must all have to be a member. */
  labels: Array<string>
  /** A location that should hold one member of every PG. */
  localize: Localize | null
}

/** The address at which a peer accepts initiators. */
export type PortalRecord = {
  /** The peer that listens. */
  peer: PeerId
  /** An IP address and a port. */
  address: string
  /** The result of the peer's last attempt to listen there, once it has made one. */
  report: PortalReport | null
}

/** What a peer reports about its portal. */
export type PortalReport = {
  /** The X25519 key to which CHAP secrets are sealed for the peer (rule G16). */
  sealing_key: string
  /** Why the peer cannot listen, if it cannot. */
  error: string | null
}

/**
 * How a head keeps reads linearizable across a takeover (`docs/internals/protocol.md`, rules 28
 * and 29).
 */
export type ReadMode = 'lease' | 'confirmed'

/** A recovery point: one snapshot of each volume of a mirror, taken at the same instant. */
export type RecoveryPoint = {
  /** The identity of the first volume's snapshot. See [`member_identity`] for the others. */
  id: string
  /** When it was taken, in ms of the sender's cluster time. */
  taken_ms: number
  /** Whether the sender had been demoted, so that no write follows it. */
  is_final: boolean
}

/** The stay of a deleted volume in the recycle bin. */
export type Recycled = {
  /** The name that the volume had. */
  name: string
  /** When the volume was deleted, in ms of cluster time. */
  deleted_ms: number
  /** When the volume is purged automatically, in ms of cluster time. */
  expires_ms: number
}

/** The scheme that protects data against the loss of disks. */
export type Redundancy =
  | {
      replicas: {
        /** The number of replicas, from 1 to 7. */
        copies: number
      }
    }
  | {
      erasure: {
        /** The number of data shards per row, k, from 2 to 12. */
        data: number
        /** The number of parity shards per row, m, from 1 to 4. */
        parity: number
      }
    }

/** Another cluster, and the means to call its remote API. */
export type RemoteRecord = {
  /** The name of the remote, which is unique among the remotes. */
  name: string
  /** The ID of the cluster, by which mirrors find this record. */
  cluster: string
  /** The addresses of its peers, as `https://HOST:PORT`. */
  urls: Array<string>
  /** The certificates to trust, in PEM format. The default is the public authorities. */
  ca: string | null
  /** The encrypted token. */
  sealed: string
}

/**
 * Space that the stores hold back for a planned change of a thick volume, such as a resize (rule
 * T3).
 */
export type ReservationPlan = {
  /** What is reserved. */
  need: SpaceNeed
  /** Whether every running store has reported that it has the space. */
  is_confirmed: boolean
  /**
   * When the reservation expires, in ms of cluster time. It needs an expiry because the peer
   * that proposed it may fail.
   */
  until_ms: number
}

/** A backup that is being restored into a new volume. */
export type RestoreJobRecord = {
  /** The volume. Unless it has a `fill`, it cannot be used until the restore is done. */
  volume: VolumeId
  /** The backup that is being restored. */
  source: RestoreSource
  /** The position in the chain, and the byte of that backup, from which the restore resumes. */
  position: [number, number]
  /** The ranges whose objects were damaged and have been skipped, as (offset, length) in bytes. */
  missing: Array<[number, number]>
  /** Whether the volume has been released to the operator. */
  is_done: boolean
  /** The status of the restore. */
  status: JobStatus
  /**
   * The plan of a restore into an existing volume. It is absent if the restore has created its
   * volume.
   */
  in_place?: InPlaceRestore | null
}

/** The backup that a restore reads. */
export type RestoreSource = {
  /** The name of the target. */
  target: string
  /** The name of the volume in the target. */
  volume: string
  /** The name of the chain. */
  chain: string
  /** The position of the backup in its chain; 0 for the full one. */
  sequence: number
  /** The name of the backup. */
  snapshot: string
  /** Whether damaged objects are skipped instead of failing the restore. */
  skips_damage: boolean
  /** Makes this a test restore, whose volume is compared with this digest and then deleted. */
  digest?: string | null
}

/** The steps in which a change of policy is reversed (rules E18 and E19). */
export type ReversalStep = 'unflattening' | 'draining' | 'writing_back'

/** A peer that continues from a different recovery of the cluster than this one. */
export type RivalPeer = {
  /** The ID of that peer. */
  peer: PeerId
  /** Whether this peer has stopped serving in favor of the other recovery. */
  gives_way: boolean
}

/** A set of permitted API operations. Each role includes the ones before it. */
export type Role = 'viewer' | 'operator' | 'admin' | 'mirror'

/** Takes snapshots of a volume periodically, and thins them out. The control plane runs it. */
export type ScheduleRecord = {
  /** The interval between two snapshots, which also identifies the schedule. */
  every_ms: number
  /**
   * The retention tiers, as (period in ms, count): one snapshot is kept for each of the latest
   * `count` periods.
   */
  keep: Array<[number, number]>
  /** The time for which each snapshot is locked, if any. */
  lock_ms: number | null
}

/** The operator's orders for the scrubs of one disk. */
export type ScrubControl = {
  /** The disk. */
  disk: DiskId
  /** Whether the disk reads nothing for any scrub. */
  is_paused: boolean
  /**
   * The number of cancellations so far. Background scrubs share one ID, so the disk's peer acts
   * on a change of this number.
   */
  cancellations: number
  /** The ID of the scrub that was cancelled last. */
  cancelled_scrub: number
}

/** A requested scrub of all replicas of a volume. */
export type ScrubRecord = {
  /** The ID of the scrub, which is that of its `scrub_asked` event. */
  id: number
  /** The volume to scrub. */
  volume: VolumeId
  /** The cluster time of the request. */
  requested_ms: number
  /** The highest disk ID at the time of the request. */
  newest_disk: DiskId
  /** Set once every in-sync member of the volume's policy has reported, and never cleared. */
  is_complete: boolean
  /** The results so far, at most one per disk. */
  results: Array<DiskResult>
}

/** What one scrub found on one disk. All counts but `metadata` are in 4 KiB blocks. */
export type ScrubResult = {
  /** The blocks that were read and verified. */
  blocks: number
  /** The corrupt blocks. */
  bad: number
  /** The blocks that were rewritten from another replica. */
  repaired: number
  /** The blocks that have no good replica. */
  lost: number
  /** The corrupt blocks that could not be repaired yet. The next scrub retries them. */
  postponed: number
  /** The corrupt metadata pages, which were rewritten. */
  metadata: number
}

/** CHAP secrets that only one peer can read. */
export type SealedSecrets = {
  /** The peer that can open these secrets. */
  peer: PeerId
  /** The sealed box, in base64. */
  sealed: string
}

/** What a candidate does for a service. */
export type ServicePhase = 'standby' | 'starting' | 'serving' | 'failed' | 'unfit'

/** The protocol of a floating service, with its settings. */
export type ServiceProtocol =
  | ({ type: 'nfs' } & ShareSettings)
  | ({ type: 'smb' } & ShareSettings)
  | ({ type: 'nvme' } & NvmeSettings)

/** What a candidate reports about a service. */
export type ServiceReport = {
  /** The candidate. */
  peer: PeerId
  /** The epoch of the last assignment of an owner on which the candidate has acted. */
  epoch: number
  /** The revision of the service's settings that the candidate has applied. */
  revision: number
  /** What the candidate currently does for the service. */
  phase: ServicePhase
  /** Why it has failed, what it waits for, or what it lacks. */
  error: string | null
  /** The size that clients see, in bytes; 0 unless it serves. */
  size_bytes: number
  /** The X25519 key to which passwords are sealed for it. */
  sealing_key: string
}

/** The settings of a floating service. */
export type ServiceSettings = {
  /** The peers that may serve it. */
  candidates: Array<Candidate>
  /** Whether it is to be served. A disabled service has no owner. */
  is_enabled: boolean
  /** What it serves. */
  protocol: ServiceProtocol
}

/** The cluster-wide settings. */
export type SettingsRecord = {
  /** After a peer or disk has been down for this long, its data is rebuilt elsewhere. */
  rebuild_after_ms: number
  /** After a voter has been down for this long, it is replaced if another peer is eligible. */
  replace_voter_after_ms: number
  /** A deleted volume stays in the recycle bin for this long. With 0, deletion is final. */
  volume_retention_ms: number
  /** No new snapshot can be locked for longer than this. */
  longest_lock_ms: number
}

/** The urgency of an event. */
export type Severity = 'info' | 'warn' | 'error'

/** The settings of a file share. */
export type ShareSettings = {
  /** The floating address, as `address/bits`. */
  address: string
  /** The type of the file system that is created if the volume is blank. */
  file_system: string
  /** The networks whose clients may read and write, as `address/bits`. */
  networks: Array<string>
  /** For NFS, the networks whose clients may only read. */
  read_only_networks: Array<string>
  /** For NFS, whether the root user of a client is mapped to an unprivileged user. */
  squashes_root: boolean
  /** For SMB, the accounts. */
  users: Array<ShareUser>
  /** For NFS, the export ID that is part of every file handle. If it is absent, the ID is 1. */
  export_id?: number
}

/** An account of an SMB share. */
export type ShareUser = {
  /** The name of the user, which is unique within the share. */
  name: string
  /** Whether it may not change anything. */
  read_only: boolean
  /** The hash of the user's password, encrypted once for each peer that may serve the share. */
  copies: Array<SealedSecrets>
}

/** The records of mirrors, backups and restores, each list in order of creation. */
export type Sites = {
  /** The clusters to which mirrors can send. */
  remotes: Array<RemoteRecord>
  /** This cluster's sides of mirrors. */
  mirrors: Array<MirrorRecord>
  /** The places that store backups. */
  targets: Array<BackupTargetRecord>
  /** One job for each pair of a volume and a target to which it is backed up. */
  backups: Array<BackupJobRecord>
  /** The restores that have not ended, and those that have skipped damaged ranges. */
  restores: Array<RestoreJobRecord>
  /** The backups in which this cluster has found damage, until they are deleted or repaired. */
  damaged: Array<DamagedBackup>
  /** The periodic verifications of backups, at most one for each target. */
  verifications: Array<VerifyJobRecord>
}

/** Snapshots that are being taken at one instant (rules S5–S7). */
export type SnapshotGroup = {
  /** The ID of its first snapshot. */
  id: SnapshotId
  /** When it was requested, in ms of cluster time. */
  begun_ms: number
  /** The volumes of the group, by ascending ID. */
  members: Array<GroupMember>
}

/** Identifies a snapshot. */
export type SnapshotId = number

/** The content of a volume at one instant. */
export type SnapshotRecord = {
  /** Assigned at creation, and never reused. */
  id: SnapshotId
  /** Equal only for a snapshot and the copies that were received from it. */
  identity: string
  /** The name of the snapshot, which is unique among the volume's snapshots that are not deleted. */
  name: string
  /** The highest layer of the snapshot. A merge replaces it by its base. */
  layer: LayerId
  /** The size that the volume had. */
  size_bytes: number
  /** When the snapshot was requested, in ms of cluster time. */
  created_ms: number
  /** The ID of the first snapshot that was taken at the same instant. */
  group: SnapshotId
  /** Whether the snapshot can be used. */
  state: SnapshotState
  /** When the snapshot is deleted automatically, in ms of cluster time. */
  expires_ms: number | null
  /** Until this cluster time, in ms, neither the snapshot nor its volume can be deleted. */
  locked_until_ms: number | null
  /** The interval of the schedule that took the snapshot and will delete it. */
  schedule_ms: number | null
  /** Metadata by key, set by the operator or a volume driver. */
  labels: { [key in string]: string }
}

/** The life cycle state of a snapshot. */
export type SnapshotState = 'pending' | 'sealed' | 'deleted'

/** The space for all blocks of a volume, as it will be after a change. */
export type SpaceNeed = {
  /** The size of the volume. */
  size_bytes: number
  /** The policy of the volume. */
  policy: PolicyId
  /** Whether it gets an empty top layer, so that the blocks which it has do not count. */
  replaces_top: boolean
}

/** The progress of a volume's current merge or flatten. */
export type SweepProgress = {
  /** The share that is done, from 0 to 99. */
  percent: number
  /** Why it cannot finish yet. */
  stall: SweepStall | null
}

/** The reason why a merge or a flatten has to retry some blocks. */
export type SweepStall = 'no_space' | 'unreadable' | 'degraded'

/** The state of one kind of sweep. It returns to the default when no such work is left. */
export type SweepStatus = {
  /** The head's last report. */
  progress: SweepProgress
  /** Whether the operator has paused the work. */
  is_paused: boolean
}

/** The state of the two kinds of sweep of one volume (`docs/internals/snapshots.md`, rules S10, S12). */
export type Sweeps = {
  /** The merges, of which the progress is that of the current one. */
  merge: SweepStatus
  /** The flatten, or the copy to another policy. */
  copy: SweepStatus
}

/** The operator's orders for the tasks that belong to no volume. */
export type TaskControls = {
  /** Whether degraded PGs that can still lose a member start no resync or rebuild. */
  is_rebuild_paused: boolean
  /** The disks whose scrubs were ever paused or cancelled, by ascending ID. */
  scrubs: Array<ScrubControl>
}

/** The tie-breaker, and its current generation. */
export type TieBreak = {
  /** The operator or the storage that chooses between the two voters. */
  breaker: TieBreakerRecord
  /** The current generation, which a voter must claim in order to continue alone. */
  generation: Generation
}

/** What decides which of two voters continues without the other. */
export type TieBreakerRecord =
  | { type: 'operator' }
  | {
      type: 'storage'
      /** Names the folder of the records. It is drawn at random when the storage is tested. */
      id: string
      /** The bucket or directory that holds the tie-breaker's folder. */
      place: BackupPlace
      /** The credentials, encrypted for the voters. */
      sealed: string
    }

/** A join token. Only its hash is stored, so a stolen copy of the state cannot be used to join. */
export type TokenRecord = {
  /** The SHA-256 of the token's secret. */
  hash: string
  /** The expiry, in ms of cluster time. */
  expires_ms: number
  /**
   * The peer that used the token. A used token is kept until it expires, to distinguish it from
   * an unknown one.
   */
  used_by: PeerId | null
  /** Whether the token admits only a witness. */
  witness: boolean
  /** The grants of a restricted client. If they are present, the token admits such a client. */
  grants?: Array<GrantRecord>
}

/** The volumes that a token may use. */
export type TokenScope = {
  /** The text with which the names of the token's volumes begin. */
  prefix: string
  /**
   * The limit on the sum of the sizes of the token's volumes, without the recycle bin. It binds
   * every caller for as long as the token is valid.
   */
  quota_bytes: number | null
}

/** How to undo an incomplete receive. */
export type Undo = {
  /** The snapshot to roll back to. It is absent if the receive created the volume. */
  base: SnapshotId | null
  /** The name of the end snapshot. Once it exists, the receive is complete. */
  to: string
}

/** The periodic verification of all backups in one target. */
export type VerifyJobRecord = {
  /** The name of the target. */
  target: string
  /** What the operator has chosen. */
  schedule: VerifySchedule
  /** When it was created, in ms of cluster time. The first pass is due then. */
  created_ms: number
  /** When the latest pass ended, in ms of cluster time. */
  finished_ms: number | null
  /** The key of the last object that the running pass has read. It is empty between passes. */
  position: string
  /** The status of the pass. */
  status: JobStatus
}

/** The settings of a [`VerifyJob`]. */
export type VerifySchedule = {
  /** The interval between the end of one pass and the start of the next. */
  every_ms: number
  /** The highest rate in bytes per second. */
  limit: number
  /** Whether a pass also restores the newest backup of each volume into a scratch volume. */
  restores: boolean
}

/** The kind of device through which a peer exposes a volume, in addition to any exports. */
export type Via = 'ublk' | 'nbd' | 'export'

/** Identifies a volume. */
export type VolumeId = number

/** A volume, or the tombstone of a deleted one. */
export type VolumeRecord = {
  /** The number of PGs over which the volume is spread, which is that of its policy. */
  pg_count: number
  /** Assigned at creation, and never reused. */
  id: VolumeId
  /**
   * The name of the volume, which is unique among active volumes. A reader is named
   * `VOLUME@SNAPSHOT`, which is unique per peer.
   */
  name: string
  /** The virtual size, a multiple of the block size. */
  size_bytes: number
  /** The logical block size in bytes that every front end advertises: 512 or 4096. */
  block_size: number
  /** The policy that protects and places the volume. */
  policy: PolicyId
  /** Hashed with an extent's index to select the extent's PG. */
  lineage: LineageId
  /** The layers and snapshots. */
  tree: LayerTree
  /** The snapshot from which a clone or a reader takes the blocks that it lacks. */
  parent: ParentRecord | null
  /**
   * Set if the record only lets this peer attach the snapshot `parent`. It has no layers, rejects
   * writes, and is removed when its attachment ends.
   */
  reader: PeerId | null
  /** The change of policy that is in progress, if any. */
  conversion: Conversion | null
  /** The encryption of the layers. A reader has that of its snapshot. */
  encryption: Encryption
  /**
   * The volume's other key while a conversion changes its key: the new encryption until the head
   * has finished its requests, and that of the old layer afterwards. It is absent otherwise.
   */
  rekey: Encryption | null
  /**
   * The peer that runs the head of a detached volume, to cut a snapshot or to sweep layers, or the proxy
   * head of a volume that a restricted client has attached. A restore has one while no attachment runs.
   */
  job: PeerId | null
  /** The progress of the merges and of the flatten, and whether they are paused. */
  sweeps: Sweeps
  /** The snapshot schedules, by ascending interval. */
  schedules: Array<ScheduleRecord>
  /** Whether the volume is active or being deleted. */
  state: VolumeState
  /** When the volume was created, in ms of cluster time. */
  created_ms: number
  /** The epoch and owner of the volume's head. */
  head: HeadRecord
  /** The newest attachment generation, which grows with each attach and detach. */
  generation: number
  /** Whether several peers may attach the volume at once. */
  shared: boolean
  /**
   * Set while `shared` holds only for the two attachments of a live migration. It admits no third
   * one, and the volume is exclusive again as soon as either ends.
   */
  is_handing_over: boolean
  /** The current attachments, oldest first: at most one per peer, and one in all unless `shared`. */
  attachments: Array<AttachmentRecord>
  /** The forwarder of each attachment that has ever had one. */
  forwarders: Array<ForwarderRecord>
  /** Fenced attachments whose writes may still land, until a head confirms that none can. */
  fencing: Array<FencedAttachment>
  /** Attachments that were taken over. Their devices return EIO until their peers detach them. */
  fenced: Array<FencedAttachment>
  /** Metadata by key, set by the operator or a volume driver. */
  labels: { [key in string]: string }
  /** The limits that override those of the policy. */
  limits: IoLimits
  /** The share of a busy disk, relative to other volumes; absent for the default. */
  weight: number | null
  /** Whether the stores reserve space for all of its blocks. */
  is_thick: boolean
  /** The reservation for a change that is about to be proposed. */
  plan: ReservationPlan | null
  /** Whether the stores compress the cold data of all of its layers. */
  is_compressed: boolean
  /**
   * How often the operator has asked to compress the volume at once, without waiting for its
   * data to be cold.
   */
  pack_requests: number
  /** Whether deleting the volume is refused. */
  protected: boolean
  /**
   * Set while the volume is in the recycle bin. It is still active, so its data keeps its
   * redundancy, but it is named `NAME~ID` and can be neither used nor changed.
   */
  recycled: Recycled | null
  /** Whether the volume was deleted without its snapshots. It then stays named `NAME~ID`. */
  keeps_snapshots: boolean
  /** Whether its reads use the cache of the peer that runs its head. */
  is_cached: boolean
  /** Set if the volume is a clone, or a restore on demand, that is purged automatically. */
  expiry?: Expiry | null
  /** What the volume still lacks, while it serves clients during its restore. */
  fill?: FillRecord | null
}

/** The life cycle state of a volume. */
export type VolumeState =
  | 'active'
  | 'retained'
  | {
      deleting: {
        /** The disks that have yet to purge it. */
        purge: Array<DiskId>
      }
    }

/** A key that is encrypted with a cluster key (rule K4). */
export type WrappedKey = {
  /** The ID of the key. */
  id: string
  /** The ID of the cluster key with which this key is encrypted. */
  wrapper: string
  /** The nonce, the encrypted key and the tag. */
  sealed: string
}
