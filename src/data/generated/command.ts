// Cluster commands and their outcomes.
// Generated from Rust by native/crates/control/tests/generated.rs. Do not edit: run `npm run fix`.
import type {
  Address,
  AlertNotification,
  AlertRecord,
  AlertTargetRecord,
  ApiEndpointRecord,
  BackupRequest,
  BackupSchedule,
  BackupTargetRecord,
  CertificateRequest,
  ChainEpoch,
  CommandFailure,
  DamagedBackup,
  DiskClass,
  DiskId,
  Domains,
  DriveRecord,
  Exclusion,
  ExportEndpoint,
  ExportOwner,
  FailureDomain,
  FillWriter,
  GrantRecord,
  GrantScope,
  HeadEpoch,
  HostAccess,
  HostChap,
  HostRecord,
  InPlaceRestore,
  IoLimits,
  JobStatus,
  LayerId,
  LineageId,
  Localize,
  MapEpoch,
  MemberState,
  MirrorRole,
  MirrorSettings,
  NameClaim,
  PeerId,
  PgEpoch,
  PolicyId,
  PortalReport,
  ReadMode,
  RecoveryPoint,
  Redundancy,
  RemoteRecord,
  RestoreSource,
  Role,
  ScheduleRecord,
  ScrubResult,
  SealedSecrets,
  ServiceReport,
  ServiceSettings,
  SettingsRecord,
  Severity,
  SnapshotId,
  SpaceNeed,
  SweepProgress,
  TieBreakerRecord,
  TokenScope,
  VerifySchedule,
  Via,
  VolumeId,
  WrappedKey,
} from './state.ts'

/** The result of a successful command. */
export type Applied =
  | { type: 'done' }
  | {
      type: 'peer'
      /** The ID of the peer. */
      peer: PeerId
    }
  | {
      type: 'disk'
      /** The ID of the new disk. */
      disk: DiskId
    }
  | {
      type: 'policy'
      /** The ID of the new policy. */
      policy: PolicyId
    }
  | {
      type: 'volume'
      /** The ID of the new volume. */
      volume: VolumeId
      /** The lineage of the volume, which determines its placement. */
      lineage: LineageId
      /** The first layer of the volume. */
      layer: LayerId
    }
  | {
      type: 'head'
      /** The epoch of the new head. */
      head_epoch: HeadEpoch
    }
  | {
      type: 'attached'
      /** The generation of the attachment. */
      generation: number
    }
  | {
      type: 'export'
      /** The ID of the export. */
      export: number
      /** The generation of the attachment that serves it. */
      generation: number
    }
  | {
      type: 'pgs'
      /** One result per PG that was named or affected. */
      results: Array<PgResult>
    }
  | {
      type: 'scrub'
      /** The ID of the scrub. */
      scrub: number
    }
  | {
      type: 'snapshots'
      /**
       * The ID of the first snapshot, which identifies their group. The others follow
       * consecutively.
       */
      group: SnapshotId
    }
  | {
      type: 'volumes'
      /** The IDs of the volumes, in the order of the request. */
      volumes: Array<VolumeId>
    }

/** The optional settings of an attachment (`docs/operating/automation.md`). */
export type AttachOptions = {
  /**
   * The peer from which the volume is handed over. If this peer holds the volume, the attachment
   * is added beside its own, for a live migration.
   */
  handover_from: PeerId | null
  /** Makes the attachment transient: it is the ID of the host's current boot. */
  boot: string | null
  /** Whether udev must not look for partitions, file systems or volume groups on the device. */
  no_probe: boolean
}

/** A change of a backup job. A job exists while it has a schedule, a request or a backup. */
export type BackupStep =
  | {
      step: 'schedule'
      /** The new schedule. */
      schedule: BackupSchedule | null
    }
  | {
      step: 'request'
      /** The options of the requested backup. */
      request: BackupRequest
    }
  | {
      step: 'start'
      /** A random identity for its snapshot. */
      identity: string
      /** A name for its snapshot. */
      name: string
    }
  | {
      step: 'report'
      /** The new status. */
      status: JobStatus
    }
  | {
      step: 'finish'
      /** The identity of the running backup. */
      identity: string
    }
  | { step: 'cancel' }
  | { step: 'release' }

/** The commands of a batch. None of them is a batch, which bounds the recursion of the decoder. */
export type BatchedCommands = Array<Command>

/** Consecutive 4 KiB blocks of a volume. */
export type BlockRange = {
  /** The first block, counted from the start of the volume. */
  first: number
  /** The number of blocks. */
  count: number
}

/** A background task that can be abandoned at any point. */
export type CancellableTask =
  | {
      kind: 'flatten'
      /** The clone. */
      volume: VolumeId
    }
  | {
      kind: 'scrub'
      /** A disk that is running the scrub. */
      disk: DiskId
      /** The ID of the scrub. */
      scrub: number
    }
  | {
      kind: 'conversion'
      /** The volume. */
      volume: VolumeId
    }

/**
 * A new value for a policy's disk class. A plain optional could not distinguish "any class" from
 * "unchanged".
 */
export type ClassRule = 'any' | { only: DiskClass }

/** The optional settings of new clones. */
export type CloneOptions = {
  /** The size of the clones, which is at least that of the snapshot, and by default equal to it. */
  size_bytes: number | null
  /** Whether several peers may attach a clone at once. */
  shared: boolean
  /** Whether the clones start to copy the inherited data at once. */
  flatten: boolean
  /** Whether the snapshot is deleted, so that it stays only for its clones. */
  delete_snapshot: boolean
  /** The key of the clones, if they do not share that of the snapshot. */
  key?: WrappedKey | null
}

/** A change of the cluster state. In JSON, `type` holds the command's name in snake_case. */
export type Command =
  | {
      /**
       * Raises the cluster level after all peers have been upgraded. The leader rejects it with
       * `behind` while any peer does not support that level.
       */
      type: 'set_cluster_level'
      /** The new level, which must be higher than the current one. */
      level: number
    }
  | {
      /** Increments the incarnation, after a recovery or an import. */
      type: 'raise_incarnation'
      /** The current incarnation, for compare-and-set. */
      expected: number
    }
  | {
      /** Adds a peer and assigns its ID. The name and the key must be unused. */
      type: 'add_peer'
      /** The peer to add. */
      peer: NewPeer
    }
  | {
      /** Changes a peer. An absent field is left unchanged. */
      type: 'update_peer'
      /** The peer to change. */
      peer: PeerId
      /** The new name, which must be unused. */
      name: string | null
      /** Replaces all addresses. */
      addresses: Array<Address> | null
      /** Replaces the rack and the zone. */
      domains: Domains | null
      /** The new state. */
      state: MemberState | null
      /** The end of a planned absence, in ms of cluster time; 0 clears it. */
      maintenance_until_ms: number | null
    }
  | {
      /** Removes a peer. Rejected while the peer is a voter, owns disks or has volumes attached. */
      type: 'remove_peer'
      /** The peer to remove. */
      peer: PeerId
    }
  | {
      /** Adds a disk and assigns its ID. The store must not be registered yet. */
      type: 'add_disk'
      /** The disk to add. */
      disk: NewDisk
    }
  | {
      /** Changes a disk. An absent field is left unchanged. */
      type: 'set_disk'
      /** The disk to change. */
      disk: DiskId
      /** The new state. */
      state: MemberState | null
      /** The new placement weight. */
      weight: number | null
      /** The new capacity. */
      size_bytes: number | null
      /** The new reserve, which must be less than the capacity. */
      reserve_bytes: number | null
      /** The new path on the owning peer. */
      path: string | null
      /** The new owner, if the disk was moved to another peer. */
      peer: PeerId | null
    }
  | {
      /**
       * Records how far a store's data log has advanced. Rejected as stale unless the position grew;
       * a lower position shows that the store was rolled back.
       */
      type: 'announce_store'
      /** The disk that holds the store. */
      disk: DiskId
      /** The UUID of the store, which must match the registered one. */
      store: string
      /** The end of the data log, in cells. */
      session: number
    }
  | {
      /**
       * Marks a store that lost writes for a full rebuild, and evicts it from every PG that has
       * another available in-sync replica (rule 30).
       */
      type: 'mark_store_unfit'
      /** The disk that holds the store. */
      disk: DiskId
    }
  | {
      /** Removes a disk. Rejected while it is a member of any PG. */
      type: 'remove_disk'
      /** The disk to remove. */
      disk: DiskId
    }
  | {
      /** Creates a policy whose PGs have no members yet. */
      type: 'create_policy'
      /** The policy to create. */
      policy: NewPolicyRecord
    }
  | {
      /**
       * Changes the settings of a policy that do not affect placement. An absent field is left
       * unchanged.
       */
      type: 'set_policy'
      /** The policy to change. */
      policy: PolicyId
      /** The new name, which must be unused. */
      name: string | null
      /** The number of in-sync members that a write requires. */
      min_in_sync: number | null
      /** The read mode of heads that are taken from now on. */
      reads: ReadMode | null
    }
  | {
      /** Deletes a policy. Rejected while a volume or a tombstone uses it. */
      type: 'delete_policy'
      /** The policy to delete. */
      policy: PolicyId
    }
  | {
      /**
       * Atomically applies changes to a PG table. Rejected if peers, disks, policies or this table
       * changed after the changes were planned.
       */
      type: 'set_pg_table'
      /** The policy that owns the table. */
      policy: PolicyId
      /** The map epoch from which the changes were planned. */
      expected_map_epoch: MapEpoch
      /** The version of the placement algorithm, which must not decrease. */
      algorithm_version: number
      /** The rows that differ from the current table. */
      changes: TableDelta
    }
  | {
      /**
       * Evicts a disk or peer from in-sync sets (rule 18). Only the leader may propose it, unless
       * the reason is `ordered` or `unverified` (rule 34).
       */
      type: 'pg_remove'
      /** The disk or peer to evict. */
      target: EvictionTarget
      /** The evidence for the eviction. */
      reason: RemovalReason
      /**
       * Restricts the eviction to these PGs, each only if it is still at the given epoch. If
       * absent, the target is evicted from all its PGs.
       */
      only: Array<[PgId, PgEpoch]> | null
    }
  | {
      /** Starts resyncs, each under a new joining epoch (rules 19 and 25). */
      type: 'pg_join'
      /** The resyncs, which succeed or fail independently. */
      items: Array<JoinItem>
    }
  | {
      /** Adds members that finished their resync to the in-sync set (rule 26). */
      type: 'pg_in_sync'
      /** The finished resyncs, which succeed or fail independently. */
      items: Array<InSyncItem>
    }
  | {
      /** Cancels a resync. */
      type: 'pg_cancel_join'
      /** The PG that is being joined. */
      pg: PgId
      /** The joining member. */
      disk: DiskId
      /** The current PG epoch, for compare-and-set. */
      expected: PgEpoch
    }
  | {
      /** Creates a thin-provisioned volume with a new lineage and one layer. */
      type: 'create_volume'
      /** A name that no active volume has. */
      name: string
      /** A multiple of the block size, at most 64 TiB. */
      size_bytes: number
      /** The logical block size in bytes: 512 or 4096. */
      block_size: number
      /** The policy that protects and places the volume. */
      policy: PolicyId
      /**
       * The labels of the volume, at most 32. A key is a valid name, and a value has at most 255
       * bytes.
       */
      labels: { [key in string]: string }
      /** Whether several peers may attach it at once. */
      shared?: boolean
      /** The key with which the volume is encrypted, if any. */
      key?: WrappedKey | null
    }
  | {
      /** Grows a volume. */
      type: 'resize_volume'
      /** The volume to grow. */
      volume: VolumeId
      /** The new size, which must not be smaller than the current one. */
      size_bytes: number
      /** The current size in bytes, for compare-and-set. */
      expected: number
    }
  | {
      /** Renames an active volume. Rejected while one of its snapshots is locked. */
      type: 'rename_volume'
      /** The volume to rename. */
      volume: VolumeId
      /** A name that no other active volume has. */
      name: string
    }
  | {
      /**
       * Permanently deletes a detached, unprotected volume with its snapshots. Rejected if one of those
       * is locked or attached. The name is free immediately. The record stays while clones depend on
       * it, and then as a tombstone until every member has purged its data.
       */
      type: 'delete_volume'
      /** The volume to delete. */
      volume: VolumeId
    }
  | {
      /**
       * Reports that disks have purged a deleted volume. Idempotent. The last disk removes the
       * tombstone.
       */
      type: 'purge_done'
      /** The deleted volume. */
      volume: VolumeId
      /** The disks that no longer hold any of its data. */
      disks: Array<DiskId>
    }
  | {
      /**
       * Grants a volume's head, always under a new head epoch (rule 11). Only the leader may propose
       * it.
       */
      type: 'take_head'
      /** The volume whose head is requested. */
      volume: VolumeId
      /** The new owner, which must have the volume attached. */
      peer: PeerId
      /** The data process that will run the head. */
      process: string
      /** The generation of the attachment for which the head is requested. */
      generation: number
      /** The current head epoch, for compare-and-set. */
      expected: HeadEpoch
      /** The reason why the previous head can no longer serve reads. */
      basis: TakeBasis
    }
  | {
      /** Releases a head. The owner must have stopped serving before it proposes this (rule 28). */
      type: 'release_head'
      /** The volume whose head is released. */
      volume: VolumeId
      /** The current owner. */
      peer: PeerId
      /** The data process that took the head. */
      process: string
      /** The current head epoch, for compare-and-set. */
      head_epoch: HeadEpoch
    }
  | {
      /**
       * Attaches a volume to a peer. Rejected if another peer has it attached, unless the volume is
       * shared, `takeover` matches, or that peer hands it over.
       */
      type: 'attach'
      /** The volume to attach. */
      volume: VolumeId
      /** The peer that will expose it. */
      peer: PeerId
      /** The front end that exposes it. */
      via: Via
      /** Whether the device rejects writes. */
      read_only: boolean
      /** The number of device queues; 0 lets the peer choose. */
      queues: number
      /** Fences another peer's attachment if it has this generation. */
      takeover: number | null
      /** The settings that volume drivers use. */
      options?: AttachOptions
    }
  | {
      /** Ends an attachment, or deletes the record of a fenced one. */
      type: 'detach'
      /** The volume to detach. */
      volume: VolumeId
      /** The peer that holds the attachment. */
      peer: PeerId
      /** The generation of the attachment. */
      generation: number
    }
  | {
      /** Creates an export, and attaches the volume if it is not attached yet. */
      type: 'create_export'
      /** The volume to export. */
      volume: VolumeId
      /** The peer that serves the export. */
      peer: PeerId
      /** Where clients connect. */
      endpoint: ExportEndpoint
      /** What the export exists for. */
      owner: ExportOwner
    }
  | {
      /** Deletes an export. Deleting the last one detaches the volume unless it also has a device. */
      type: 'delete_export'
      /** The ID of the export. */
      export: number
    }
  | {
      /** Registers a join token. */
      type: 'create_token'
      /** The SHA-256 of the token's secret. */
      hash: string
      /** The expiry, in ms of cluster time. */
      expires_ms: number
      /** Whether the token admits only a witness. */
      witness: boolean
      /** The grants of a restricted client. If they are present, the token admits such a client. */
      grants?: Array<GrantRecord> | null
    }
  | {
      /**
       * Admits a peer and marks the token as used. Rejected if the token is unknown, used or
       * expired.
       */
      type: 'use_token'
      /** The SHA-256 of the token's secret. */
      hash: string
      /** The peer to admit. */
      peer: NewPeer
    }
  | {
      /** Deletes a join token. */
      type: 'revoke_token'
      /** The SHA-256 of the token's secret. */
      hash: string
    }
  | {
      /** Appends an event to the cluster's event log. */
      type: 'record_event'
      /** How urgent the event is. */
      severity: Severity
      /** A stable, non-empty identifier of the kind of event. */
      code: string
      /** Text for the operator, at most 1,024 bytes. */
      message: string
      /** The object concerned, such as `peer 3`. */
      subject: string
    }
  | {
      /** Sets the concurrency limits for rebalancing. An absent field is left unchanged. */
      type: 'set_movement'
      /** Whether new moves are suspended. */
      paused: boolean | null
      /** The maximum number of concurrent moves to one disk. */
      per_disk: number | null
      /** The maximum number of concurrent moves to one peer. */
      per_peer: number | null
      /** The maximum number of concurrent moves in the cluster. */
      total: number | null
    }
  | {
      /**
       * Changes the settings of a policy that affect placement. An absent field is left unchanged.
       * Rejected if it would reduce the redundancy of a locked snapshot.
       */
      type: 'set_policy_placement'
      /** The policy to change. */
      policy: PolicyId
      /** The new number of replicas. */
      redundancy: Redundancy | null
      /** The number of in-sync members that a write requires. */
      min_in_sync: number | null
      /** The level at which the members of a PG are separated. */
      failure_domain: FailureDomain | null
      /** The class of disk that members must have. */
      class: ClassRule | null
      /** Replaces all additional placement rules. */
      rules: PlacementRules | null
    }
  | {
      /** Replaces the labels of a disk. */
      type: 'set_disk_labels'
      /** The disk to label. */
      disk: DiskId
      /** The labels of the disk: at most 32, each a valid name. */
      labels: Array<string>
    }
  | {
      /** Replaces the cluster-wide maintenance settings. */
      type: 'set_settings'
      /** The new settings. */
      settings: SettingsRecord
    }
  | {
      /**
       * Bars a voter that lost its Raft log from voting, until it has rebuilt the log. Only the leader
       * may propose it.
       */
      type: 'never_vote'
      /** The voter that lost its log. */
      peer: PeerId
    }
  | {
      /**
       * Records a clean shutdown. Unless the peer is idle, its disks are first evicted from the PGs that have
       * enough other replicas. It counts as down until it returns.
       */
      type: 'leave_peer'
      /** The peer that is shutting down. */
      peer: PeerId
      /** The data process that is shutting down. */
      process: string
      /** Whether no write is likely to wait for its disks, which then stay in sync. */
      is_idle?: boolean
    }
  | {
      /** Records that a new process of a cleanly stopped peer is serving. */
      type: 'return_peer'
      /** The peer that has returned. */
      peer: PeerId
    }
  | {
      /**
       * Marks disks out because they have been down too long, so that their data is rebuilt
       * elsewhere.
       */
      type: 'give_up_disks'
      /** The disks to mark out. */
      disks: Array<DiskId>
    }
  | {
      /**
       * Marks disks in again that were given up and have returned, whether or not their data was
       * rebuilt.
       */
      type: 'take_back_disks'
      /** The disks that returned. Those that were not given up are ignored. */
      disks: Array<DiskId>
    }
  | {
      /**
       * Makes an outdated member the only in-sync member of a PG, because all newer replicas are
       * permanently lost. This can lose acknowledged writes, so only the operator requests it. The
       * other members are then rebuilt. The leader rejects it with `served` while an in-sync member
       * may still be reachable.
       */
      type: 'pg_promote'
      /** The PG to unblock. */
      pg: PgId
      /** The outdated member. */
      disk: DiskId
      /** The current PG epoch, for compare-and-set. */
      expected: PgEpoch
    }
  | {
      /**
       * Corrects disk weights according to measured usage. Disks that are not listed keep their
       * factor.
       */
      type: 'set_fill_factors'
      /** The factor of each disk in units of 1/1024, from 512 to 2048. */
      factors: Array<[DiskId, number]>
    }
  | {
      /** Sets the bandwidth limits for rebalancing. An absent field is left unchanged. */
      type: 'set_move_rates'
      /** Bytes per second into one disk; 0 means unlimited. */
      disk_rate: number | null
      /** Bytes per second into one peer; 0 means unlimited. */
      peer_rate: number | null
    }
  | {
      /** Splits the PGs of a policy, on their present members, until it has `pg_count` (rule 43). */
      type: 'grow_policy'
      /** The policy to grow. */
      policy: PolicyId
      /** The current PG count, for compare-and-set. */
      expected: number
      /** The new PG count, a power of two. */
      pg_count: number
    }
  | {
      /**
       * Reports that a missing disk was found, after `cluster recover --from-disks`. Rejected if the
       * disk is not missing, or the peer is lost or a witness.
       */
      type: 'return_disk'
      /** The disk that was found. */
      disk: DiskId
      /** The UUID of the store, which must match the registered one. */
      store: string
      /** The peer that now owns the disk. */
      peer: PeerId
      /** The path of the disk on the peer that now owns it. */
      path: string
      /** Unused, and empty. The frozen layout of the command has it. */
      epochs: Array<[PgId, PgEpoch]>
      /** Unused, and empty, like `epochs`. */
      layers: HeldLayers
    }
  | {
      /** Turns automatic growth of a policy's PG count on or off. */
      type: 'set_policy_growth'
      /** The policy to change. */
      policy: PolicyId
      /** Whether the leader grows the PG count with the number of disks. */
      follows_disks: boolean
    }
  | {
      /** Sets the upper bound on lease lengths. Only the leader may propose it. */
      type: 'set_longest_lease'
      /** The new bound, from 1 to 60,000. */
      lease_ms: number
      /** The current bound in ms, for compare-and-set. */
      expected: number
    }
  | {
      /**
       * Reports the replicas on a disk. After a cluster recovery, each disk must do so before it
       * serves (rule 32). Until then, `announce_store` is rejected with `hearing`.
       */
      type: 'hear_disk'
      /** The reporting disk. */
      disk: DiskId
      /** The UUID of the store, which must match the registered one. */
      store: string
      /** The end of the store's data log, in cells. */
      position: number
      /** Whether the owning peer has detected that the store lost writes. */
      lost_writes: boolean
      /** The replicas that the store holds. */
      copies: Array<HeldReplica>
      /** How often the PGs of the store's replicas have been split. */
      layers: HeldLayers
    }
  | {
      /**
       * Closes the recovery inventory once every available disk has reported. Only the leader may
       * propose it. Each PG then continues from its best replicas. Until then, `take_head`,
       * `pg_join` and `set_pg_table` are rejected with `hearing`.
       */
      type: 'end_hearing'
    }
  | {
      /**
       * Requests a scrub of every replica of a volume and assigns its ID. The owner of each disk runs
       * the scrub and reports with `record_scrub_result`.
       */
      type: 'request_scrub'
      /** The volume to scrub. */
      volume: VolumeId
    }
  | {
      /**
       * Records what a scrub found on one disk. The result that completes a volume scrub clears the
       * lost blocks that were not reported again since the request, so a peer reports its losses first.
       */
      type: 'record_scrub_result'
      /** The ID of a volume scrub, 0 for a background scrub, or 2^48 and above for a disk check. */
      scrub: number
      /** The disk that was read. */
      disk: DiskId
      /** What the scrub found. It replaces an earlier result of the same scrub and disk. */
      result: ScrubResult
    }
  | {
      /**
       * Records blocks of a volume that have no good replica. Ranges beyond the limits are only
       * counted.
       */
      type: 'record_lost_blocks'
      /** The damaged volume. */
      volume: VolumeId
      /** The lost blocks, in ascending order and without overlap. */
      ranges: Array<BlockRange>
      /** The number of further lost blocks that the disk found but did not list. */
      unlisted_blocks: number
    }
  | {
      /** Records that blocks are readable again, because they were overwritten, discarded or repaired. */
      type: 'clear_lost_blocks'
      /** The damaged volume. */
      volume: VolumeId
      /** The readable blocks, in ascending order and without overlap. */
      ranges: Array<BlockRange>
    }
  | {
      /** Registers a token for the remote API. */
      type: 'create_api_token'
      /** The name of the token, which must be unused. */
      name: string
      /** The SHA-256 of the token. */
      hash: string
      /** What the token's holder may do. */
      role: Role
      /** The lifetime in ms, counted from the current cluster time. */
      ttl_ms: number
      /** Limits the token to some volumes. */
      scope?: TokenScope | null
      /** The hash of the valid token that creates this one, which then expires no later. */
      parent?: string | null
    }
  | {
      /** Deletes a token of the remote API, and all tokens that descend from it. */
      type: 'revoke_api_token'
      /** The name of the token. */
      name: string
    }
  | {
      /** Registers where a peer serves the remote API. A changed request drops the peer's certificate. */
      type: 'set_api_endpoint'
      /** The serving peer. */
      peer: PeerId
      /**
       * The peer's request for a certificate. It is absent if the peer no longer serves the
       * remote API.
       */
      request: CertificateRequest | null
    }
  | {
      /** Publishes the certificate authority of the remote API. Rejected if there already is one. */
      type: 'set_api_ca'
      /** The self-signed certificate, in PEM format. */
      certificate: string
    }
  | {
      /** Publishes a peer's certificate for the remote API. */
      type: 'set_api_certificate'
      /** The serving peer. */
      peer: PeerId
      /** The peer's current request, for compare-and-set. */
      request: CertificateRequest
      /** The certificate, in PEM format. */
      certificate: string
    }
  | {
      /** Selects the policy whose number of replicas the leader raises as peers are added. */
      type: 'set_automatic_policy'
      /** The policy that Shoal adjusts by itself, or absent for none. */
      policy: PolicyId | null
    }
  | {
      /**
       * Records a `min_in_sync` that the leader sets once that blocks no writes. It is forgotten when
       * `set_policy` reaches it.
       */
      type: 'defer_min_in_sync'
      /** The policy to change. */
      policy: PolicyId
      /**
       * The minimum to apply later, from 1 to the number of replicas. An absent value cancels
       * the earlier one.
       */
      min_in_sync: number | null
    }
  | {
      /**
       * Begins snapshots at one instant (`docs/internals/snapshots.md`, rule S5). They stay `pending`
       * until their heads have cut, and vanish if the group is aborted. Rejected with `in_use` while
       * one of the volumes has a pending snapshot.
       */
      type: 'begin_snapshots'
      /** The snapshots to take. A volume may appear several times. */
      snapshots: Array<NewSnapshot>
      /** The time after which they are deleted automatically. */
      keep_ms: number | null
      /** The time for which they cannot be deleted. */
      lock_ms: number | null
      /** The interval of the schedule that takes these snapshots. */
      schedule_ms: number | null
    }
  | {
      /** Aborts a group of snapshots. It changes nothing if the group is already sealed or aborted. */
      type: 'abort_snapshots'
      /** The ID of the group. */
      group: SnapshotId
    }
  | {
      /** Records a head's progress with a snapshot, a merge or a flatten. */
      type: 'report_layers'
      /** The volume of the head. */
      volume: VolumeId
      /** The epoch of the head, which must be the newest. */
      head_epoch: HeadEpoch
      /** What the head has done. */
      report: LayerReport
    }
  | {
      /**
       * Deletes snapshots, all or none. Rejected if one is locked or attached. Their names are free
       * immediately, and their space once their layers have been merged.
       */
      type: 'delete_snapshots'
      /** Each snapshot with its volume. */
      snapshots: Array<[VolumeId, SnapshotId]>
    }
  | {
      /**
       * Discards the changes of a detached volume since its last snapshot, and continues from the
       * given one. Later snapshots stay.
       */
      type: 'rollback_volume'
      /** The volume to roll back. */
      volume: VolumeId
      /** One of its snapshots. */
      snapshot: SnapshotId
    }
  | {
      /** Creates writable volumes from a snapshot, all or none. */
      type: 'clone_snapshot'
      /** The volume that owns the snapshot. */
      volume: VolumeId
      /** The snapshot to clone. */
      snapshot: SnapshotId
      /** The name of each clone, which no active volume has. */
      names: Array<string>
      /** The policy of the clones; by default that of `volume`. */
      policy: PolicyId | null
      /** The labels of each clone. */
      labels: { [key in string]: string }
      /** How the clones differ from the snapshot. */
      options?: CloneOptions
    }
  | {
      /** Starts copying the parent's blocks into a clone, which then has no parent. Idempotent. */
      type: 'flatten_volume'
      /** The clone. */
      volume: VolumeId
    }
  | {
      /** Creates the reader through which a peer attaches or exports a snapshot. Idempotent. */
      type: 'open_snapshot'
      /** The volume that owns the snapshot. */
      volume: VolumeId
      /** The snapshot to read. */
      snapshot: SnapshotId
      /** The peer that will attach it. */
      peer: PeerId
    }
  | {
      /** Reports that disks have purged a dropped layer. Idempotent. */
      type: 'layer_purged'
      /** The volume that dropped the layer. */
      volume: VolumeId
      /** The dropped layer. */
      layer: LayerId
      /** The disks that no longer hold any of its blocks. */
      disks: Array<DiskId>
    }
  | {
      /** Replaces the snapshot schedules of a volume. */
      type: 'set_schedules'
      /** The volume to take snapshots of. */
      volume: VolumeId
      /** The snapshot schedules of the volume: at most 8, by ascending interval. */
      schedules: Array<ScheduleRecord>
    }
  | {
      /**
       * Allows or forbids several attachments at once (`docs/internals/shared-volumes.md`). Forbidding
       * them is rejected while there are several.
       */
      type: 'set_shared'
      /** The volume to change. */
      volume: VolumeId
      /** Whether several peers may attach it. */
      shared: boolean
    }
  | {
      /** Records that the forwarder of an attachment starts or has stopped, and increments its epoch. */
      type: 'set_forwarder'
      /** The attached volume. */
      volume: VolumeId
      /** The generation of the attachment. */
      generation: number
      /** The current forwarder epoch, for compare-and-set; 0 before the first start. */
      expected: number
      /** Whether the forwarder starts. */
      is_running: boolean
    }
  | {
      /**
       * Ends an attachment by force and deletes its exports. The volume lists it in `fencing` until
       * none of its writes can land any more. From level 5, a fence that the operator has not ordered
       * usually only suspends the attachment's forwarder.
       */
      type: 'fence_attachment'
      /** The attached volume. */
      volume: VolumeId
      /** The generation of the attachment. */
      generation: number
      /** The leader rejects `lease_over` while the peer's lease may be valid. */
      reason: FenceReason
      /** The head that asks, which must be the current one. It is absent for the operator. */
      head_epoch: HeadEpoch | null
    }
  | {
      /** Records that no write of some fenced attachments can land any more. */
      type: 'confirm_fences'
      /** The volume of the head. */
      volume: VolumeId
      /** The current head, which is active in all PGs and has no such write left. */
      head_epoch: HeadEpoch
      /** The generations of the attachments. */
      generations: Array<number>
    }
  | {
      /**
       * Moves a volume to another policy while it is in use. Its current policy cancels a move that has
       * not begun to copy. Idempotent.
       */
      type: 'convert_volume'
      /** A volume without snapshots or a parent. */
      volume: VolumeId
      /** The new policy. */
      policy: PolicyId
    }
  | {
      /** Records that a join was abandoned, which delays the next one on that disk. */
      type: 'record_failed_join'
      /** The disk that lacked space or a reachable source. */
      disk: DiskId
    }
  | {
      /**
       * Records whether a peer is cut off from a disk that other peers reach. Idempotent. Only the
       * leader may propose it.
       */
      type: 'set_cut_off'
      /** The peer that reports the disk as unreachable. */
      peer: PeerId
      /** The disk. */
      disk: DiskId
      /** Whether the condition begins or ends. */
      is_cut_off: boolean
    }
  | {
      /**
       * Records that a drive's prediction of its own failure has been acted on, so that the disk is
       * not drained a second time. Idempotent.
       */
      type: 'mark_disk_failing'
      /** The disk whose drive predicts its failure. */
      disk: DiskId
    }
  | {
      /**
       * Commits the time while a majority of the clocks agrees with it, and resumes expiry. Only the
       * leader may propose it.
       */
      type: 'confirm_time'
    }
  | {
      /**
       * Commits the time while no majority agrees with it, and suspends expiry. Only the leader may
       * propose it.
       */
      type: 'suspend_expiry'
      /** The last cluster time that a majority confirmed. */
      confirmed_ms: number
    }
  | {
      /**
       * Corrects (steps) the cluster time, and lets snapshots and locks expire again
       * (`docs/internals/time.md`).
       */
      type: 'step_time'
      /** Decides which deadlines move with the time. */
      kind: StepKind
      /** The size of the step. Only a correction may be negative. */
      by_ms: number
      /** The number of steps so far, for compare-and-set. */
      expected: number
    }
  | {
      /**
       * Moves a volume to the recycle bin for `volume_retention_ms`, and renames it to `NAME~ID`. Its
       * job pauses. It is rejected when `delete_volume` would be, and equals it if the retention is 0.
       */
      type: 'recycle_volume'
      /** The volume to delete. */
      volume: VolumeId
    }
  | {
      /** Takes a volume out of the recycle bin, with its snapshots and schedules. */
      type: 'restore_volume'
      /** A volume in the bin. */
      volume: VolumeId
      /** A name that no active volume has. */
      name: string
      /** The labels that replace the volume's. */
      labels: { [key in string]: string }
    }
  | {
      /** Applies `delete_volume` to a volume in the recycle bin. */
      type: 'purge_volume'
      /** A volume in the bin. */
      volume: VolumeId
      /** The time of its deletion in ms, for compare-and-set. */
      expected: number
    }
  | {
      /**
       * Applies `delete_volume` to a volume in the recycle bin, or to a clone that has an expiry.
       * Rejected until the expiry time has reached the volume's expiry.
       */
      type: 'expire_volume'
      /** A volume in the bin, or a clone. */
      volume: VolumeId
    }
  | {
      /** Protects a volume from deletion, or ends the protection. */
      type: 'set_protected'
      /** The volume to change. */
      volume: VolumeId
      /** Whether deleting it is rejected. */
      protected: boolean
    }
  | {
      /**
       * Adds reports of API requests to the history. The report of an outcome replaces that of the
       * request's start.
       */
      type: 'record_requests'
      /** The reports, oldest first. */
      requests: Array<RequestReport>
    }
  | {
      /** Replaces the I/O limits of a volume. */
      type: 'set_volume_limits'
      /** The volume to change. */
      volume: VolumeId
      /** The new I/O limits of the volume. Where one is missing, that of the policy applies. */
      limits: IoLimits
    }
  | {
      /** Replaces the I/O limits that a policy gives to each of its volumes. */
      type: 'set_policy_limits'
      /** The policy to change. */
      policy: PolicyId
      /** The new defaults. */
      limits: IoLimits
    }
  | {
      /** Gives up all data of PGs that have no replica left, with the operator's consent (rule 40). */
      type: 'pg_abandon'
      /** Each PG with its current epoch, and the disk on which it is to restart. */
      items: Array<JoinItem>
    }
  | {
      /** Restarts an abandoned PG on the disk that has dropped whatever it held of it (rule 40). */
      type: 'pg_restart'
      /** The PG, the disk, and the epoch in which the disk was emptied. */
      item: JoinItem
    }
  | {
      /**
       * Lets the blocks that were lost with abandoned PGs read as if they had never been written.
       * Idempotent.
       */
      type: 'clear_loss'
      /** The volume. The losses of the deleted volumes that it descends from are cleared too. */
      volume: VolumeId
    }
  | {
      /** Pauses or resumes a background task. A pause of a sweep that has no work changes nothing. */
      type: 'pause_task'
      /** The background task to pause or resume. */
      task: PausableTask
      /** Whether it is paused from now on. */
      is_paused: boolean
    }
  | {
      /** Abandons a background task. It succeeds if the task has already ended. */
      type: 'cancel_task'
      /** The background task to abandon. */
      task: CancellableTask
    }
  | {
      /** Adds a remote cluster, or replaces the one of that name. */
      type: 'set_remote'
      /** The remote cluster's name, addresses and credentials. */
      remote: RemoteRecord
    }
  | {
      /** Removes a remote cluster. Idempotent. */
      type: 'remove_remote'
      /** The name of the remote. */
      name: string
    }
  | {
      /** Creates one side of a mirror. */
      type: 'create_mirror'
      /** A name that no mirror has. */
      name: string
      /** The ID that both sides use for the mirror. The first primary draws it at random. */
      key: string
      /** The cluster of the other side. */
      partner: string
      /** The name of the cluster on the other side. */
      partner_name: string
      /** This side's role in the mirror, and its volumes. */
      volumes: MirrorVolumes
      /** The settings of this side. */
      settings: MirrorSettings
    }
  | {
      /** Applies one step to a mirror (`docs/internals/mirrors.md`). */
      type: 'change_mirror'
      /** The key of the mirror. */
      key: string
      /** The step to apply, such as the start or the end of a recovery point. */
      change: MirrorStep
    }
  | {
      /** Adds a backup target, or replaces the one of that name. */
      type: 'set_backup_target'
      /** The target's name, location and credentials. */
      target: BackupTargetRecord
    }
  | {
      /** Removes a backup target that no schedule, backup or restore uses. Idempotent. */
      type: 'remove_backup_target'
      /** The name of the target. */
      name: string
    }
  | {
      /** Applies one step to the backup job of a volume and a target. */
      type: 'change_backup'
      /** The volume. */
      volume: VolumeId
      /** The name of the target. */
      target: string
      /** The step. */
      change: BackupStep
    }
  | {
      /** Creates a volume that cannot be used until a backup has been restored into it. */
      type: 'start_restore'
      /** The volume. */
      volume: VolumeCopy
      /** The backup. */
      source: RestoreSource
      /** The volume and the snapshot of which the new volume is a clone. Otherwise it is empty. */
      origin?: [VolumeId, SnapshotId] | null
    }
  | {
      /** Applies one step to a restore. */
      type: 'change_restore'
      /** The volume that is being restored. */
      volume: VolumeId
      /** The step. */
      change: RestoreStep
    }
  | {
      /**
       * Moves a volume to the recycle bin. Its snapshots outlive it, except for scheduled ones. They
       * can be cloned and deleted. The record is retained after its purge, until the last one is gone.
       */
      type: 'recycle_keeping_snapshots'
      /** The volume to delete. */
      volume: VolumeId
    }
  | {
      /** Changes some labels of a volume or of one of its snapshots, and leaves the others unchanged. */
      type: 'set_labels'
      /** The volume to label, or the owner of the snapshot. */
      volume: VolumeId
      /** The snapshot to label instead of the volume. */
      snapshot: SnapshotId | null
      /** The new value of each key. An absent value removes the label. */
      changes: { [key in string]: string | null }
    }
  | {
      /** Adds a recipient of alerts. */
      type: 'add_alert_target'
      /** The target, with a name that no other has. */
      target: AlertTargetRecord
    }
  | {
      /** Removes a recipient of alerts, and drops the deliveries that are pending for it. */
      type: 'remove_alert_target'
      /** The name of the target. */
      name: string
    }
  | {
      /** Replaces the time for which the alerts of one health code are silenced. */
      type: 'silence_alerts'
      /** The health code, or `None` for the silence that covers all codes. */
      code: string | null
      /** The duration in ms; 0 ends the silence. */
      for_ms: number
      /** The operator's note. */
      reason: string
    }
  | {
      /** Replaces the active alerts, and queues the notification that announces the difference. */
      type: 'record_alerts'
      /** The current revision of the alerts, for compare-and-set. */
      expected: number
      /** The new active alerts. */
      active: Array<AlertRecord>
      /** The message for the alert targets, or `None` if the change needs no announcement. */
      notification: AlertNotification | null
    }
  | {
      /** Records the result of an attempt to deliver a notification. */
      type: 'record_alert_delivery'
      /** The name of the target. */
      target: string
      /** The ID of the notification, which need not be retained. */
      notification: string
      /** Why the attempt failed, or `None` if it succeeded. */
      failure: string | null
    }
  | {
      /** Records the model and serial number of the drive that holds a disk. */
      type: 'set_drive'
      /** The disk and its drive. */
      drive: DriveRecord
    }
  | {
      /** Sets or removes the address at which a peer accepts iSCSI initiators. Idempotent. */
      type: 'set_portal'
      /** The peer. */
      peer: PeerId
      /** An IP address and a port. `None` removes a portal that no target uses. */
      address: string | null
    }
  | {
      /** Records whether a peer listens at its portal. */
      type: 'report_portal'
      /** The peer. */
      peer: PeerId
      /** The current address of the portal, for compare-and-set. */
      address: string
      /** The result. */
      report: PortalReport
    }
  | {
      /** Adds an iSCSI host. Its name and its initiators must be unused. */
      type: 'create_host'
      /** The host. */
      host: HostRecord
    }
  | {
      /** Changes an iSCSI host. An absent field is left unchanged. */
      type: 'update_host'
      /** The name of the host. */
      name: string
      /** Replaces all initiators. */
      initiators: Array<string> | null
      /** Replaces all networks. */
      networks: Array<string> | null
      /** Replaces the CHAP secrets. */
      chap: HostChap | null
      /** Whether the host needs no authentication any more. */
      remove_chap: boolean
    }
  | {
      /** Removes an iSCSI host that no target lists. */
      type: 'delete_host'
      /** The name of the host. */
      name: string
    }
  | {
      /** Gives a peer its copy of a host's CHAP secrets, unless it has one. */
      type: 'add_host_secrets'
      /** The name of the host. */
      name: string
      /** The ID of the current secrets, for compare-and-set. */
      id: string
      /** The CHAP secrets, encrypted for one peer. */
      copy: SealedSecrets
    }
  | {
      /** Exports a volume over iSCSI, and makes it shared. Only its gateways can attach it from then on. */
      type: 'create_target'
      /** A volume without attachments. */
      volume: VolumeId
      /** The iSCSI name, which must be unused. */
      name: string
      /** The gateways, which must have portals. */
      peers: Array<PeerId>
      /** The hosts that may log in. */
      access: Array<HostAccess>
    }
  | {
      /** Changes an iSCSI target, and ends the attachments of the peers that no longer serve it. */
      type: 'update_target'
      /** The volume of the target. */
      volume: VolumeId
      /** New gateways, which must have portals. */
      add_peers: Array<PeerId>
      /** The gateways to remove. */
      remove_peers: Array<PeerId>
      /** The hosts to add or to change. */
      grant: Array<HostAccess>
      /** The names of the hosts to remove. */
      revoke: Array<string>
      /** Whether the gateways serve the target. `None` leaves that unchanged. */
      is_enabled: boolean | null
    }
  | {
      /** Deletes an iSCSI target with its reservations, and ends the attachments of its gateways. */
      type: 'delete_target'
      /** The volume of the target. */
      volume: VolumeId
    }
  | {
      /** Attaches the volume of an enabled iSCSI target to one of its gateways. Idempotent. */
      type: 'attach_gateway'
      /** The volume of the target. */
      volume: VolumeId
      /** The gateway. */
      peer: PeerId
    }
  | {
      /** Replaces the unit record of an iSCSI target, which holds its SCSI reservations. */
      type: 'commit_unit'
      /** The volume of the target. */
      volume: VolumeId
      /** The current revision, for compare-and-set. */
      expected: number
      /** The gateway's request and the current head, or `None` if the operator clears the record. */
      author: UnitAuthor | null
      /** The new record. */
      record: Array<number>
    }
  | {
      /** Creates a share or an NVMe export. Only its owner can attach the volume from then on. */
      type: 'create_service'
      /** A volume that is neither attached nor shared. */
      volume: VolumeId
      /** A random number that identifies the service. */
      identity: string
      /** The settings, with an address or an NQN that no other service has. */
      settings: ServiceSettings
    }
  | {
      /**
       * Replaces the settings of a service. It loses its owner if it is disabled, or if that peer is
       * no longer a candidate.
       */
      type: 'update_service'
      /** The service. */
      id: number
      /** The current revision, for compare-and-set. */
      expected: number
      /** The new settings, for the same protocol. */
      settings: ServiceSettings
    }
  | {
      /** Deletes a service whose volume is detached, or has become a share. The volume is kept. */
      type: 'delete_service'
      /** The service. */
      id: number
    }
  | {
      /** Makes a candidate the owner of an enabled service. */
      type: 'assign_service'
      /** The service. */
      id: number
      /** The current epoch, for compare-and-set. */
      expected: number
      /** The new owner. */
      owner: PeerId
    }
  | {
      /** Replaces what a candidate peer reports about its state for a floating service. */
      type: 'report_service'
      /** The service. */
      id: number
      /** The status that one candidate peer reports for the service. */
      report: ServiceReport
    }
  | {
      /** Sets whether the stores compress a volume's cold data. What is compressed already stays so. */
      type: 'set_volume_compression'
      /** The volume to change. */
      volume: VolumeId
      /** The new setting. */
      is_compressed: boolean
    }
  | {
      /** Sets whether the volumes that are created with a policy from now on are compressed. */
      type: 'set_policy_compression'
      /** The policy to change. */
      policy: PolicyId
      /** The new default. */
      compresses: boolean
    }
  | {
      /** Makes the stores compress the data of a compressed volume without waiting for it to be cold. */
      type: 'pack_volume'
      /** The volume to pack. */
      volume: VolumeId
    }
  | {
      /**
       * Creates the cluster key, or begins its rotation, which revokes the join tokens.
       * Idempotent.
       */
      type: 'set_cluster_key'
      /** The ID of a new key, which the proposing peer stores. */
      id: string
      /** The current key, for compare-and-set. */
      expected: string | null
      /** Every cluster key that wraps the key of a volume or a disk, wrapped by the new one. */
      previous: Array<WrappedKey>
    }
  | {
      /** Records whether a peer stores the current cluster key. Idempotent. */
      type: 'hold_cluster_key'
      /** The peer. */
      peer: PeerId
      /** The key. The command changes nothing if another one is current. */
      id: string
      /** Whether the peer has the key. False reports that it has lost it. */
      is_held: boolean
    }
  | {
      /** Replaces wrapped keys, and retires the previous cluster keys that then wrap nothing. Idempotent. */
      type: 'rewrap_keys'
      /** The keys, each wrapped by the current cluster key. */
      keys: Array<WrappedKey>
    }
  | {
      /** Encrypts a volume with a new key while it is in use, by a conversion. Idempotent. */
      type: 'rekey_volume'
      /** A volume without snapshots or a parent. */
      volume: VolumeId
      /** The new key. */
      key: WrappedKey
    }
  | {
      /** Sets the share of a busy disk that a volume gets. */
      type: 'set_volume_weight'
      /** The volume to change. */
      volume: VolumeId
      /** The volume's share of busy disks: from 1 to 1000, or absent for the default of 100. */
      weight: number | null
    }
  | {
      /** Makes a volume thick, which needs a confirmed plan, or thin. Idempotent. */
      type: 'set_thick'
      /** The volume to change. */
      volume: VolumeId
      /** Whether the stores reserve space for all of its blocks. */
      is_thick: boolean
    }
  | {
      /**
       * Makes the stores reserve space for a minute, for a change of a thick volume that was
       * rejected because that space was not reserved yet.
       */
      type: 'plan_reservation'
      /** The volume that is about to change. */
      volume: VolumeId
      /** What to reserve; absent to withdraw the plan. */
      need: SpaceNeed | null
      /** Whether the stores have confirmed an earlier plan for the same need. */
      is_confirmed: boolean
    }
  | {
      /** Records that a peer has rejected a command because its handler panicked. */
      type: 'record_failed_command'
      /** The command and its failure. */
      failure: CommandFailure
    }
  | {
      /** Reserves a name for its owner, because clients are about to lose it by force. */
      type: 'hold_name'
      /** The name and its owner. */
      claim: NameClaim
    }
  | {
      /** Ends the holds that keep a name from a new owner. Idempotent. */
      type: 'reuse_name'
      /** The name and its new owner. */
      claim: NameClaim
    }
  | {
      /** Records that a backup is damaged, or that it has been repaired or deleted. Idempotent. */
      type: 'mark_backup'
      /** The backup. */
      backup: DamagedBackup
      /** Whether it is damaged. */
      is_damaged: boolean
    }
  | {
      /** Applies one step to the periodic verification of a backup target. */
      type: 'change_verification'
      /** The name of the target. */
      target: string
      /** The step. */
      change: VerifyStep
    }
  | {
      /** Reserves a detached volume until a backup has been restored into it or a new snapshot of it. */
      type: 'start_restore_in_place'
      /** The volume. */
      volume: VolumeId
      /** The backup. */
      source: RestoreSource
      /** The snapshots that the restore takes. */
      in_place: InPlaceRestore
    }
  | {
      /** Replaces or deletes documents, if all of them have the expected versions. */
      type: 'write_documents'
      /** The changes, each of another document. */
      writes: Array<DocumentWrite>
    }
  | {
      /** Gives a disk that is down, or whose peer is, to the peer that now has it (rule 48). Idempotent. */
      type: 'adopt_disk'
      /** The disk. */
      disk: DiskId
      /** The UUID of the store on it. */
      store: string
      /** The new owner. */
      peer: PeerId
      /** The path of the disk on its new peer. */
      path: string
    }
  | {
      /** Replaces the list of the excluded peers. Only the leader may propose it. */
      type: 'set_exclusions'
      /** The new list. */
      exclusions: Array<Exclusion>
    }
  | {
      /** Chooses the zone that continues when the link between two equally able zones fails. */
      type: 'set_preferred_zone'
      /** The name of the zone, or none. */
      zone: string | null
    }
  | {
      /** Reduces the size of a volume that is not in use. The caller must have found no data beyond it. */
      type: 'shrink_volume'
      /** The volume to shrink. */
      volume: VolumeId
      /** The new size. No snapshot of the volume may be larger, and neither may its parent. */
      size_bytes: number
      /** The generation of the volume when the caller's check ended, for compare-and-set. */
      generation: number
    }
  | {
      /** Extends the life of a token of the remote API, at most to the end of its parent's. */
      type: 'renew_api_token'
      /** The name of the token. */
      name: string
      /** The new end, as a cluster time. An earlier one than the current end changes nothing. */
      expires_ms: number
    }
  | {
      /** Sets or removes the tie-breaker of two voters, and begins a new generation. */
      type: 'set_tie_breaker'
      /** The tie-breaker, which may be the current one. */
      breaker: TieBreakerRecord | null
      /** The number of the current generation, or 0 without a tie-breaker, for compare-and-set. */
      expected: number
    }
  | {
      /** Lets the other of two voters continue alone without a claim. Idempotent. */
      type: 'concede_tie_break'
      /** The voter that is shutting down. */
      peer: PeerId
    }
  | {
      /** Begins a rotation of the authority. Rejected while another one is in progress. */
      type: 'announce_authority'
      /** The public key of the next authority. The proposing peer has its secret key. */
      key: string
      /** The new authority's self-signed certificate for the remote API, in PEM format. */
      ca: string
    }
  | {
      /** Records whether a peer stores the key of the next authority. Idempotent. */
      type: 'hold_next_authority'
      /** The peer. */
      peer: PeerId
      /** The key. The command has no effect unless it is that of the next authority. */
      key: string
      /** Whether the peer stores it. */
      is_held: boolean
    }
  | {
      /**
       * Finishes a rotation of the authority, and revokes the join tokens. Rejected unless a majority of
       * the voters stores the key.
       */
      type: 'switch_authority'
      /** The key of the next authority, for compare-and-set. */
      key: string
      /** The replacement of every encrypted credential in the state. */
      resealed: Array<Resealed>
      /** The endpoints with their new certificates. Any other endpoint loses its certificate. */
      endpoints: Array<ApiEndpointRecord>
    }
  | {
      /** Cancels a rotation of the authority. */
      type: 'withdraw_authority'
      /** The key of the next authority, for compare-and-set. */
      key: string
    }
  | {
      /** Sets whether a volume's reads use the cache of the peer that runs its head. */
      type: 'set_volume_cache'
      /** The volume to change. */
      volume: VolumeId
      /** The new setting. */
      is_cached: boolean
    }
  | {
      /** Sets whether the volumes that are created with a policy from now on use read caches. */
      type: 'set_policy_cache'
      /** The policy to change. */
      policy: PolicyId
      /** The new default. */
      caches: boolean
    }
  | {
      /**
       * Changes the grants of a restricted client, and fences each of its attachments on which it then
       * has lower rights. Idempotent.
       */
      type: 'change_grants'
      /** The restricted client. */
      peer: PeerId
      /** Each replaces a grant of the same scope. */
      add: Array<GrantRecord>
      /** The scopes of the grants to withdraw. */
      remove: Array<GrantScope>
    }
  | {
      /**
       * Applies several commands in order, or none if one is rejected. Its result is that of the last
       * one that has created volumes or a policy. Without one, it is from level 5 on that of the last
       * command that has a result.
       */
      type: 'batch'
      /**
       * The commands to apply together. After a creation, the ID 0 stands for each object that
       * it has created, also as the name of a document.
       */
      commands: BatchedCommands
      /** What the proposer has read. The batch is rejected as stale if any of that has changed. */
      guard?: ReadGuard | null
    }
  | {
      /**
       * Starts a new branch of the cluster's history when one of two voters continues alone, so that
       * a split brain can be detected. Only that voter may append it.
       */
      type: 'begin_branch'
      /** The voter that continues. */
      peer: PeerId
      /** The wall clock of `peer`, in ms since the Unix epoch. It only orders rival branches. */
      wall_ms: number
    }
  | {
      /** Corrects the class of a disk. The disk keeps its replicas until the leader moves them. */
      type: 'set_disk_class'
      /** The disk to change. */
      disk: DiskId
      /** The new class. */
      class: DiskClass
    }
  | {
      /** Lets a peer that has rebuilt its lost Raft log become a voter again. Idempotent. */
      type: 'restore_vote'
      /** The peer that has rebuilt its log. */
      peer: PeerId
    }
  | {
      /**
       * Records that the replicas of some blocks differ while nothing shows which one is right, or that
       * this has ended. Idempotent. Blocks beyond the limit are not recorded.
       */
      type: 'mark_disputed'
      /** The volume that owns the layer. */
      volume: VolumeId
      /** The layer that holds the blocks. */
      layer: LayerId
      /** The blocks. */
      ranges: Array<BlockRange>
      /** Whether they are disputed now. */
      is_disputed: boolean
    }
  | {
      /**
       * Gives detached clones the content of a snapshot of their source, all or none. A clone grows to
       * the size of that snapshot. Rejected if one is protected, or has snapshots of its own.
       */
      type: 'reset_clones'
      /** Each clone with its new parent, which may also be its present one. */
      clones: Array<[VolumeId, SnapshotId]>
    }
  | {
      /** Sets or removes the time from which `expire_volume` may purge a clone. */
      type: 'set_clone_expiry'
      /** The clone. */
      volume: VolumeId
      /** Its remaining lifetime; absent if it never expires. */
      keep_ms: number | null
    }
  | {
      /** Renames a snapshot. Rejected if it is locked, attached, or held by a backup or a mirror. */
      type: 'rename_snapshot'
      /** The volume that owns the snapshot. */
      volume: VolumeId
      /** The snapshot to rename. */
      snapshot: SnapshotId
      /** The new name, which no other snapshot of the volume has. */
      name: string
    }
  | {
      /** Sets or removes the expiry of a snapshot, which then belongs to no schedule. */
      type: 'set_snapshot_expiry'
      /** The volume that owns the snapshot. */
      volume: VolumeId
      /** The snapshot to change. */
      snapshot: SnapshotId
      /** Its remaining lifetime; absent if it never expires. */
      keep_ms: number | null
    }
  | {
      /** Locks a snapshot. A lock that ends later stays as it is. */
      type: 'lock_snapshot'
      /** The volume that owns the snapshot. */
      volume: VolumeId
      /** The snapshot to lock. */
      snapshot: SnapshotId
      /** The time from now for which it cannot be deleted. */
      lock_ms: number
    }

/** A compare-and-set of one document. */
export type DocumentWrite = {
  /** The key of the document, as `COLLECTION/NAME`. */
  key: string
  /** The current version, or 0 if the document must not exist. */
  expected: number
  /** The volume together with whose record the document is deleted. */
  volume: VolumeId | null
  /** The new content, of at most 64 KiB; absent to delete the document. */
  body: string | null
}

/** The disk or the peer that an eviction removes from in-sync sets. */
export type EvictionTarget = { disk: DiskId } | { peer: PeerId }

/** The validation rule that a command violates. */
export type Fault =
  | 'name'
  | 'text'
  | 'address'
  | 'size'
  | 'block_size'
  | 'shrink'
  | 'weight'
  | 'redundancy'
  | 'min_in_sync'
  | 'pg_count'
  | 'extent_blocks'
  | 'count'
  | 'duplicate'
  | 'unknown_disk'
  | 'disk_out'
  | 'wrong_class'
  | 'wrong_label'
  | 'same_domain'
  | 'loses_in_sync'
  | 'algorithm'
  | 'order'
  | 'basis'
  | 'deleting'
  | 'state'
  | 'unsupported'
  | 'witness'
  | 'client'
  | 'shared'
  | 'lease'
  | 'ranges'
  | 'read_only'
  | 'no_parent'
  | 'schedule'
  | 'scheme'
  | 'layered'
  | 'held'
  | 'converting'
  | 'step'
  | 'extent_mismatch'
  | 'protected'
  | 'recycled'
  | 'not_recycled'
  | 'not_expired'
  | 'iscsi_name'
  | 'network'
  | 'socket_address'
  | 'iscsi_target'
  | 'wrapper'
  | 'service'
  | 'nqn'
  | 'nqn_restricted'
  | 'internal'
  | 'restricted'
  | 'trusted'
  | 'read_only_grant'

/** The reason why an attachment is fenced. */
export type FenceReason = 'ordered' | 'lease_over' | 'unresponsive'

/** The splits that the replicas on one disk are stored under, which it reports after a cluster recovery. */
export type HeldLayers = {
  /** Unused, and empty. The frozen layout of the report has it. */
  live: Array<[VolumeId, LayerId]>
  /** Unused, and empty, like `live`. */
  deleted: Array<[VolumeId, LayerId]>
  /** How often each PG that has an epoch on the disk has split there. */
  splits: Array<[PgId, number]>
}

/**
 * A store's report on its replica of one PG. After a cluster recovery, each store sends these
 * before it serves I/O (docs/internals/protocol.md, rule 32).
 */
export type HeldReplica = {
  /** The PG that the replica belongs to. */
  pg: PgId
  /**
   * The newest epoch in which the replica was used as in sync. It holds every write acknowledged
   * in that epoch or earlier.
   */
  until: PgEpoch
  /** The newest stamp of any block in the replica; `PgEpoch::ZERO` if it is empty. */
  newest: PgEpoch
  /** Whether a resync into the replica was interrupted, so it holds a mix of old and new blocks. */
  is_part: boolean
}

/** A report that one resync has finished. */
export type InSyncItem = {
  /** The PG that was joined. */
  pg: PgId
  /** The joining member. */
  disk: DiskId
  /** The joining epoch of the resync. */
  join_at: PgEpoch
  /** The member that the data was copied from, which must still be in sync. */
  source: DiskId
}

/** The temporary export through which a job writes to a volume that nothing else may attach. */
export type JobExport = {
  /** The peer that writes. Any other peer's attachment is fenced. */
  peer: PeerId
  /** Where it connects. */
  endpoint: ExportEndpoint
  /** The transfer that owns the export. */
  transfer: string
}

/** A request to start one resync. */
export type JoinItem = {
  /** The PG to join. */
  pg: PgId
  /** A member of the PG that is not in sync. */
  disk: DiskId
  /** The current PG epoch, for compare-and-set. */
  expected: PgEpoch
}

/** A head's report about the layers of its volume. */
export type LayerReport =
  | {
      kind: 'cut'
      /** The group of the snapshot. */
      group: SnapshotId
    }
  | {
      kind: 'held'
      /** The group of the snapshot. */
      group: SnapshotId
    }
  | {
      kind: 'missed'
      /** The group of the snapshot. */
      group: SnapshotId
    }
  | {
      kind: 'merged'
      /** The layer that is now empty. */
      upper: LayerId
      /** The layer beneath the merged one, which has received its blocks. */
      lower: LayerId
    }
  | {
      kind: 'flattened'
      /** The root layer. A change of policy replaces it. */
      root: LayerId
    }
  | {
      kind: 'progress'
      /** How far it has come. */
      progress: SweepProgress
    }
  | {
      kind: 'drained'
      /** The chain epoch under which the head holds new requests. */
      epoch: ChainEpoch
    }
  | {
      kind: 'reversed'
      /** The top layer, which differs between the two. */
      top: LayerId
    }
  | {
      kind: 'wanted'
      /** The first of those bytes. */
      offset: number
      /** Their number. */
      length: number
    }

/** A change of one side of a mirror. `revision` identifies an attempt to receive. */
export type MirrorStep =
  | {
      step: 'configure'
      /** The new settings. */
      settings: MirrorSettings
    }
  | { step: 'request' }
  | {
      step: 'report'
      /** The new status. */
      status: JobStatus
    }
  | {
      step: 'cut'
      /** A random ID. */
      id: string
      /** The name of the snapshots. */
      name: string
    }
  | {
      step: 'meet'
      /** The other side's role, term and recovery points. */
      theirs: MirrorSummary
    }
  | {
      step: 'begin'
      /** The revision that the sender has seen. The new attempt has the next one. */
      revision: number
      /** The sender's term. */
      term: number
      /** The point from which the differences are sent. A full copy has none. */
      from: string | null
      /** The recovery point to receive. */
      point: RecoveryPoint
      /** The size of each snapshot in bytes. Smaller volumes grow. */
      sizes: Array<number>
    }
  | {
      step: 'open'
      /** The revision that identifies this attempt to receive. */
      revision: number
      /** The index of the volume within the mirror. */
      index: number
      /** The temporary export through which the received data is written. */
      export: JobExport
    }
  | {
      step: 'advance'
      /** The revision that identifies this attempt to receive. */
      revision: number
      /** The index of the volume within the mirror. */
      index: number
      /** The byte from which to resume; absent if the volume is complete. */
      offset: number | null
    }
  | {
      step: 'commit'
      /** The revision that identifies this attempt to receive. */
      revision: number
      /** The name of the snapshots. */
      name: string
    }
  | { step: 'demote' }
  | {
      step: 'promote'
      /** Whether to proceed although the other side has not handed over. */
      force: boolean
    }
  | { step: 'resync' }
  | { step: 'delete' }
  | {
      step: 'abandon'
      /** Whether it also gives up its base, after which the next point is a full copy. */
      drops_base: boolean
    }

/** What the two sides report to each other when they meet. */
export type MirrorSummary = {
  /** The side's role. */
  role: MirrorRole
  /** The number of promotions that it knows of. */
  term: number
  /** The recovery point on which this side's next transfer builds. */
  base: string | null
  /** The point that it is sending. */
  current: string | null
}

/** The volumes of a new mirror, which decide its role. */
export type MirrorVolumes =
  | {
      role: 'primary'
      /** The existing volumes to mirror. */
      volumes: Array<VolumeId>
    }
  | {
      role: 'secondary'
      /** The volumes to create as copies. */
      volumes: Array<VolumeCopy>
    }

/** A disk that is about to be added. */
export type NewDisk = {
  /** The owning peer, which must not be a witness. */
  peer: PeerId
  /** The UUID in the store's superblock. */
  store: string
  /** The path on the owning peer. */
  path: string
  /** The capacity, which must be greater than the reserve. */
  size_bytes: number
  /** The type of storage. */
  class: DiskClass
  /** The relative share of data, at most 2^31. Nothing is placed on a disk of weight 0. */
  weight: number
  /** Space that is kept free for deletes, folds and metadata. */
  reserve_bytes: number
  /** The key with which the store is encrypted, if any. */
  key?: WrappedKey | null
}

/** A peer that is about to be admitted. */
export type NewPeer = {
  /** The name of the peer, which must be unique within the cluster. */
  name: string
  /** The peer's Ed25519 identity, which must be unique within the cluster. */
  public_key: string
  /** Between 1 and 16 addresses. */
  addresses: Array<Address>
  /** The rack and the zone of the peer. */
  domains: Domains
  /** Whether the peer is a witness, which may vote but has no disks. */
  witness: boolean
  /** Whether the peer is a client, which attaches volumes but has no disks and never votes. */
  client: boolean
}

/** A policy that is about to be created. */
export type NewPolicyRecord = {
  /** The name of the policy, which must be unique within the cluster. */
  name: string
  /** The number of replicas or shards. */
  redundancy: Redundancy
  /** The level at which the members of a PG are separated. */
  failure_domain: FailureDomain
  /** If set, only disks of this class may be members. */
  class: DiskClass | null
  /** The number of in-sync members that a write requires, from 1 or k to the width. */
  min_in_sync: number
  /** The read mode of heads. */
  reads: ReadMode
  /** The extent size in 4 KiB blocks: a multiple of 32, at most 65,536. */
  blocks_per_extent: number
  /** The number of PGs: a power of two, at most 262,144. */
  pg_count: number
  /** The version of the placement algorithm. */
  algorithm_version: number
}

/** A snapshot to take. */
export type NewSnapshot = {
  /** An active volume. */
  volume: VolumeId
  /** A name that none of the volume's snapshots has. */
  name: string
  /** Drawn at random by the proposer, or taken from the stream that was received. */
  identity: string
  /** The labels of the snapshot: at most 32, as for a volume. */
  labels?: { [key in string]: string }
}

/** The outcome of a command, in the form that the control process receives. */
export type Outcome = { applied: Applied } | { rejected: Rejection }

/** A background task that can be paused. The rebalance has its own settings, in `Movement`. */
export type PausableTask =
  | {
      kind: 'merge'
      /** The volume, which may be retained. */
      volume: VolumeId
    }
  | {
      kind: 'copy'
      /** The volume. */
      volume: VolumeId
    }
  | { kind: 'rebuild' }
  | {
      kind: 'scrub'
      /** The disk. */
      disk: DiskId
    }

/** Identifies a placement group (PG): the extents of one policy that share an ordered member list. */
export type PgId = {
  /** The policy that the PG belongs to. */
  policy: PolicyId
  /** Position in the policy's PG table. */
  index: number
}

/** The new member list of one PG. */
export type PgMembers = {
  /** The index of the PG within its policy. */
  index: number
  /** The members that the PG should have. */
  members: Array<DiskId>
  /**
   * Current members that keep serving until their replacements are in sync. A later change drops
   * them.
   */
  leaving: Array<DiskId>
}

/** The reason why a change of one PG was refused. */
export type PgRefused =
  | { reason: 'unknown' }
  | {
      reason: 'stale'
      /** The current PG epoch. */
      current: PgEpoch
    }
  | { reason: 'not_member' }
  | { reason: 'not_in_sync' }
  | { reason: 'last_in_sync' }
  | { reason: 'already_in_sync' }
  | {
      reason: 'busy'
      /** The current joiner. */
      disk: DiskId
    }
  | { reason: 'no_session' }
  | { reason: 'bad_source' }
  | { reason: 'bad_members' }

/** The result of a command for one PG. */
export type PgResult = {
  /** The PG concerned. */
  pg: PgId
} & (
  | {
      result: 'changed'
      /** The new PG epoch. */
      epoch: PgEpoch
    }
  | {
      result: 'refused'
      /** The precondition that failed. */
      reason: PgRefused
    }
)

/** Placement rules that apply in addition to a policy's failure domain and disk class. */
export type PlacementRules = {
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

/** What a transaction has read. It makes a batch conditional. */
export type ReadGuard = {
  /** The incarnation of the state that was read. */
  incarnation: number
  /** The log index of the state that was read. */
  index: number
  /** The names of the parts that were read, such as `peers` or `volumes/7.name`. */
  reads: Array<string>
  /** Whether the proposer will ask what this batch has changed. */
  has_reply: boolean
}

/** The reason why a command was rejected, with a message for the operator. */
export type Rejection = {
  /** The reason in words. */
  message: string
} & (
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
)

/** The kind of object that a rejection refers to. */
export type RejectionSubject =
  | 'cluster'
  | 'peer'
  | 'disk'
  | 'policy'
  | 'pg'
  | 'volume'
  | 'head'
  | 'attachment'
  | 'export'
  | 'token'
  | 'voter'
  | 'map'
  | 'event'
  | 'alert'
  | 'alert_target'
  | 'scrub'
  | 'snapshot'
  | 'layer'
  | 'ancestor'
  | 'remote'
  | 'mirror'
  | 'target'
  | 'backup'
  | 'restore'
  | 'portal'
  | 'host'
  | 'key'
  | 'service'
  | 'document'
  | 'grant'
  | 'name'
  | 'transaction'

/** The reason for an eviction. */
export type RemovalReason =
  | 'session_lapsed'
  | 'store_out'
  | 'independent_reports'
  | 'leader_probe'
  | 'ordered'
  | 'leaves'
  | 'unverified'
  | 'damaged'
  | 'excluded'

/** What became of a request. */
export type RequestOutcome = 'started' | 'done' | 'refused' | 'failed'

/** What a peer reports about one request. */
export type RequestReport = {
  /** A random number that links the report of the start to that of the outcome. */
  key: number
  /** The name of the peer that served the request. */
  peer: string
  /** The sender, such as `token ci` or `user root`. */
  actor: string
  /** The sender's address or the forwarding peer; empty for a local request. */
  origin: string
  /** The API operation, such as `volume.delete`. */
  operation: string
  /** The parameters as JSON, without secrets. */
  input: string
  /** What became of the request. */
  outcome: RequestOutcome
  /** The code and message of the error; empty if there was none. */
  error: string
  /**
   * The actor against whose share of the history this entry counts, if that is not `actor`. A
   * token that was created with another token counts as its first ancestor, so that new tokens
   * gain no room.
   */
  account?: string
}

/** The same credentials, encrypted for the current authority and for the next one. */
export type Resealed = {
  /** The encrypted credentials as a record in the cluster state has them now. */
  old: string
  /** The same credentials, encrypted for the next authority. */
  new: string
}

/** A change of a restore. */
export type RestoreStep =
  | {
      step: 'open'
      /** The temporary export through which the restore writes. */
      export: JobExport
    }
  | {
      step: 'advance'
      /** The ID of the attempt that reports, which must still own the volume's export. */
      transfer: string
      /** The new position. */
      position: [number, number]
      /** All ranges that have been skipped. */
      missing: Array<[number, number]>
      /** Whether the restore is complete. */
      is_done: boolean
    }
  | {
      step: 'report'
      /** The new status. */
      status: JobStatus
    }
  | { step: 'cancel' }
  | { step: 'save' }
  | {
      step: 'seal'
      /** The ID of the attempt that reports, which must still own the volume's export. */
      transfer: string
    }
  | {
      step: 'serve'
      /** Whether only the ranges that clients ask for are fetched. */
      is_on_demand: boolean
      /** Whether damaged objects are skipped. */
      skips_damage: boolean
    }
  | {
      step: 'claim'
      /** The new attempt. */
      writer: FillWriter
      /** Whether what earlier attempts have written counts as lost, as far as no client may have used it. */
      restarts: boolean
    }
  | {
      step: 'fill'
      /** The ID of the attempt that reports. */
      transfer: string
      /** The position from which the ranges that are still missing are restored. */
      position: [number, number]
      /** All ranges that have been skipped. */
      skipped: Array<[number, number]>
      /** Ranges that are complete, and belong to the clients from now on. */
      present: Array<[number, number]>
      /** Ranges that this attempt cannot restore. */
      damaged: Array<[number, number]>
    }
  | { step: 'finish' }
  | { step: 'keep' }

/** The reason for a step of the cluster time, which decides the deadlines that move with it. */
export type StepKind = 'outage' | 'accept' | 'correct'

/** The changed rows of a PG table, in ascending order of PG index. */
export type TableDelta = Array<PgMembers>

/** The leader's reason to conclude that the previous head can no longer serve reads. */
export type TakeBasis = 'free' | 'own' | 'lease_over' | 'confirmed'

/** The request of a gateway that changes a unit record, and the head that proposes it. */
export type UnitAuthor = {
  /** The head that holds the lock of the whole volume. */
  head_epoch: HeadEpoch
  /** The generation of the gateway's attachment. */
  generation: number
  /** The epoch of its forwarder. */
  epoch: number
  /** The number of the request. */
  number: number
}

/** A change of a [`VerifyJob`]. */
export type VerifyStep =
  | {
      step: 'schedule'
      /** The new schedule. */
      schedule: VerifySchedule | null
    }
  | {
      step: 'advance'
      /** The new position. */
      position: string
    }
  | {
      step: 'report'
      /** The new status. */
      status: JobStatus
    }
  | { step: 'finish' }

/** A volume that a mirror or a restore creates. */
export type VolumeCopy = {
  /** A name that no active volume has. */
  name: string
  /** The size, a multiple of the block size. */
  size_bytes: number
  /** The logical block size: 512 or 4096. */
  block_size: number
  /** The policy of the new volume. */
  policy: PolicyId
  /** The key with which the volume is encrypted, if any. */
  key?: WrappedKey | null
}
