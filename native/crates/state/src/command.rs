//! The commands that change the cluster state (`docs/internals/formats/meta.md`, section 2). Rule
//! numbers refer to `docs/internals/protocol.md`.
//!
//! Each row of the table declares a command's tag, its fields in encoding order, and its handler: a
//! method of a table, or of a type that `apply/handlers.rs` declares.
//! The JSON form, the binary codec and the dispatcher follow from the row, and `npm run fix`
//! generates the TypeScript type from it. `scripts/reference/cluster-commands.ts` lists the rows
//! for the documentation site.
//!
//! A command's tag is stored in the log and is permanent; 117 and 118 are retired. A new row starts with `TAG since LEVEL`, and a
//! new field is written `name since LEVEL: Type`. The command's level follows from these.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::pg::HeldReplica;
use shoal_types::{
    DiskId, HeadEpoch, LayerId, MapEpoch, PeerId, PgEpoch, PgId, PolicyId, SnapshotId, VolumeId,
};

use crate::apply::{BatchHandler, BatchRole, Restrictions};
use crate::command_table::commands;
use crate::hex::{ClusterId, Hex, KeyId, ProcessNonce, StoreUuid, TokenHash};
use crate::{
    Address, AttachOptions, BackupStep, BackupTarget, BlockRange, CancellableTask,
    CertificateRequest, ClassRule, CloneOptions, DamagedBackup, Domains, Endpoint, ExportOwner,
    FailureDomain, FenceReason, HeldLayers, InSyncItem, IoLimits, JoinItem, LayerReport,
    MemberState, MirrorSettings, MirrorStep, MirrorVolumes, NewDisk, NewPeer, NewPolicy,
    NewSnapshot, PausableTask, ReadMode, Redundancy, Remote, RemovalReason, RequestReport,
    RestoreSource, RestoreStep, Role, Rules, Schedule, ScrubResult, Settings, Severity, StepKind,
    TableDelta, TakeBasis, Target, TokenScope, VerifyStep, Via, VolumeCopy, WrappedKey,
};

commands! {
    |cluster, command|

    /// Raises the cluster level after all peers have been upgraded. The leader rejects it with
    /// `behind` while any peer does not support that level.
    1 => SetClusterLevel {
        /// The new level, which must be higher than the current one.
        level: u32,
    } => cluster.journal.set_cluster_level(*level);

    /// Increments the incarnation, after a recovery or an import.
    2 => RaiseIncarnation {
        /// The current incarnation, for compare-and-set.
        expected: u32,
    } => cluster.journal.raise_incarnation(*expected).inspect(|_| cluster.layer_handler().interrupt_fills());

    /// Adds a peer and assigns its ID. The name and the key must be unused.
    3 => AddPeer {
        /// The peer to add.
        peer: NewPeer,
    } => cluster.member_handler().add_peer(peer);

    /// Changes a peer. An absent field is left unchanged.
    4 => UpdatePeer {
        /// The peer to change.
        peer: PeerId,
        /// The new name, which must be unused.
        name: Option<String>,
        /// Replaces all addresses.
        addresses: Option<Vec<Address>>,
        /// Replaces the rack and the zone.
        domains: Option<Domains>,
        /// The new state.
        state: Option<MemberState>,
        /// The end of a planned absence, in ms of cluster time; 0 clears it.
        maintenance_until_ms: Option<u64>,
    } => cluster.member_handler().update_peer(*peer, command);

    /// Removes a peer. Rejected while the peer is a voter, owns disks or has volumes attached.
    5 => RemovePeer {
        /// The peer to remove.
        peer: PeerId,
    } => cluster.member_handler().remove_peer(*peer);

    /// Adds a disk and assigns its ID. The store must not be registered yet.
    6 => AddDisk {
        /// The disk to add.
        disk: NewDisk,
    } => cluster.disks.add_disk(&mut cluster.journal, &cluster.peers, &cluster.keys, disk);

    /// Changes a disk. An absent field is left unchanged.
    7 => SetDisk {
        /// The disk to change.
        disk: DiskId,
        /// The new state.
        state: Option<MemberState>,
        /// The new placement weight.
        weight: Option<u32>,
        /// The new capacity.
        size_bytes: Option<u64>,
        /// The new reserve, which must be less than the capacity.
        reserve_bytes: Option<u64>,
        /// The new path on the owning peer.
        path: Option<String>,
        /// The new owner, if the disk was moved to another peer.
        peer: Option<PeerId>,
    } => cluster.member_handler().set_disk(command);

    /// Records how far a store's data log has advanced. Rejected as stale unless the position grew;
    /// a lower position shows that the store was rolled back.
    8 => AnnounceStore {
        /// The disk that holds the store.
        disk: DiskId,
        /// The UUID of the store, which must match the registered one.
        store: StoreUuid,
        /// The end of the data log, in cells.
        #[serde(rename = "session")]
        log_position: u64,
    } => cluster.member_handler().announce_store(*disk, *store, *log_position);

    /// Marks a store that lost writes for a full rebuild, and evicts it from every PG that has
    /// another available in-sync replica (rule 30).
    9 => MarkStoreUnfit {
        /// The disk that holds the store.
        disk: DiskId,
    } => cluster.pg_handler().mark_store_unfit(*disk);

    /// Removes a disk. Rejected while it is a member of any PG.
    10 => RemoveDisk {
        /// The disk to remove.
        disk: DiskId,
    } => cluster.member_handler().remove_disk(*disk);

    /// Creates a policy whose PGs have no members yet.
    11 => CreatePolicy {
        /// The policy to create.
        policy: NewPolicy,
    } => cluster.placement.create_policy(&mut cluster.journal, policy);

    /// Changes the settings of a policy that do not affect placement. An absent field is left
    /// unchanged.
    12 => SetPolicy {
        /// The policy to change.
        policy: PolicyId,
        /// The new name, which must be unused.
        name: Option<String>,
        /// The number of in-sync members that a write requires.
        min_in_sync: Option<u8>,
        /// The read mode of heads that are taken from now on.
        reads: Option<ReadMode>,
    } => cluster.placement.set_policy(
        &mut cluster.journal, *policy, name.as_deref(), *min_in_sync, *reads,
    );

    /// Deletes a policy. Rejected while a volume or a tombstone uses it.
    13 => DeletePolicy {
        /// The policy to delete.
        policy: PolicyId,
    } => cluster.pg_handler().delete_policy(*policy);

    /// Atomically applies changes to a PG table. Rejected if peers, disks, policies or this table
    /// changed after the changes were planned.
    14 => SetPgTable {
        /// The policy that owns the table.
        policy: PolicyId,
        /// The map epoch from which the changes were planned.
        expected_map_epoch: MapEpoch,
        /// The version of the placement algorithm, which must not decrease.
        algorithm_version: u32,
        /// The rows that differ from the current table.
        changes: TableDelta,
    } => cluster.pg_handler().set_pg_table(
        *policy, *expected_map_epoch, *algorithm_version, changes,
    );

    /// Evicts a disk or peer from in-sync sets (rule 18). Only the leader may propose it, unless
    /// the reason is `ordered` or `unverified` (rule 34).
    15 => PgRemove {
        /// The disk or peer to evict.
        target: Target,
        /// The evidence for the eviction.
        reason: RemovalReason,
        /// Restricts the eviction to these PGs, each only if it is still at the given epoch. If
        /// absent, the target is evicted from all its PGs.
        only: Option<Vec<(PgId, PgEpoch)>>,
    } => cluster.pg_handler().pg_remove(*target, *reason, only.as_deref());

    /// Starts resyncs, each under a new joining epoch (rules 19 and 25).
    16 => PgJoin {
        /// The resyncs, which succeed or fail independently.
        items: Vec<JoinItem>,
    } => cluster.pg_handler().pg_join(items);

    /// Adds members that finished their resync to the in-sync set (rule 26).
    17 => PgInSync {
        /// The finished resyncs, which succeed or fail independently.
        items: Vec<InSyncItem>,
    } => cluster.placement.pg_in_sync(&mut cluster.journal, items);

    /// Cancels a resync.
    18 => PgCancelJoin {
        /// The PG that is being joined.
        pg: PgId,
        /// The joining member.
        disk: DiskId,
        /// The current PG epoch, for compare-and-set.
        expected: PgEpoch,
    } => cluster.placement.pg_cancel_join(&mut cluster.journal, *pg, *disk, *expected);

    /// Creates a thin-provisioned volume with a new lineage and one layer.
    19 => CreateVolume {
        /// A name that no active volume has.
        name: String,
        /// A multiple of the block size, at most 64 TiB.
        size_bytes: u64,
        /// The logical block size in bytes: 512 or 4096.
        block_size: u32,
        /// The policy that protects and places the volume.
        policy: PolicyId,
        /// The labels of the volume, at most 32. A key is a valid name, and a value has at most 255
        /// bytes.
        labels: BTreeMap<String, String>,
        /// Whether several peers may attach it at once.
        #[ts(as = "Option<bool>", optional)]
        #[serde(default)]
        shared: bool,
        /// The key with which the volume is encrypted, if any.
        #[ts(optional = nullable)]
        #[serde(default)]
        key: Option<WrappedKey>,
    } => cluster.volume_handler().create_volume(command);

    /// Grows a volume.
    20 => ResizeVolume {
        /// The volume to grow.
        volume: VolumeId,
        /// The new size, which must not be smaller than the current one.
        size_bytes: u64,
        /// The current size in bytes, for compare-and-set.
        expected: u64,
    } => cluster.volume_handler().resize_volume(*volume, *size_bytes, *expected);

    /// Renames an active volume. Rejected while one of its snapshots is locked.
    21 => RenameVolume {
        /// The volume to rename.
        volume: VolumeId,
        /// A name that no other active volume has.
        name: String,
    } => Restrictions(cluster)
        .fencing_losers(|state| state.volume_handler().rename_volume(*volume, name));

    /// Permanently deletes a detached, unprotected volume with its snapshots. Rejected if one of those
    /// is locked or attached. The name is free immediately. The record stays while clones depend on
    /// it, and then as a tombstone until every member has purged its data.
    22 => DeleteVolume {
        /// The volume to delete.
        volume: VolumeId,
    } => cluster.volume_handler().delete_volume(*volume);

    /// Reports that disks have purged a deleted volume. Idempotent. The last disk removes the
    /// tombstone.
    23 => PurgeDone {
        /// The deleted volume.
        volume: VolumeId,
        /// The disks that no longer hold any of its data.
        disks: Vec<DiskId>,
    } => cluster.volumes.purge_done(*volume, disks);

    /// Grants a volume's head, always under a new head epoch (rule 11). Only the leader may propose
    /// it.
    24 => TakeHead {
        /// The volume whose head is requested.
        volume: VolumeId,
        /// The new owner, which must have the volume attached.
        peer: PeerId,
        /// The data process that will run the head.
        process: ProcessNonce,
        /// The generation of the attachment for which the head is requested.
        generation: u64,
        /// The current head epoch, for compare-and-set.
        expected: HeadEpoch,
        /// The reason why the previous head can no longer serve reads.
        basis: TakeBasis,
    } => cluster.attachment_handler().take_head(command);

    /// Releases a head. The owner must have stopped serving before it proposes this (rule 28).
    25 => ReleaseHead {
        /// The volume whose head is released.
        volume: VolumeId,
        /// The current owner.
        peer: PeerId,
        /// The data process that took the head.
        process: ProcessNonce,
        /// The current head epoch, for compare-and-set.
        head_epoch: HeadEpoch,
    } => cluster.attachment_handler().release_head(*volume, *peer, *process, *head_epoch);

    /// Attaches a volume to a peer. Rejected if another peer has it attached, unless the volume is
    /// shared, `takeover` matches, or that peer hands it over.
    26 => Attach {
        /// The volume to attach.
        volume: VolumeId,
        /// The peer that will expose it.
        peer: PeerId,
        /// The front end that exposes it.
        via: Via,
        /// Whether the device rejects writes.
        read_only: bool,
        /// The number of device queues; 0 lets the peer choose.
        queues: u16,
        /// Fences another peer's attachment if it has this generation.
        takeover: Option<u64>,
        /// The settings that volume drivers use.
        #[ts(as = "Option<AttachOptions>", optional)]
        #[serde(default)]
        options: AttachOptions,
    } => cluster.attachment_handler().attach(command);

    /// Ends an attachment, or deletes the record of a fenced one.
    27 => Detach {
        /// The volume to detach.
        volume: VolumeId,
        /// The peer that holds the attachment.
        peer: PeerId,
        /// The generation of the attachment.
        generation: u64,
    } => cluster.attachment_handler().detach(*volume, *peer, *generation);

    /// Creates an export, and attaches the volume if it is not attached yet.
    28 => CreateExport {
        /// The volume to export.
        volume: VolumeId,
        /// The peer that serves the export.
        peer: PeerId,
        /// Where clients connect.
        endpoint: Endpoint,
        /// What the export exists for.
        owner: ExportOwner,
    } => cluster.attachment_handler().create_export(*volume, *peer, endpoint, owner);

    /// Deletes an export. Deleting the last one detaches the volume unless it also has a device.
    29 => DeleteExport {
        /// The ID of the export.
        export: u64,
    } => cluster.attachment_handler().delete_export(*export);

    /// Registers a join token.
    30 => CreateToken {
        /// The SHA-256 of the token's secret.
        hash: TokenHash,
        /// The expiry, in ms of cluster time.
        expires_ms: u64,
        /// Whether the token admits only a witness.
        witness: bool,
        /// The grants of a restricted client. If they are present, the token admits such a client.
        #[ts(optional = nullable)]
        #[serde(default)]
        grants since 2: Option<Vec<super::Grant>>,
    } => cluster.access.create_token(
        &cluster.journal, *hash, *expires_ms, *witness, grants.as_deref(),
    );

    /// Admits a peer and marks the token as used. Rejected if the token is unknown, used or
    /// expired.
    31 => UseToken {
        /// The SHA-256 of the token's secret.
        hash: TokenHash,
        /// The peer to admit.
        peer: NewPeer,
    } => cluster.use_token(*hash, peer);

    /// Deletes a join token.
    32 => RevokeToken {
        /// The SHA-256 of the token's secret.
        hash: TokenHash,
    } => cluster.access.revoke_token(*hash);

    /// Appends an event to the cluster's event log.
    33 => RecordEvent {
        /// How urgent the event is.
        severity: Severity,
        /// A stable, non-empty identifier of the kind of event.
        code: String,
        /// Text for the operator, at most 1,024 bytes.
        message: String,
        /// The object concerned, such as `peer 3`.
        subject: String,
    } => cluster.journal.record_event(*severity, code, message, subject);

    /// Sets the concurrency limits for rebalancing. An absent field is left unchanged.
    34 => SetMovement {
        /// Whether new moves are suspended.
        paused: Option<bool>,
        /// The maximum number of concurrent moves to one disk.
        per_disk: Option<u32>,
        /// The maximum number of concurrent moves to one peer.
        per_peer: Option<u32>,
        /// The maximum number of concurrent moves in the cluster.
        total: Option<u32>,
    } => cluster.placement.set_movement(command);

    /// Changes the settings of a policy that affect placement. An absent field is left unchanged.
    /// Rejected if it would reduce the redundancy of a locked snapshot.
    35 => SetPolicyPlacement {
        /// The policy to change.
        policy: PolicyId,
        /// The new number of replicas.
        redundancy: Option<Redundancy>,
        /// The number of in-sync members that a write requires.
        min_in_sync: Option<u8>,
        /// The level at which the members of a PG are separated.
        failure_domain: Option<FailureDomain>,
        /// The class of disk that members must have.
        class: Option<ClassRule>,
        /// Replaces all additional placement rules.
        rules: Option<Rules>,
    } => cluster.pg_handler().set_policy_placement(command);

    /// Replaces the labels of a disk.
    36 => SetDiskLabels {
        /// The disk to label.
        disk: DiskId,
        /// The labels of the disk: at most 32, each a valid name.
        labels: BTreeSet<String>,
    } => cluster.disks.set_disk_labels(&mut cluster.journal, *disk, labels);

    /// Replaces the cluster-wide maintenance settings.
    37 => SetSettings {
        /// The new settings.
        settings: Settings,
    } => cluster.maintenance.set_settings(*settings);

    /// Bars a voter that lost its Raft log from voting, until it has rebuilt the log. Only the leader
    /// may propose it.
    38 => NeverVote {
        /// The voter that lost its log.
        peer: PeerId,
    } => {
        let level = cluster.level();
        cluster.maintenance.never_vote(&mut cluster.journal, &cluster.peers, *peer, level)
    };

    /// Records a clean shutdown. Unless the peer is idle, its disks are first evicted from the PGs that have
    /// enough other replicas. It counts as down until it returns.
    39 => LeavePeer {
        /// The peer that is shutting down.
        peer: PeerId,
        /// The data process that is shutting down.
        process: ProcessNonce,
        /// Whether no write is likely to wait for its disks, which then stay in sync.
        #[ts(as = "Option<bool>", optional)]
        #[serde(default)]
        is_idle since 2: bool,
    } => cluster.member_handler().leave_peer(*peer, *process);

    /// Records that a new process of a cleanly stopped peer is serving.
    40 => ReturnPeer {
        /// The peer that has returned.
        peer: PeerId,
    } => cluster.member_handler().return_peer(*peer);

    /// Marks disks out because they have been down too long, so that their data is rebuilt
    /// elsewhere.
    41 => GiveUpDisks {
        /// The disks to mark out.
        disks: Vec<DiskId>,
    } => cluster.member_handler().give_up_disks(disks);

    /// Marks disks in again that were given up and have returned, whether or not their data was
    /// rebuilt.
    42 => TakeBackDisks {
        /// The disks that returned. Those that were not given up are ignored.
        disks: Vec<DiskId>,
    } => cluster.member_handler().take_back_disks(disks);

    /// Makes an outdated member the only in-sync member of a PG, because all newer replicas are
    /// permanently lost. This can lose acknowledged writes, so only the operator requests it. The
    /// other members are then rebuilt. The leader rejects it with `served` while an in-sync member
    /// may still be reachable.
    43 => PgPromote {
        /// The PG to unblock.
        pg: PgId,
        /// The outdated member.
        disk: DiskId,
        /// The current PG epoch, for compare-and-set.
        expected: PgEpoch,
    } => cluster.pg_handler().pg_promote(*pg, *disk, *expected);

    /// Corrects disk weights according to measured usage. Disks that are not listed keep their
    /// factor.
    44 => SetFillFactors {
        /// The factor of each disk in units of 1/1024, from 512 to 2048.
        factors: Vec<(DiskId, u16)>,
    } => cluster.disks.set_fill_factors(&mut cluster.journal, factors);

    /// Sets the bandwidth limits for rebalancing. An absent field is left unchanged.
    45 => SetMoveRates {
        /// Bytes per second into one disk; 0 means unlimited.
        disk_rate: Option<u64>,
        /// Bytes per second into one peer; 0 means unlimited.
        peer_rate: Option<u64>,
    } => cluster.placement.set_move_rates(*disk_rate, *peer_rate);

    /// Splits the PGs of a policy, on their present members, until it has `pg_count` (rule 43).
    46 => GrowPolicy {
        /// The policy to grow.
        policy: PolicyId,
        /// The current PG count, for compare-and-set.
        expected: u32,
        /// The new PG count, a power of two.
        pg_count: u32,
    } => cluster.pg_handler().grow_policy(*policy, *expected, *pg_count);

    /// Reports that a missing disk was found, after `cluster recover --from-disks`. Rejected if the
    /// disk is not missing, or the peer is lost or a witness.
    47 => ReturnDisk {
        /// The disk that was found.
        disk: DiskId,
        /// The UUID of the store, which must match the registered one.
        store: StoreUuid,
        /// The peer that now owns the disk.
        peer: PeerId,
        /// The path of the disk on the peer that now owns it.
        path: String,
        /// Unused, and empty. The frozen layout of the command has it.
        epochs: Vec<(PgId, PgEpoch)>,
        /// Unused, and empty, like `epochs`.
        layers: HeldLayers,
    } => cluster.recovery_handler().return_disk((*disk, *store), *peer, path);

    /// Turns automatic growth of a policy's PG count on or off.
    48 => SetPolicyGrowth {
        /// The policy to change.
        policy: PolicyId,
        /// Whether the leader grows the PG count with the number of disks.
        follows_disks: bool,
    } => cluster.placement.set_policy_growth(*policy, *follows_disks);

    /// Sets the upper bound on lease lengths. Only the leader may propose it.
    49 => SetLongestLease {
        /// The new bound, from 1 to 60,000.
        lease_ms: u64,
        /// The current bound in ms, for compare-and-set.
        expected: u64,
    } => cluster.leases.set_longest_lease(*lease_ms, *expected);

    /// Reports the replicas on a disk. After a cluster recovery, each disk must do so before it
    /// serves (rule 32). Until then, `announce_store` is rejected with `hearing`.
    #[serde(rename = "hear_disk")]
    50 => ReportReplicas {
        /// The reporting disk.
        disk: DiskId,
        /// The UUID of the store, which must match the registered one.
        store: StoreUuid,
        /// The end of the store's data log, in cells.
        #[serde(rename = "position")]
        log_position: u64,
        /// Whether the owning peer has detected that the store lost writes.
        lost_writes: bool,
        /// The replicas that the store holds.
        #[serde(rename = "copies")]
        replicas: Vec<HeldReplica>,
        /// How often the PGs of the store's replicas have been split.
        layers: HeldLayers,
    } => cluster.recovery_handler().report_replicas(
        (*disk, *store), *log_position, *lost_writes, replicas, layers,
    );

    /// Closes the recovery inventory once every available disk has reported. Only the leader may
    /// propose it. Each PG then continues from its best replicas. Until then, `take_head`,
    /// `pg_join` and `set_pg_table` are rejected with `hearing`.
    #[serde(rename = "end_hearing")]
    51 => CloseInventory {} => cluster.recovery_handler().close_inventory();

    /// Requests a scrub of every replica of a volume and assigns its ID. The owner of each disk runs
    /// the scrub and reports with `record_scrub_result`.
    52 => RequestScrub {
        /// The volume to scrub.
        volume: VolumeId,
    } => cluster.integrity.request_scrub(
        &mut cluster.journal, &cluster.placement, &cluster.volumes, *volume,
    );

    /// Records what a scrub found on one disk. The result that completes a volume scrub clears the
    /// lost blocks that were not reported again since the request, so a peer reports its losses first.
    53 => RecordScrubResult {
        /// The ID of a volume scrub, 0 for a background scrub, or 2^48 and above for a disk check.
        scrub: u64,
        /// The disk that was read.
        disk: DiskId,
        /// What the scrub found. It replaces an earlier result of the same scrub and disk.
        result: ScrubResult,
    } => cluster.integrity.record_scrub_result(
        &cluster.disks, &cluster.placement, &cluster.volumes, *scrub, *disk, *result,
    );

    /// Records blocks of a volume that have no good replica. Ranges beyond the limits are only
    /// counted.
    54 => RecordLostBlocks {
        /// The damaged volume.
        volume: VolumeId,
        /// The lost blocks, in ascending order and without overlap.
        ranges: Vec<BlockRange>,
        /// The number of further lost blocks that the disk found but did not list.
        unlisted_blocks: u64,
    } => cluster.integrity.record_lost_blocks(&cluster.volumes, *volume, ranges, *unlisted_blocks);

    /// Records that blocks are readable again, because they were overwritten, discarded or repaired.
    55 => ClearLostBlocks {
        /// The damaged volume.
        volume: VolumeId,
        /// The readable blocks, in ascending order and without overlap.
        ranges: Vec<BlockRange>,
    } => cluster.integrity.clear_lost_blocks(&cluster.volumes, *volume, ranges);

    /// Registers a token for the remote API.
    56 => CreateApiToken {
        /// The name of the token, which must be unused.
        name: String,
        /// The SHA-256 of the token.
        hash: TokenHash,
        /// What the token's holder may do.
        role: Role,
        /// The lifetime in ms, counted from the current cluster time.
        ttl_ms: u64,
        /// Limits the token to some volumes.
        #[ts(optional = nullable)]
        #[serde(default)]
        scope: Option<TokenScope>,
        /// The hash of the valid token that creates this one, which then expires no later.
        #[ts(optional = nullable)]
        #[serde(default)]
        parent since 2: Option<TokenHash>,
    } => cluster.access.create_api_token(
        &mut cluster.journal, name, *hash, *role, *ttl_ms, scope.as_ref(), *parent,
    );

    /// Deletes a token of the remote API, and all tokens that descend from it.
    57 => RevokeApiToken {
        /// The name of the token.
        name: String,
    } => cluster.access.revoke_api_token(&mut cluster.journal, name);

    /// Registers where a peer serves the remote API. A changed request drops the peer's certificate.
    58 => SetApiEndpoint {
        /// The serving peer.
        peer: PeerId,
        /// The peer's request for a certificate. It is absent if the peer no longer serves the
        /// remote API.
        request: Option<CertificateRequest>,
    } => cluster.access.set_api_endpoint(&cluster.peers, *peer, request.as_ref());

    /// Publishes the certificate authority of the remote API. Rejected if there already is one.
    59 => SetApiCa {
        /// The self-signed certificate, in PEM format.
        certificate: String,
    } => cluster.access.set_api_ca(certificate);

    /// Publishes a peer's certificate for the remote API.
    60 => SetApiCertificate {
        /// The serving peer.
        peer: PeerId,
        /// The peer's current request, for compare-and-set.
        request: CertificateRequest,
        /// The certificate, in PEM format.
        certificate: String,
    } => cluster.access.set_api_certificate(*peer, request, certificate);

    /// Selects the policy whose number of replicas the leader raises as peers are added.
    61 => SetAutomaticPolicy {
        /// The policy that Shoal adjusts by itself, or absent for none.
        policy: Option<PolicyId>,
    } => cluster.placement.set_automatic_policy(*policy);

    /// Records a `min_in_sync` that the leader sets once that blocks no writes. It is forgotten when
    /// `set_policy` reaches it.
    62 => DeferMinInSync {
        /// The policy to change.
        policy: PolicyId,
        /// The minimum to apply later, from 1 to the number of replicas. An absent value cancels
        /// the earlier one.
        min_in_sync: Option<u8>,
    } => cluster.placement.defer_min_in_sync(*policy, *min_in_sync);

    /// Begins snapshots at one instant (`docs/internals/snapshots.md`, rule S5). They stay `pending`
    /// until their heads have cut, and vanish if the group is aborted. Rejected with `in_use` while
    /// one of the volumes has a pending snapshot.
    63 => BeginSnapshots {
        /// The snapshots to take. A volume may appear several times.
        snapshots: Vec<NewSnapshot>,
        /// The time after which they are deleted automatically.
        keep_ms: Option<u64>,
        /// The time for which they cannot be deleted.
        lock_ms: Option<u64>,
        /// The interval of the schedule that takes these snapshots.
        schedule_ms: Option<u64>,
    } => cluster.layer_handler().begin_snapshots(command);

    /// Aborts a group of snapshots. It changes nothing if the group is already sealed or aborted.
    64 => AbortSnapshots {
        /// The ID of the group.
        group: SnapshotId,
    } => cluster.layer_handler().abort_snapshots(*group);

    /// Records a head's progress with a snapshot, a merge or a flatten.
    65 => ReportLayers {
        /// The volume of the head.
        volume: VolumeId,
        /// The epoch of the head, which must be the newest.
        head_epoch: HeadEpoch,
        /// What the head has done.
        report: LayerReport,
    } => cluster.layer_handler().report_layers(*volume, *head_epoch, *report);

    /// Deletes snapshots, all or none. Rejected if one is locked or attached. Their names are free
    /// immediately, and their space once their layers have been merged.
    66 => DeleteSnapshots {
        /// Each snapshot with its volume.
        snapshots: Vec<(VolumeId, SnapshotId)>,
    } => cluster.layer_handler().delete_snapshots(snapshots);

    /// Discards the changes of a detached volume since its last snapshot, and continues from the
    /// given one. Later snapshots stay.
    67 => RollbackVolume {
        /// The volume to roll back.
        volume: VolumeId,
        /// One of its snapshots.
        snapshot: SnapshotId,
    } => cluster.layer_handler().rollback(*volume, *snapshot);

    /// Creates writable volumes from a snapshot, all or none.
    68 => CloneSnapshot {
        /// The volume that owns the snapshot.
        volume: VolumeId,
        /// The snapshot to clone.
        snapshot: SnapshotId,
        /// The name of each clone, which no active volume has.
        names: Vec<String>,
        /// The policy of the clones; by default that of `volume`.
        policy: Option<PolicyId>,
        /// The labels of each clone.
        labels: BTreeMap<String, String>,
        /// How the clones differ from the snapshot.
        #[ts(as = "Option<CloneOptions>", optional)]
        #[serde(default)]
        options: CloneOptions,
    } => cluster.volume_handler().clone_snapshot(
        (*volume, *snapshot), names, *policy, labels, options,
    );

    /// Starts copying the parent's blocks into a clone, which then has no parent. Idempotent.
    69 => FlattenVolume {
        /// The clone.
        volume: VolumeId,
    } => cluster.layer_handler().flatten(*volume);

    /// Creates the reader through which a peer attaches or exports a snapshot. Idempotent.
    70 => OpenSnapshot {
        /// The volume that owns the snapshot.
        volume: VolumeId,
        /// The snapshot to read.
        snapshot: SnapshotId,
        /// The peer that will attach it.
        peer: PeerId,
    } => cluster.volume_handler().open_snapshot((*volume, *snapshot), *peer);

    /// Reports that disks have purged a dropped layer. Idempotent.
    71 => LayerPurged {
        /// The volume that dropped the layer.
        volume: VolumeId,
        /// The dropped layer.
        layer: LayerId,
        /// The disks that no longer hold any of its blocks.
        disks: Vec<DiskId>,
    } => cluster.layer_handler().layer_purged(*volume, *layer, disks);

    /// Replaces the snapshot schedules of a volume.
    72 => SetSchedules {
        /// The volume to take snapshots of.
        volume: VolumeId,
        /// The snapshot schedules of the volume: at most 8, by ascending interval.
        schedules: Vec<Schedule>,
    } => cluster.volumes.set_schedules(&cluster.maintenance, *volume, schedules);

    /// Allows or forbids several attachments at once (`docs/internals/shared-volumes.md`). Forbidding
    /// them is rejected while there are several.
    73 => SetShared {
        /// The volume to change.
        volume: VolumeId,
        /// Whether several peers may attach it.
        shared: bool,
    } => cluster.attachment_handler().set_shared(*volume, *shared);

    /// Records that the forwarder of an attachment starts or has stopped, and increments its epoch.
    74 => SetForwarder {
        /// The attached volume.
        volume: VolumeId,
        /// The generation of the attachment.
        generation: u64,
        /// The current forwarder epoch, for compare-and-set; 0 before the first start.
        expected: u64,
        /// Whether the forwarder starts.
        is_running: bool,
    } => cluster.volumes.set_forwarder(*volume, *generation, *expected, *is_running);

    /// Ends an attachment by force and deletes its exports. The volume lists it in `fencing` until
    /// none of its writes can land any more. From level 5, a fence that the operator has not ordered
    /// usually only suspends the attachment's forwarder.
    75 => FenceAttachment {
        /// The attached volume.
        volume: VolumeId,
        /// The generation of the attachment.
        generation: u64,
        /// The leader rejects `lease_over` while the peer's lease may be valid.
        reason: FenceReason,
        /// The head that asks, which must be the current one. It is absent for the operator.
        head_epoch: Option<HeadEpoch>,
    } => cluster.attachment_handler().fence_attachment(command);

    /// Records that no write of some fenced attachments can land any more.
    76 => ConfirmFences {
        /// The volume of the head.
        volume: VolumeId,
        /// The current head, which is active in all PGs and has no such write left.
        head_epoch: HeadEpoch,
        /// The generations of the attachments.
        generations: Vec<u64>,
    } => cluster.attachment_handler().confirm_fences(*volume, *head_epoch, generations);

    /// Moves a volume to another policy while it is in use. Its current policy cancels a move that has
    /// not begun to copy. Idempotent.
    77 => ConvertVolume {
        /// A volume without snapshots or a parent.
        volume: VolumeId,
        /// The new policy.
        policy: PolicyId,
    } => cluster.layer_handler().convert_volume(*volume, *policy);

    /// Records that a join was abandoned, which delays the next one on that disk.
    78 => RecordFailedJoin {
        /// The disk that lacked space or a reachable source.
        disk: DiskId,
    } => cluster.faults.report_failed_join(&cluster.journal, &cluster.disks, *disk);

    /// Records whether a peer is cut off from a disk that other peers reach. Idempotent. Only the
    /// leader may propose it.
    79 => SetCutOff {
        /// The peer that reports the disk as unreachable.
        peer: PeerId,
        /// The disk.
        disk: DiskId,
        /// Whether the condition begins or ends.
        is_cut_off: bool,
    } => cluster.faults.set_cut_off(
        &mut cluster.journal, &cluster.peers, *peer, *disk, *is_cut_off,
    );

    /// Records that a drive's prediction of its own failure has been acted on, so that the disk is
    /// not drained a second time. Idempotent.
    80 => MarkDiskFailing {
        /// The disk whose drive predicts its failure.
        disk: DiskId,
    } => cluster.faults.mark_disk_failing(&cluster.disks, *disk);

    /// Commits the time while a majority of the clocks agrees with it, and resumes expiry. Only the
    /// leader may propose it.
    87 => ConfirmTime {} => cluster.journal.confirm_time();

    /// Commits the time while no majority agrees with it, and suspends expiry. Only the leader may
    /// propose it.
    88 => SuspendExpiry {
        /// The last cluster time that a majority confirmed.
        confirmed_ms: u64,
    } => cluster.journal.suspend_expiry(*confirmed_ms);

    /// Corrects (steps) the cluster time, and lets snapshots and locks expire again
    /// (`docs/internals/time.md`).
    89 => StepTime {
        /// Decides which deadlines move with the time.
        kind: StepKind,
        /// The size of the step. Only a correction may be negative.
        by_ms: i64,
        /// The number of steps so far, for compare-and-set.
        expected: u64,
    } => cluster.clock_handler().step_time(*kind, *by_ms, *expected);

    /// Moves a volume to the recycle bin for `volume_retention_ms`, and renames it to `NAME~ID`. Its
    /// job pauses. It is rejected when `delete_volume` would be, and equals it if the retention is 0.
    97 => RecycleVolume {
        /// The volume to delete.
        volume: VolumeId,
    } => cluster.volume_handler().recycle_volume(*volume);

    /// Takes a volume out of the recycle bin, with its snapshots and schedules.
    98 => RestoreVolume {
        /// A volume in the bin.
        volume: VolumeId,
        /// A name that no active volume has.
        name: String,
        /// The labels that replace the volume's.
        labels: BTreeMap<String, String>,
    } => cluster.volume_handler().restore_volume(*volume, name, labels);

    /// Applies `delete_volume` to a volume in the recycle bin.
    99 => PurgeVolume {
        /// A volume in the bin.
        volume: VolumeId,
        /// The time of its deletion in ms, for compare-and-set.
        expected: u64,
    } => cluster.volume_handler().purge_volume(*volume, *expected);

    /// Applies `delete_volume` to a volume in the recycle bin, or to a clone that has an expiry.
    /// Rejected until the expiry time has reached the volume's expiry.
    100 => ExpireVolume {
        /// A volume in the bin, or a clone.
        volume: VolumeId,
    } => cluster.volume_handler().expire_volume(*volume);

    /// Protects a volume from deletion, or ends the protection.
    101 => SetProtected {
        /// The volume to change.
        volume: VolumeId,
        /// Whether deleting it is rejected.
        protected: bool,
    } => cluster.volumes.set_protected(*volume, *protected);

    /// Adds reports of API requests to the history. The report of an outcome replaces that of the
    /// request's start.
    102 => RecordRequests {
        /// The reports, oldest first.
        requests: Vec<RequestReport>,
    } => cluster.requests.record_all(requests, cluster.journal.time_ms());

    /// Replaces the I/O limits of a volume.
    103 => SetVolumeLimits {
        /// The volume to change.
        volume: VolumeId,
        /// The new I/O limits of the volume. Where one is missing, that of the policy applies.
        limits: IoLimits,
    } => cluster.volumes.set_volume_limits(*volume, *limits);

    /// Replaces the I/O limits that a policy gives to each of its volumes.
    104 => SetPolicyLimits {
        /// The policy to change.
        policy: PolicyId,
        /// The new defaults.
        limits: IoLimits,
    } => cluster.pg_handler().set_policy_limits(*policy, *limits);

    /// Gives up all data of PGs that have no replica left, with the operator's consent (rule 40).
    119 => PgAbandon {
        /// Each PG with its current epoch, and the disk on which it is to restart.
        items: Vec<JoinItem>,
    } => cluster.pg_handler().pg_abandon(items);

    /// Restarts an abandoned PG on the disk that has dropped whatever it held of it (rule 40).
    120 => PgRestart {
        /// The PG, the disk, and the epoch in which the disk was emptied.
        item: JoinItem,
    } => cluster.pg_handler().pg_restart(*item);

    /// Lets the blocks that were lost with abandoned PGs read as if they had never been written.
    /// Idempotent.
    121 => ClearLoss {
        /// The volume. The losses of the deleted volumes that it descends from are cleared too.
        volume: VolumeId,
    } => cluster.layer_handler().clear_loss(*volume);

    /// Pauses or resumes a background task. A pause of a sweep that has no work changes nothing.
    127 => PauseTask {
        /// The background task to pause or resume.
        task: PausableTask,
        /// Whether it is paused from now on.
        is_paused: bool,
    } => cluster.task_handler().pause_task(*task, *is_paused);

    /// Abandons a background task. It succeeds if the task has already ended.
    128 => CancelTask {
        /// The background task to abandon.
        task: CancellableTask,
    } => cluster.task_handler().cancel_task(*task);

    /// Adds a remote cluster, or replaces the one of that name.
    138 => SetRemote {
        /// The remote cluster's name, addresses and credentials.
        remote: Remote,
    } => cluster.sites.set_remote(remote);

    /// Removes a remote cluster. Idempotent.
    139 => RemoveRemote {
        /// The name of the remote.
        name: String,
    } => cluster.sites.remove_remote(name);

    /// Creates one side of a mirror.
    140 => CreateMirror {
        /// A name that no mirror has.
        name: String,
        /// The ID that both sides use for the mirror. The first primary draws it at random.
        key: Hex<16>,
        /// The cluster of the other side.
        partner: ClusterId,
        /// The name of the cluster on the other side.
        partner_name: String,
        /// This side's role in the mirror, and its volumes.
        volumes: MirrorVolumes,
        /// The settings of this side.
        settings: MirrorSettings,
    } => cluster.site_handler().create_mirror(command);

    /// Applies one step to a mirror (`docs/internals/mirrors.md`).
    141 => ChangeMirror {
        /// The key of the mirror.
        key: Hex<16>,
        /// The step to apply, such as the start or the end of a recovery point.
        change: MirrorStep,
    } => cluster.site_handler().change_mirror(*key, change);

    /// Adds a backup target, or replaces the one of that name.
    142 => SetBackupTarget {
        /// The target's name, location and credentials.
        target: BackupTarget,
    } => cluster.sites.set_backup_target(target);

    /// Removes a backup target that no schedule, backup or restore uses. Idempotent.
    143 => RemoveBackupTarget {
        /// The name of the target.
        name: String,
    } => cluster.sites.remove_backup_target(&cluster.journal, &mut cluster.volumes, name);

    /// Applies one step to the backup job of a volume and a target.
    144 => ChangeBackup {
        /// The volume.
        volume: VolumeId,
        /// The name of the target.
        target: String,
        /// The step.
        change: BackupStep,
    } => cluster.sites.change_backup(
        &cluster.journal, &mut cluster.volumes, *volume, target, change,
    );

    /// Creates a volume that cannot be used until a backup has been restored into it.
    145 => StartRestore {
        /// The volume.
        volume: VolumeCopy,
        /// The backup.
        source: RestoreSource,
        /// The volume and the snapshot of which the new volume is a clone. Otherwise it is empty.
        #[ts(optional = nullable)]
        #[serde(default)]
        #[serde(skip_serializing_if = "Option::is_none")]
        origin since 5: Option<(VolumeId, SnapshotId)>,
    } => cluster.site_handler().start_restore(volume, source, *origin);

    /// Applies one step to a restore.
    146 => ChangeRestore {
        /// The volume that is being restored.
        volume: VolumeId,
        /// The step.
        change: RestoreStep,
    } => cluster.site_handler().change_restore(*volume, change);

    /// Moves a volume to the recycle bin. Its snapshots outlive it, except for scheduled ones. They
    /// can be cloned and deleted. The record is retained after its purge, until the last one is gone.
    158 => RecycleKeepingSnapshots {
        /// The volume to delete.
        volume: VolumeId,
    } => cluster.volume_handler().recycle_keeping_snapshots(*volume);

    /// Changes some labels of a volume or of one of its snapshots, and leaves the others unchanged.
    159 => SetLabels {
        /// The volume to label, or the owner of the snapshot.
        volume: VolumeId,
        /// The snapshot to label instead of the volume.
        snapshot: Option<SnapshotId>,
        /// The new value of each key. An absent value removes the label.
        changes: BTreeMap<String, Option<String>>,
    } => cluster.volumes.set_labels(*volume, *snapshot, changes);

    /// Adds a recipient of alerts.
    178 => AddAlertTarget {
        /// The target, with a name that no other has.
        target: super::AlertTarget,
    } => cluster.alerts.add_alert_target(target);

    /// Removes a recipient of alerts, and drops the deliveries that are pending for it.
    179 => RemoveAlertTarget {
        /// The name of the target.
        name: String,
    } => cluster.alerts.remove_alert_target(name);

    /// Replaces the time for which the alerts of one health code are silenced.
    180 => SilenceAlerts {
        /// The health code, or `None` for the silence that covers all codes.
        code: Option<String>,
        /// The duration in ms; 0 ends the silence.
        for_ms: u64,
        /// The operator's note.
        reason: String,
    } => cluster.alerts.silence_alerts(&cluster.journal, code.as_deref(), *for_ms, reason);

    /// Replaces the active alerts, and queues the notification that announces the difference.
    181 => RecordAlerts {
        /// The current revision of the alerts, for compare-and-set.
        expected: u64,
        /// The new active alerts.
        active: Vec<super::Alert>,
        /// The message for the alert targets, or `None` if the change needs no announcement.
        notification: Option<super::AlertNotification>,
    } => cluster.alerts.record_alerts(*expected, active, notification.as_ref());

    /// Records the result of an attempt to deliver a notification.
    182 => RecordAlertDelivery {
        /// The name of the target.
        target: String,
        /// The ID of the notification, which need not be retained.
        notification: String,
        /// Why the attempt failed, or `None` if it succeeded.
        failure: Option<String>,
    } => cluster.alerts.record_alert_delivery(target, notification, failure.as_deref());

    /// Records the model and serial number of the drive that holds a disk.
    183 => SetDrive {
        /// The disk and its drive.
        drive: super::Drive,
    } => cluster.disks.set_drive(drive);

    /// Sets or removes the address at which a peer accepts iSCSI initiators. Idempotent.
    210 => SetPortal {
        /// The peer.
        peer: PeerId,
        /// An IP address and a port. `None` removes a portal that no target uses.
        address: Option<String>,
    } => cluster.iscsi.set_portal(&cluster.peers, *peer, address.as_deref());

    /// Records whether a peer listens at its portal.
    211 => ReportPortal {
        /// The peer.
        peer: PeerId,
        /// The current address of the portal, for compare-and-set.
        address: String,
        /// The result.
        report: super::PortalReport,
    } => cluster.iscsi.report_portal(&mut cluster.exports, *peer, address, report);

    /// Adds an iSCSI host. Its name and its initiators must be unused.
    212 => CreateHost {
        /// The host.
        host: super::Host,
    } => cluster.iscsi.create_host(host, cluster.journal.level());

    /// Changes an iSCSI host. An absent field is left unchanged.
    213 => UpdateHost {
        /// The name of the host.
        name: String,
        /// Replaces all initiators.
        initiators: Option<Vec<String>>,
        /// Replaces all networks.
        networks: Option<Vec<String>>,
        /// Replaces the CHAP secrets.
        chap: Option<super::HostChap>,
        /// Whether the host needs no authentication any more.
        remove_chap: bool,
    } => cluster.gateway_handler().update_host(command);

    /// Removes an iSCSI host that no target lists.
    214 => DeleteHost {
        /// The name of the host.
        name: String,
    } => cluster.gateway_handler().delete_host(name);

    /// Gives a peer its copy of a host's CHAP secrets, unless it has one.
    215 => AddHostSecrets {
        /// The name of the host.
        name: String,
        /// The ID of the current secrets, for compare-and-set.
        id: Hex<8>,
        /// The CHAP secrets, encrypted for one peer.
        copy: super::SealedSecrets,
    } => cluster.iscsi.add_host_secrets(&cluster.peers, name, *id, copy);

    /// Exports a volume over iSCSI, and makes it shared. Only its gateways can attach it from then on.
    216 => CreateTarget {
        /// A volume without attachments.
        volume: VolumeId,
        /// The iSCSI name, which must be unused.
        name: String,
        /// The gateways, which must have portals.
        peers: Vec<PeerId>,
        /// The hosts that may log in.
        access: Vec<super::HostAccess>,
    } => cluster.gateway_handler().create_target(command);

    /// Changes an iSCSI target, and ends the attachments of the peers that no longer serve it.
    217 => UpdateTarget {
        /// The volume of the target.
        volume: VolumeId,
        /// New gateways, which must have portals.
        add_peers: Vec<PeerId>,
        /// The gateways to remove.
        remove_peers: Vec<PeerId>,
        /// The hosts to add or to change.
        grant: Vec<super::HostAccess>,
        /// The names of the hosts to remove.
        revoke: Vec<String>,
        /// Whether the gateways serve the target. `None` leaves that unchanged.
        is_enabled: Option<bool>,
    } => cluster.gateway_handler().update_target(command);

    /// Deletes an iSCSI target with its reservations, and ends the attachments of its gateways.
    218 => DeleteTarget {
        /// The volume of the target.
        volume: VolumeId,
    } => cluster.gateway_handler().delete_target(*volume);

    /// Attaches the volume of an enabled iSCSI target to one of its gateways. Idempotent.
    219 => AttachGateway {
        /// The volume of the target.
        volume: VolumeId,
        /// The gateway.
        peer: PeerId,
    } => cluster.gateway_handler().attach_gateway(*volume, *peer);

    /// Replaces the unit record of an iSCSI target, which holds its SCSI reservations.
    220 => CommitUnit {
        /// The volume of the target.
        volume: VolumeId,
        /// The current revision, for compare-and-set.
        expected: u64,
        /// The gateway's request and the current head, or `None` if the operator clears the record.
        author: Option<super::UnitAuthor>,
        /// The new record.
        record: Vec<u8>,
    } => cluster.gateway_handler().commit_unit(*volume, *expected, *author, record);

    /// Creates a share or an NVMe export. Only its owner can attach the volume from then on.
    230 => CreateService {
        /// A volume that is neither attached nor shared.
        volume: VolumeId,
        /// A random number that identifies the service.
        identity: Hex<16>,
        /// The settings, with an address or an NQN that no other service has.
        settings: super::ServiceSettings,
    } => cluster.gateway_handler().create_service(*volume, *identity, settings);

    /// Replaces the settings of a service. It loses its owner if it is disabled, or if that peer is
    /// no longer a candidate.
    231 => UpdateService {
        /// The service.
        id: u64,
        /// The current revision, for compare-and-set.
        expected: u64,
        /// The new settings, for the same protocol.
        settings: super::ServiceSettings,
    } => cluster.gateway_handler().update_service(*id, *expected, settings);

    /// Deletes a service whose volume is detached, or has become a share. The volume is kept.
    232 => DeleteService {
        /// The service.
        id: u64,
    } => cluster.gateway_handler().delete_service(*id);

    /// Makes a candidate the owner of an enabled service.
    233 => AssignService {
        /// The service.
        id: u64,
        /// The current epoch, for compare-and-set.
        expected: u64,
        /// The new owner.
        owner: PeerId,
    } => cluster.services.assign_service(&cluster.journal, *id, *expected, *owner);

    /// Replaces what a candidate peer reports about its state for a floating service.
    234 => ReportService {
        /// The service.
        id: u64,
        /// The status that one candidate peer reports for the service.
        report: super::ServiceReport,
    } => cluster.services.report_service(*id, report);

    /// Sets whether the stores compress a volume's cold data. What is compressed already stays so.
    240 => SetVolumeCompression {
        /// The volume to change.
        volume: VolumeId,
        /// The new setting.
        is_compressed: bool,
    } => cluster.volumes.set_volume_compression(*volume, *is_compressed);

    /// Sets whether the volumes that are created with a policy from now on are compressed.
    241 => SetPolicyCompression {
        /// The policy to change.
        policy: PolicyId,
        /// The new default.
        compresses: bool,
    } => cluster.placement.set_policy_compression(&mut cluster.journal, *policy, *compresses);

    /// Makes the stores compress the data of a compressed volume without waiting for it to be cold.
    242 => PackVolume {
        /// The volume to pack.
        volume: VolumeId,
    } => cluster.volumes.pack_volume(*volume);

    /// Creates the cluster key, or begins its rotation, which revokes the join tokens.
    /// Idempotent.
    250 => SetClusterKey {
        /// The ID of a new key, which the proposing peer stores.
        id: KeyId,
        /// The current key, for compare-and-set.
        expected: Option<KeyId>,
        /// Every cluster key that wraps the key of a volume or a disk, wrapped by the new one.
        previous: Vec<WrappedKey>,
    } => cluster.authority_handler().set_cluster_key(*id, *expected, previous);

    /// Records whether a peer stores the current cluster key. Idempotent.
    251 => HoldClusterKey {
        /// The peer.
        peer: PeerId,
        /// The key. The command changes nothing if another one is current.
        id: KeyId,
        /// Whether the peer has the key. False reports that it has lost it.
        is_held: bool,
    } => cluster.keys.hold_cluster_key(&cluster.peers, *peer, *id, *is_held);

    /// Replaces wrapped keys, and retires the previous cluster keys that then wrap nothing. Idempotent.
    252 => RewrapKeys {
        /// The keys, each wrapped by the current cluster key.
        keys: Vec<WrappedKey>,
    } => cluster.keys.rewrap_keys(
        &mut cluster.journal, &mut cluster.disks, &mut cluster.volumes, keys,
    );

    /// Encrypts a volume with a new key while it is in use, by a conversion. Idempotent.
    253 => RekeyVolume {
        /// A volume without snapshots or a parent.
        volume: VolumeId,
        /// The new key.
        key: WrappedKey,
    } => cluster.layer_handler().rekey_volume(*volume, *key);

    /// Sets the share of a busy disk that a volume gets.
    254 => SetVolumeWeight {
        /// The volume to change.
        volume: VolumeId,
        /// The volume's share of busy disks: from 1 to 1000, or absent for the default of 100.
        weight: Option<u16>,
    } => cluster.volumes.set_weight(*volume, *weight);

    /// Makes a volume thick, which needs a confirmed plan, or thin. Idempotent.
    255 => SetThick {
        /// The volume to change.
        volume: VolumeId,
        /// Whether the stores reserve space for all of its blocks.
        is_thick: bool,
    } => cluster.volumes.set_thick(&cluster.journal, *volume, *is_thick);

    /// Makes the stores reserve space for a minute, for a change of a thick volume that was
    /// rejected because that space was not reserved yet.
    256 => PlanReservation {
        /// The volume that is about to change.
        volume: VolumeId,
        /// What to reserve; absent to withdraw the plan.
        need: Option<super::SpaceNeed>,
        /// Whether the stores have confirmed an earlier plan for the same need.
        is_confirmed: bool,
    } => cluster.volumes.plan_reservation(
        &cluster.journal, &cluster.placement, *volume, *need, *is_confirmed,
    );

    /// Records that a peer has rejected a command because its handler panicked.
    270 since 2 => RecordFailedCommand {
        /// The command and its failure.
        failure: super::CommandFailure,
    } => cluster.faults.record_failed_command(&mut cluster.journal, &cluster.outcomes, failure);

    /// Reserves a name for its owner, because clients are about to lose it by force.
    300 since 2 => HoldName {
        /// The name and its owner.
        claim: super::NameClaim,
    } => cluster.exports.hold_name(&cluster.journal, &cluster.volumes, claim);

    /// Ends the holds that keep a name from a new owner. Idempotent.
    301 since 2 => ReuseName {
        /// The name and its new owner.
        claim: super::NameClaim,
    } => cluster.exports.reuse_name(claim);

    /// Records that a backup is damaged, or that it has been repaired or deleted. Idempotent.
    320 since 2 => MarkBackup {
        /// The backup.
        backup: DamagedBackup,
        /// Whether it is damaged.
        is_damaged: bool,
    } => cluster.sites.mark_backup(&mut cluster.journal, backup, *is_damaged);

    /// Applies one step to the periodic verification of a backup target.
    321 since 2 => ChangeVerification {
        /// The name of the target.
        target: String,
        /// The step.
        change: VerifyStep,
    } => cluster.sites.change_verification(&cluster.journal, target, change);

    /// Reserves a detached volume until a backup has been restored into it or a new snapshot of it.
    322 since 2 => StartRestoreInPlace {
        /// The volume.
        volume: VolumeId,
        /// The backup.
        source: RestoreSource,
        /// The snapshots that the restore takes.
        in_place: crate::InPlaceRestore,
    } => cluster.site_handler().start_restore_in_place(*volume, source, in_place);

    /// Replaces or deletes documents, if all of them have the expected versions.
    340 since 2 => WriteDocuments {
        /// The changes, each of another document.
        writes: Vec<super::DocumentWrite>,
    } => cluster.documents.write(
        writes, cluster.journal.index(), cluster.journal.level(),
        |id| cluster.volumes.get(&id).is_some_and(|volume| volume.reader.is_none()),
    );

    /// Gives a disk that is down, or whose peer is, to the peer that now has it (rule 48). Idempotent.
    341 since 2 => AdoptDisk {
        /// The disk.
        disk: DiskId,
        /// The UUID of the store on it.
        store: StoreUuid,
        /// The new owner.
        peer: PeerId,
        /// The path of the disk on its new peer.
        path: String,
    } => cluster.member_handler().adopt_disk((*disk, *store), *peer, path);

    /// Replaces the list of the excluded peers. Only the leader may propose it.
    360 since 2 => SetExclusions {
        /// The new list.
        exclusions: Vec<crate::Exclusion>,
    } => cluster.faults.set_exclusions(&mut cluster.journal, &cluster.peers, exclusions);

    /// Chooses the zone that continues when the link between two equally able zones fails.
    361 since 2 => SetPreferredZone {
        /// The name of the zone, or none.
        zone: Option<String>,
    } => cluster.maintenance.set_preferred_zone(zone.as_deref());

    /// Reduces the size of a volume that is not in use. The caller must have found no data beyond it.
    380 since 2 => ShrinkVolume {
        /// The volume to shrink.
        volume: VolumeId,
        /// The new size. No snapshot of the volume may be larger, and neither may its parent.
        size_bytes: u64,
        /// The generation of the volume when the caller's check ended, for compare-and-set.
        generation: u64,
    } => cluster.volume_handler().shrink_volume(*volume, *size_bytes, *generation);

    /// Extends the life of a token of the remote API, at most to the end of its parent's.
    381 since 2 => RenewApiToken {
        /// The name of the token.
        name: String,
        /// The new end, as a cluster time. An earlier one than the current end changes nothing.
        expires_ms: u64,
    } => cluster.access.renew_api_token(&mut cluster.journal, name, *expires_ms);

    /// Sets or removes the tie-breaker of two voters, and begins a new generation.
    440 since 2 => SetTieBreaker {
        /// The tie-breaker, which may be the current one.
        breaker: Option<crate::TieBreaker>,
        /// The number of the current generation, or 0 without a tie-breaker, for compare-and-set.
        expected: u64,
    } => cluster.peers.set_tie_breaker(&mut cluster.journal, breaker.as_ref(), *expected);

    /// Lets the other of two voters continue alone without a claim. Idempotent.
    441 since 2 => ConcedeTieBreak {
        /// The voter that is shutting down.
        peer: PeerId,
    } => cluster.peers.concede_tie_break(*peer);

    /// Begins a rotation of the authority. Rejected while another one is in progress.
    520 since 2 => AnnounceAuthority {
        /// The public key of the next authority. The proposing peer has its secret key.
        key: crate::hex::PublicKey,
        /// The new authority's self-signed certificate for the remote API, in PEM format.
        ca: String,
    } => cluster.authority_handler().begin_rotation(*key, ca);

    /// Records whether a peer stores the key of the next authority. Idempotent.
    521 since 2 => HoldNextAuthority {
        /// The peer.
        peer: PeerId,
        /// The key. The command has no effect unless it is that of the next authority.
        key: crate::hex::PublicKey,
        /// Whether the peer stores it.
        is_held: bool,
    } => cluster.authority_handler().hold_next(*peer, *key, *is_held);

    /// Finishes a rotation of the authority, and revokes the join tokens. Rejected unless a majority of
    /// the voters stores the key.
    522 since 2 => SwitchAuthority {
        /// The key of the next authority, for compare-and-set.
        key: crate::hex::PublicKey,
        /// The replacement of every encrypted credential in the state.
        resealed: Vec<crate::Resealed>,
        /// The endpoints with their new certificates. Any other endpoint loses its certificate.
        endpoints: Vec<crate::ApiEndpoint>,
    } => cluster.authority_handler().finish_rotation(*key, resealed, endpoints);

    /// Cancels a rotation of the authority.
    523 since 2 => WithdrawAuthority {
        /// The key of the next authority, for compare-and-set.
        key: crate::hex::PublicKey,
    } => cluster.authority_handler().cancel_rotation(*key);

    /// Sets whether a volume's reads use the cache of the peer that runs its head.
    560 since 2 => SetVolumeCache {
        /// The volume to change.
        volume: VolumeId,
        /// The new setting.
        is_cached: bool,
    } => cluster.volumes.set_volume_cache(*volume, *is_cached);

    /// Sets whether the volumes that are created with a policy from now on use read caches.
    561 since 2 => SetPolicyCache {
        /// The policy to change.
        policy: PolicyId,
        /// The new default.
        caches: bool,
    } => cluster.placement.set_policy_cache(&mut cluster.journal, *policy, *caches);

    /// Changes the grants of a restricted client, and fences each of its attachments on which it then
    /// has lower rights. Idempotent.
    490 since 2 => ChangeGrants {
        /// The restricted client.
        peer: PeerId,
        /// Each replaces a grant of the same scope.
        add: Vec<super::Grant>,
        /// The scopes of the grants to withdraw.
        remove: Vec<super::GrantScope>,
    } => Restrictions(cluster).change_grants(*peer, add, remove);

    /// Applies several commands in order, or none if one is rejected. Its result is that of the last
    /// one that has created volumes or a policy. Without one, it is from level 5 on that of the last
    /// command that has a result.
    600 since 3 => Batch {
        /// The commands to apply together. After a creation, the ID 0 stands for each object that
        /// it has created, also as the name of a document.
        commands: super::BatchedCommands,
        /// What the proposer has read. The batch is rejected as stale if any of that has changed.
        #[ts(optional = nullable)]
        #[serde(default)]
        #[serde(skip_serializing_if = "Option::is_none")]
        guard since 5: Option<super::ReadGuard>,
    } => BatchHandler(cluster).apply(commands, guard.as_ref());

    /// Starts a new branch of the cluster's history when one of two voters continues alone, so that
    /// a split brain can be detected. Only that voter may append it.
    610 since 3 => BeginBranch {
        /// The voter that continues.
        peer: PeerId,
        /// The wall clock of `peer`, in ms since the Unix epoch. It only orders rival branches.
        wall_ms: u64,
    } => cluster.maintenance.continuations.begin(*peer, *wall_ms);

    /// Corrects the class of a disk. The disk keeps its replicas until the leader moves them.
    660 since 4 => SetDiskClass {
        /// The disk to change.
        disk: DiskId,
        /// The new class.
        class: crate::DiskClass,
    } => cluster.disks.set_disk_class(&mut cluster.journal, *disk, *class);

    /// Lets a peer that has rebuilt its lost Raft log become a voter again. Idempotent.
    940 since 5 => RestoreVote {
        /// The peer that has rebuilt its log.
        peer: PeerId,
    } => cluster.maintenance.restore_vote(&mut cluster.journal, &cluster.peers, *peer);

    /// Records that the replicas of some blocks differ while nothing shows which one is right, or that
    /// this has ended. Idempotent. Blocks beyond the limit are not recorded.
    1000 since 6 => MarkDisputed {
        /// The volume that owns the layer.
        volume: VolumeId,
        /// The layer that holds the blocks.
        layer: shoal_types::LayerId,
        /// The blocks.
        ranges: Vec<BlockRange>,
        /// Whether they are disputed now.
        is_disputed: bool,
    } => cluster.integrity.mark_disputed(&cluster.volumes, *volume, *layer, ranges, *is_disputed);

    /// Gives detached clones the content of a snapshot of their source, all or none. A clone grows to
    /// the size of that snapshot. Rejected if one is protected, or has snapshots of its own.
    1630 since 6 => ResetClones {
        /// Each clone with its new parent, which may also be its present one.
        clones: Vec<(VolumeId, SnapshotId)>,
    } => cluster.volume_handler().reset_clones(clones);

    /// Sets or removes the time from which `expire_volume` may purge a clone.
    1631 since 6 => SetCloneExpiry {
        /// The clone.
        volume: VolumeId,
        /// Its remaining lifetime; absent if it never expires.
        keep_ms: Option<u64>,
    } => cluster.volumes.set_clone_expiry(&cluster.journal, *volume, *keep_ms);

    /// Renames a snapshot. Rejected if it is locked, attached, or held by a backup or a mirror.
    1632 since 6 => RenameSnapshot {
        /// The volume that owns the snapshot.
        volume: VolumeId,
        /// The snapshot to rename.
        snapshot: SnapshotId,
        /// The new name, which no other snapshot of the volume has.
        name: String,
    } => cluster.layer_handler().rename_snapshot(*volume, *snapshot, name);

    /// Sets or removes the expiry of a snapshot, which then belongs to no schedule.
    1633 since 6 => SetSnapshotExpiry {
        /// The volume that owns the snapshot.
        volume: VolumeId,
        /// The snapshot to change.
        snapshot: SnapshotId,
        /// Its remaining lifetime; absent if it never expires.
        keep_ms: Option<u64>,
    } => cluster.layer_handler().set_snapshot_expiry(*volume, *snapshot, *keep_ms);

    /// Locks a snapshot. A lock that ends later stays as it is.
    1634 since 6 => LockSnapshot {
        /// The volume that owns the snapshot.
        volume: VolumeId,
        /// The snapshot to lock.
        snapshot: SnapshotId,
        /// The time from now for which it cannot be deleted.
        lock_ms: u64,
    } => cluster.layer_handler().lock_snapshot(*volume, *snapshot, *lock_ms);
}

impl Command {
    /// Returns the lowest cluster level at which the command may be committed.
    pub fn level(&self) -> u32 {
        match self {
            // Raising the level must be possible at any level.
            Self::SetClusterLevel { .. } => 0,
            _ => crate::codec::level_of(self),
        }
    }

    /// Returns whether and how the command may be part of a batch. In a batch, the leader examines
    /// only attachments, so any other command that it examines or proposes alone must be forbidden.
    #[rustfmt::skip] // The commands fill their lines.
    pub(crate) fn batch_role(&mut self) -> BatchRole<'_> {
        use Command::*;
        match self {
            SetLabels { volume, .. } | SetProtected { volume, .. } | SetShared { volume, .. } | SetThick { volume, .. }
            | SetVolumeLimits { volume, .. } | SetVolumeWeight { volume, .. } | SetVolumeCompression { volume, .. }
            | SetVolumeCache { volume, .. } | SetSchedules { volume, .. } | PlanReservation { volume, .. }
            | ResizeVolume { volume, .. } | RenameVolume { volume, .. } | DeleteVolume { volume } | ChangeBackup { volume, .. }
            | ChangeRestore { volume, .. } | CreateService { volume, .. } | CreateTarget { volume, .. }
            | SetCloneExpiry { volume, .. } => BatchRole::OfVolume(volume),
            SetPolicy { policy, .. } | SetPolicyPlacement { policy, .. } | SetPolicyGrowth { policy, .. } | GrowPolicy { policy, .. }
            | DeferMinInSync { policy, .. } | SetPolicyLimits { policy, .. } | SetPolicyCompression { policy, .. }
            | SetPolicyCache { policy, .. } | SetAutomaticPolicy { policy: Some(policy) } => BatchRole::OfPolicy(policy),
            WriteDocuments { writes } => BatchRole::OfDocuments(writes),
            CreateVolume { .. } | CloneSnapshot { .. } | StartRestore { .. } | StartRestoreInPlace { .. } | RestoreVolume { .. }
            | RecycleVolume { .. } | RecycleKeepingSnapshots { .. } | DeleteSnapshots { .. } | CreatePolicy { .. } | DeletePolicy { .. }
            | SetAutomaticPolicy { policy: None } | UpdatePeer { .. } | SetDisk { .. } | SetDiskLabels { .. } | ChangeGrants { .. }
            | SetSettings { .. } | SetPreferredZone { .. } | SetMovement { .. } | SetMoveRates { .. } | SetPortal { .. }
            | UpdateHost { .. } | UpdateTarget { .. } | DeleteTarget { .. } | UpdateService { .. } | DeleteService { .. }
            | Attach { .. } | CreateExport { .. } | SetDiskClass { .. }
            | HoldName { .. } | ReuseName { .. } | CreateMirror { .. } | ChangeMirror { .. } | SetBackupTarget { .. }
            | RemoveBackupTarget { .. } | ChangeVerification { .. } | RecordEvent { .. } => BatchRole::Plain,
            SetClusterLevel { .. } | RaiseIncarnation { .. } | LeavePeer { .. } | AdoptDisk { .. } | AnnounceStore { .. }
            | MarkStoreUnfit { .. } | PgRemove { .. } | PgPromote { .. } | SetPgTable { .. } | StepTime { .. }
            | SetTieBreaker { .. } | ConcedeTieBreak { .. } | RecordRequests { .. } | Batch { .. }
            | FenceAttachment { reason: FenceReason::LeaseOver, .. } => BatchRole::Forbidden,
            other if other.is_leader_only() => BatchRole::Forbidden,
            _ => BatchRole::InTransaction,
        }
    }

    /// Returns whether the command depends on leases or probes, which only the leader knows. Only
    /// the leader's own service may propose such a command.
    pub const fn is_leader_only(&self) -> bool {
        matches!(
            self,
            Self::TakeHead { .. }
                | Self::PgRemove { .. }
                | Self::NeverVote { .. }
                | Self::BeginBranch { .. }
                | Self::SetCutOff { .. }
                | Self::SetExclusions { .. }
                | Self::SetLongestLease { .. }
                | Self::CloseInventory {}
                | Self::ConfirmTime {}
                | Self::SuspendExpiry { .. }
        ) && !matches!(
            self,
            Self::PgRemove {
                reason: RemovalReason::Ordered | RemovalReason::Unverified | RemovalReason::Damaged,
                ..
            }
        )
    }
}
