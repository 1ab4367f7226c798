//! Compares the encodings of commands and snapshots with the golden files in `test/golden`.
//! `SHOAL_GOLDEN=write` rewrites those that are not frozen.

use shoal_state::codec::{Reader, encode, encode_lowest};
use shoal_state::fixture::{self, Cluster};
use shoal_state::hex::Hex;
use shoal_state::level;
use shoal_state::*;
use shoal_types::pg::HeldReplica;
use shoal_types::{
    DiskId, HeadEpoch, LayerId, MapEpoch, PeerId, PgEpoch, PgId, PolicyId, SnapshotId, VolumeId,
};

use crate::golden::{check, joined, read_bytes, read_parts};

/// The highest command tag that belongs to cluster level 1.
const LAST_OF_LEVEL_1: u16 = 256;
/// The commands that only a recovery at level 1 used.
const RETIRED_TAGS: [u16; 2] = [117, 118];

const SCRUB_RESULT: ScrubResult =
    ScrubResult { blocks: 9, bad: 6, repaired: 1, lost: 2, postponed: 3, metadata: 4 };

pub fn every_command() -> Vec<Command> {
    [
        commands_1_to_33(),
        commands_from_34(),
        snapshot_commands(),
        later_commands(),
        recovery_commands(),
        task_commands(),
        site_commands(),
        driver_commands(),
        alert_commands(),
        iscsi_commands(),
        service_commands(),
        compression_commands(),
        option_commands(),
        failure_commands(),
        held_name_commands(),
        verification_commands(),
        document_commands(),
        adoption_commands(),
        exclusion_commands(),
        upkeep_commands(),
        tie_break_commands(),
        authority_commands(),
        cache_commands(),
        grant_commands(),
        vec![crate::batches::batch(cache_commands())],
        vec![Command::BeginBranch { peer: PeerId(1), wall_ms: 3_000 }],
        vec![Command::SetDiskClass { disk: DiskId(4), class: DiskClass::Hdd }],
        vec![Command::RestoreVote { peer: PeerId(3) }],
        vec![Command::MarkDisputed {
            volume: VolumeId(5),
            layer: LayerId(6),
            ranges: BlockRange::coalesce([7, 8]),
            is_disputed: true,
        }],
        branch_commands(),
    ]
    .concat()
}

fn branch_commands() -> Vec<Command> {
    let (volume, snapshot) = (VolumeId(5), SnapshotId(6));
    vec![
        Command::ResetClones { clones: vec![(volume, snapshot)] },
        Command::SetCloneExpiry { volume, keep_ms: Some(7) },
        Command::RenameSnapshot { volume, snapshot, name: "n".into() },
        Command::SetSnapshotExpiry { volume, snapshot, keep_ms: Some(8) },
        Command::LockSnapshot { volume, snapshot, lock_ms: 9 },
    ]
}

#[rustfmt::skip] // One line per command, so that the list reads as a table.
fn commands_1_to_33() -> Vec<Command> {
    let (peer, disk, volume, policy) = (PeerId(3), DiskId(4), VolumeId(5), PolicyId(6));
    let (pg, process, hash, epoch) = (PgId { policy, index: 7 }, Hex([8; 16]), fixture::key(9), PgEpoch(10));
    vec![
        Command::SetClusterLevel { level: 2 },
        Command::RaiseIncarnation { expected: 1 },
        Command::AddPeer { peer: fixture::new_peer(2) },
        Command::UpdatePeer {
            peer, name: Some("n".into()), addresses: Some(vec![Address { role: AddressRole::Control, address: "[::1]:7001".into() }]), state: Some(MemberState::Draining),
            domains: Some(Domains { rack: "r".into(), zone: "z".into() }), maintenance_until_ms: Some(11),
        },
        Command::RemovePeer { peer },
        Command::AddDisk { disk: fixture::new_disk(3, 4) },
        Command::SetDisk {
            disk, state: Some(MemberState::Out), weight: Some(12), size_bytes: Some(1 << 40),
            reserve_bytes: Some(13), path: Some("/dev/sdb".into()), peer: Some(peer),
        },
        Command::AnnounceStore { disk, store: Hex([14; 16]), log_position: 15 },
        Command::MarkStoreUnfit { disk },
        Command::RemoveDisk { disk },
        Command::CreatePolicy { policy: NewPolicy { class: Some(DiskClass::Hdd), ..fixture::new_policy("p", 3, 64) } },
        Command::SetPolicy { policy, name: Some("q".into()), min_in_sync: Some(1), reads: Some(ReadMode::Confirmed) },
        Command::DeletePolicy { policy },
        Command::SetPgTable {
            policy, expected_map_epoch: MapEpoch(16), algorithm_version: 17,
            changes: TableDelta(vec![PgMembers { index: 18, members: vec![disk, DiskId(1)], leaving: vec![DiskId(2)] }]),
        },
        Command::PgRemove { target: Target::Peer(peer), reason: RemovalReason::LeaderProbe, only: Some(vec![(pg, epoch)]) },
        Command::PgJoin { items: vec![JoinItem { pg, disk, expected: epoch }] },
        Command::PgInSync { items: vec![InSyncItem { pg, disk, join_at: epoch, source: DiskId(1) }] },
        Command::PgCancelJoin { pg, disk, expected: epoch },
        Command::CreateVolume { name: "v".into(), size_bytes: 1 << 30, block_size: 4096, policy, labels: [("k".into(), "V".into())].into(), shared: false, key: None },
        Command::ResizeVolume { volume, size_bytes: 2 << 30, expected: 1 << 30 },
        Command::RenameVolume { volume, name: "w".into() },
        Command::DeleteVolume { volume },
        Command::PurgeDone { volume, disks: vec![disk] },
        Command::TakeHead { volume, peer, process, generation: 19, expected: HeadEpoch(20), basis: TakeBasis::LeaseOver },
        Command::ReleaseHead { volume, peer, process, head_epoch: HeadEpoch(21) },
        Command::Attach { volume, peer, via: Via::Nbd, read_only: true, queues: 2, takeover: Some(22), options: AttachOptions { handover_from: Some(PeerId(2)), boot: Some(Hex([0xb0; 16])), no_probe: true } },
        Command::Detach { volume, peer, generation: 23 },
        Command::CreateExport { volume, peer, endpoint: Endpoint::NbdUnix { path: "/run/v.sock".into() }, owner: ExportOwner::Transfer { id: Hex([28; 8]), undo: Some(Undo { base: Some(SnapshotId(6)), to: "end".into() }) } },
        Command::DeleteExport { export: 24 },
        Command::CreateToken { hash, expires_ms: 25, witness: true, grants: None },
        Command::UseToken { hash, peer: fixture::new_peer(26) },
        Command::RevokeToken { hash },
        Command::RecordEvent { severity: Severity::Error, code: "c".into(), message: "m".into(), subject: "s".into() },
    ]
}

#[rustfmt::skip] // One line per command, so that the list reads as a table.
fn commands_from_34() -> Vec<Command> {
    let (peer, disk, volume, policy) = (PeerId(3), DiskId(4), VolumeId(5), PolicyId(6));
    let (pg, process, epoch) = (PgId { policy, index: 7 }, Hex([8; 16]), PgEpoch(10));
    vec![
        Command::SetMovement { paused: Some(true), per_disk: Some(27), per_peer: None, total: Some(28) },
        Command::SetPolicyPlacement {
            policy, redundancy: Some(Redundancy::Replicas { copies: 2 }), min_in_sync: Some(1),
            failure_domain: Some(FailureDomain::Rack), class: Some(ClassRule::Only(DiskClass::Ssd)),
            rules: Some(fixture::rules()),
        },
        Command::SetDiskLabels { disk, labels: ["fast".into()].into() },
        Command::SetSettings { settings: Settings { rebuild_after_ms: 27, replace_voter_after_ms: 28, volume_retention_ms: 29, longest_lock_ms: 30 } },
        Command::NeverVote { peer },
        Command::LeavePeer { peer, process, is_idle: false },
        Command::ReturnPeer { peer },
        Command::GiveUpDisks { disks: vec![disk] },
        Command::TakeBackDisks { disks: vec![disk] },
        Command::PgPromote { pg, disk, expected: epoch },
        Command::SetFillFactors { factors: vec![(disk, 1100)] },
        Command::SetMoveRates { disk_rate: Some(29), peer_rate: None },
        Command::GrowPolicy { policy, expected: 64, pg_count: 128 },
        Command::ReturnDisk { disk, store: Hex([30; 16]), peer, path: "/dev/sdc".into(), epochs: vec![(pg, epoch)], layers: HeldLayers::default() },
        Command::SetPolicyGrowth { policy, follows_disks: true },
        Command::SetLongestLease { lease_ms: 4_000, expected: 31 },
        report_replicas(disk, HeldReplica { pg, until: epoch, newest: PgEpoch(9), is_partial: true }),
        Command::CloseInventory {},
        Command::RequestScrub { volume },
        Command::RecordScrubResult { scrub: 34, disk, result: SCRUB_RESULT },
        Command::RecordLostBlocks { volume, ranges: BlockRange::coalesce([35, 36]), unlisted_blocks: 37 },
        Command::ClearLostBlocks { volume, ranges: BlockRange::coalesce([38]) },
        Command::CreateApiToken { name: "ci".into(), hash: Hex([39; 32]), role: Role::Operator, ttl_ms: 40, scope: Some(TokenScope { prefix: "ci-".into(), quota_bytes: Some(41) }), parent: None },
        Command::RevokeApiToken { name: "ci".into() },
        Command::SetApiEndpoint { peer, request: Some(fixture::certificate_request("p3")) },
        Command::SetApiCa { certificate: "ca".into() },
        Command::SetApiCertificate { peer, request: fixture::certificate_request("p3"), certificate: "pem".into() },
        Command::SetAutomaticPolicy { policy: Some(policy) },
        Command::DeferMinInSync { policy, min_in_sync: Some(2) },
    ]
}

#[rustfmt::skip] // One line per command, so that the list reads as a table.
fn snapshot_commands() -> Vec<Command> {
    let (volume, snapshot, layer) = (VolumeId(5), SnapshotId(6), LayerId(7));
    let snapshots = vec![NewSnapshot { volume, name: "daily".into(), identity: Hex([0x1d; 16]), labels: [("k".into(), "V".into())].into() }];
    let progress = SweepProgress { percent: 9, stall: Some(SweepStall::NoSpace) };
    vec![
        Command::BeginSnapshots { snapshots, keep_ms: Some(1), lock_ms: Some(2), schedule_ms: None },
        Command::AbortSnapshots { group: snapshot },
        Command::ReportLayers { volume, head_epoch: HeadEpoch(8), report: LayerReport::Progress { progress } },
        Command::DeleteSnapshots { snapshots: vec![(volume, snapshot)] },
        Command::RollbackVolume { volume, snapshot },
        Command::CloneSnapshot { volume, snapshot, names: vec!["copy".into()], policy: Some(PolicyId(3)), labels: [].into(), options: CloneOptions { size_bytes: Some(8192), shared: true, flatten: false, delete_snapshot: true, key: None } },
        Command::FlattenVolume { volume },
        Command::OpenSnapshot { volume, snapshot, peer: PeerId(4) },
        Command::LayerPurged { volume, layer, disks: vec![DiskId(4)] },
        Command::SetSchedules { volume, schedules: vec![Schedule { every_ms: 1_000, keep: vec![(2_000, 3)], lock_ms: Some(4) }] },
    ]
}

#[rustfmt::skip] // One line per command, so that the list reads as a table.
fn later_commands() -> Vec<Command> {
    let (volume, generation, head_epoch) = (VolumeId(5), 6, HeadEpoch(7));
    vec![
        Command::SetShared { volume, shared: true },
        Command::SetForwarder { volume, generation, expected: 8, is_running: true },
        Command::FenceAttachment { volume, generation, reason: FenceReason::LeaseOver, head_epoch: Some(head_epoch) },
        Command::ConfirmFences { volume, head_epoch, generations: vec![generation] },
        Command::ConvertVolume { volume, policy: PolicyId(3) },
        Command::RecordFailedJoin { disk: DiskId(4) },
        Command::SetCutOff { peer: PeerId(3), disk: DiskId(4), is_cut_off: true },
        Command::MarkDiskFailing { disk: DiskId(4) },
        Command::ConfirmTime {},
        Command::SuspendExpiry { confirmed_ms: 9 },
        Command::StepTime { kind: StepKind::Correct, by_ms: -10, expected: 11 },
        Command::RecycleVolume { volume },
        Command::RestoreVolume { volume, name: "back".into(), labels: [("a".into(), "b".into())].into() },
        Command::PurgeVolume { volume, expected: 9 },
        Command::ExpireVolume { volume },
        Command::SetProtected { volume, protected: true },
        Command::RecordRequests { requests: vec![fixture::request(10, RequestOutcome::Failed)] },
        Command::SetVolumeLimits { volume, limits: IoLimits { iops_max: Some(5), bandwidth_max: None } },
        Command::SetPolicyLimits { policy: fixture::POLICY, limits: IoLimits::default() },
    ]
}

fn compression_commands() -> Vec<Command> {
    let volume = VolumeId(5);
    vec![
        Command::SetVolumeCompression { volume, is_compressed: true },
        Command::SetPolicyCompression { policy: fixture::POLICY, compresses: true },
        Command::PackVolume { volume },
    ]
}

fn task_commands() -> Vec<Command> {
    let volume = VolumeId(5);
    vec![
        Command::PauseTask { task: PausableTask::Merge { volume }, is_paused: true },
        Command::CancelTask { task: CancellableTask::Scrub { disk: DiskId(4), scrub: 9 } },
    ]
}

#[rustfmt::skip]
fn site_commands() -> Vec<Command> {
    let (name, key, volume) = (|| "far".to_owned(), Hex([1; 16]), VolumeId(5));
    let remote = Remote { name: name(), cluster: key, urls: vec!["https://far:7442".into()], ca: None, sealed: "c2VhbGVk".into() };
    let copy = VolumeCopy { name: "db".into(), size_bytes: 4096, block_size: 512, policy: PolicyId(6), key: None };
    let volumes = MirrorVolumes::Secondary { volumes: vec![copy.clone()] };
    let settings = MirrorSettings { every_ms: 1_000, limit: Some(7), keep: vec![(2_000, 8)], is_paused: false, auto_yield: false };
    let point = RecoveryPoint { id: Hex([2; 16]), taken_ms: 9, is_final: true };
    let place = BackupPlace::S3 { bucket: "b".into(), prefix: "p/".into(), endpoint: None, region: "r".into(), ca: None };
    let schedule = Some(BackupSchedule { every_ms: 10, keep_ms: 11, full_every_ms: 12, ..Default::default() });
    let source = RestoreSource { target: name(), volume: "db".into(), chain: "c".into(), sequence: 13, snapshot: "s".into(), skips_damage: true, digest: None };
    vec![
        Command::SetRemote { remote },
        Command::RemoveRemote { name: name() },
        Command::CreateMirror { name: name(), key, partner: Hex([3; 16]), partner_name: name(), volumes, settings },
        Command::ChangeMirror { key, change: MirrorStep::Begin { revision: 14, term: 15, from: Some(key), point, sizes: vec![4096] } },
        Command::SetBackupTarget { target: BackupTarget { name: name(), place, is_encrypted: true, sealed: "c2VhbGVk".into(), lock_ms: None, as_of_ms: None } },
        Command::RemoveBackupTarget { name: name() },
        Command::ChangeBackup { volume, target: name(), change: BackupStep::Schedule { schedule } },
        Command::StartRestore { volume: copy, source, origin: None },
        Command::ChangeRestore { volume, change: RestoreStep::Advance { transfer: Hex([4; 8]), position: (16, 17), missing: vec![(18, 19)], is_done: true } },
    ]
}

fn verification_commands() -> Vec<Command> {
    let [target, volume, chain] = ["far", "db", "c"].map(String::from);
    let backup = DamagedBackup { target: target.clone(), volume, chain, sequence: 1 };
    let schedule = Some(VerifySchedule { every_ms: 2, limit: 3, restores: true });
    let [name, chain, snapshot] = ["db", "c", "s"].map(String::from);
    let source = RestoreSource {
        target: target.clone(),
        volume: name,
        chain,
        sequence: 4,
        snapshot,
        skips_damage: false,
        digest: None,
    };
    let planned = |n: u8| PlannedSnapshot { identity: Hex([n; 16]), name: format!("s{n}") };
    let in_place = InPlaceRestore { saved: planned(6), result: Some(planned(7)) };
    vec![
        Command::MarkBackup { backup, is_damaged: true },
        Command::ChangeVerification { target, change: VerifyStep::Schedule { schedule } },
        Command::StartRestoreInPlace { volume: VolumeId(5), source, in_place },
    ]
}

fn driver_commands() -> Vec<Command> {
    let (volume, snapshot) = (VolumeId(5), Some(SnapshotId(6)));
    let changes = [("a".into(), Some("b".into())), ("c".into(), None)].into();
    vec![
        Command::RecycleKeepingSnapshots { volume },
        Command::SetLabels { volume, snapshot, changes },
    ]
}

#[rustfmt::skip] // One line per command, so that the list reads as a table.
fn alert_commands() -> Vec<Command> {
    let notification = fixture::alert_notification("n1");
    let active = vec![notification.changes[0].alert.clone()];
    vec![
        Command::AddAlertTarget { target: fixture::alert_target() },
        Command::RemoveAlertTarget { name: "ops".into() },
        Command::SilenceAlerts { code: Some("degraded".into()), for_ms: 5, reason: "r".into() },
        Command::RecordAlerts { expected: 0, active, notification: Some(notification) },
        Command::RecordAlertDelivery { target: "ops".into(), notification: "n1".into(), failure: Some("f".into()) },
        Command::SetDrive { drive: Drive { disk: DiskId(2), model: "m".into(), serial: "s".into(), firmware: String::new() } },
    ]
}

#[rustfmt::skip]
fn iscsi_commands() -> Vec<Command> {
    let (volume, peer, name) = (VolumeId(5), PeerId(3), || "esx1".to_owned());
    let copy = SealedSecrets { peer, sealed: "box".into() };
    let chap = Some(HostChap { id: Hex([1; 8]), is_mutual: true, copies: vec![copy.clone()], guards_discovery: false });
    let (initiators, networks) = (vec!["iqn.a".to_owned()], vec!["10.0.0.0/8".to_owned()]);
    let access = vec![HostAccess { host: name(), read_only: true }];
    let author = Some(UnitAuthor { head_epoch: HeadEpoch(1), generation: 2, epoch: 3, number: 4 });
    vec![
        Command::SetPortal { peer, address: Some("10.0.0.1:3260".into()) },
        Command::ReportPortal { peer, address: "10.0.0.1:3260".into(), report: PortalReport { sealing_key: Hex([2; 32]), error: Some("e".into()) } },
        Command::CreateHost { host: Host { name: name(), initiators: initiators.clone(), networks: networks.clone(), chap: chap.clone() } },
        Command::UpdateHost { name: name(), initiators: Some(initiators), networks: Some(networks), chap, remove_chap: false },
        Command::DeleteHost { name: name() },
        Command::AddHostSecrets { name: name(), id: Hex([1; 8]), copy },
        Command::CreateTarget { volume, name: "iqn.t".into(), peers: vec![peer], access: access.clone() },
        Command::UpdateTarget { volume, add_peers: vec![peer], remove_peers: vec![PeerId(4)], grant: access, revoke: vec![name()], is_enabled: Some(true) },
        Command::DeleteTarget { volume },
        Command::AttachGateway { volume, peer },
        Command::CommitUnit { volume, expected: 6, author, record: vec![7] },
    ]
}

#[rustfmt::skip]
fn option_commands() -> Vec<Command> {
    let (volume, id) = (VolumeId(5), Hex([1; 8]));
    let key = WrappedKey { id: Hex([2; 8]), wrapper: id, sealed: Hex([3; 92]) };
    let need = Some(SpaceNeed { size_bytes: 4096, policy: PolicyId(6), replaces_top: true });
    vec![
        Command::SetClusterKey { id, expected: Some(key.id), previous: vec![key] },
        Command::HoldClusterKey { peer: PeerId(3), id, is_held: true },
        Command::RewrapKeys { keys: vec![key] },
        Command::RekeyVolume { volume, key },
        Command::SetVolumeWeight { volume, weight: Some(7) },
        Command::SetThick { volume, is_thick: true },
        Command::PlanReservation { volume, need, is_confirmed: true },
    ]
}

#[rustfmt::skip]
fn service_commands() -> Vec<Command> {
    let (id, peer, expected) = (4, PeerId(3), 6);
    let users = vec![ShareUser { name: "u".into(), read_only: true, copies: vec![SealedSecrets { peer, sealed: "box".into() }] }];
    let share = ShareSettings { address: "10.0.0.50/24".into(), file_system: "xfs".into(), networks: vec!["10.0.0.0/8".into()], read_only_networks: vec!["10.1.0.0/16".into()], squashes_root: true, users, export_id: None };
    let nvme = NvmeSettings { nqn: "nqn.t".into(), transports: vec![NvmeTransport::Tcp, NvmeTransport::Rdma], hosts: vec!["db1".into()] };
    let settings = |protocol| ServiceSettings { candidates: vec![Candidate { peer, portal: Some("10.0.0.1:4420".into()), slot: 2 }], is_enabled: true, protocol };
    vec![
        Command::CreateService { volume: VolumeId(5), identity: Hex([1; 16]), settings: settings(ServiceProtocol::Smb(share)) },
        Command::UpdateService { id, expected, settings: settings(ServiceProtocol::Nvme(nvme)) },
        Command::DeleteService { id },
        Command::AssignService { id, expected, owner: peer },
        Command::ReportService { id, report: ServiceReport { peer, epoch: 7, revision: 8, phase: ServicePhase::Failed, error: Some("e".into()), size_bytes: 9, sealing_key: Hex([2; 32]) } },
    ]
}

fn failure_commands() -> Vec<Command> {
    let (command, reason) = ("ChangeMirror".into(), "r".into());
    let failure = CommandFailure { index: 3, proposal: Hex([4; 16]), command, reason };
    vec![Command::RecordFailedCommand { failure }]
}

fn report_replicas(disk: DiskId, copy: HeldReplica) -> Command {
    let (store, log_position, lost_writes) = (Hex([32; 16]), 33, false);
    let layers = HeldLayers {
        live: vec![(VolumeId(5), LayerId(6))],
        deleted: vec![],
        splits: vec![(PgId::new(1, 2), 3)],
    };
    Command::ReportReplicas { disk, store, log_position, lost_writes, replicas: vec![copy], layers }
}

#[test]
fn commands() {
    let proposal = |(i, command): (usize, Command)| {
        Proposal { id: Hex([i as u8; 16]), time_ms: 1_000 + i as u64, command }.encode().unwrap()
    };
    let commands = every_command();
    let tag_of = |command| Reader::new(&encode_lowest(&[], command, u32::MAX).1).u16().unwrap();
    let tags = commands.iter().map(tag_of);
    assert!(tags.eq(COMMANDS.iter().map(|command| command.tag)), "every command, in order");
    for (command, tag) in commands.iter().zip(COMMANDS.iter().map(|command| command.tag)) {
        let is_newer = command.level() > 1;
        assert_eq!(
            is_newer,
            tag > LAST_OF_LEVEL_1,
            "a new command needs a new level, because older peers halt on unknown commands"
        );
    }
    check("meta-commands.json", serde_json::to_string_pretty(&commands).unwrap().as_bytes());
    for level in level::FIRST + 1..=level::NEWEST {
        let own = commands.iter().filter(|command| command.level() == level);
        let name = format!("meta-proposals-level-{level}.bin");
        check(&name, &joined(own.cloned().enumerate().map(proposal)));
    }
}

#[test]
fn commands_in_the_first_layout() {
    let tag_of = |bytes: &[u8]| Reader::new(&bytes[24..]).u16().unwrap();
    let mut frozen = read_parts("meta-proposals.bin");
    frozen.retain(|bytes| !RETIRED_TAGS.contains(&tag_of(bytes)));
    let mut commands = every_command();
    commands.retain(|command| command.level() <= level::FIRST);
    assert_eq!(frozen.len(), commands.len());
    for (bytes, command) in frozen.into_iter().zip(commands) {
        let proposal = Proposal::decode(&bytes).unwrap();
        assert_eq!((&proposal.command, proposal.encode()), (&command, Ok(bytes)));
    }
}

#[test]
fn reversals() {
    let (volume, layer) = (VolumeId(5), LayerId(6));
    let (policy, lineage) = (PolicyId(7), shoal_types::LineageId(8));
    let steps = [ReversalStep::Unflattening, ReversalStep::Draining, ReversalStep::WritingBack];
    let records = steps.map(|step| Conversion::Reversing { step, policy, lineage, layer });
    let parts = records.iter().map(|record| encode_lowest(&[], record, 2)).chain([
        encode_lowest(&[], &CancellableTask::Conversion { volume }, 2),
        encode_lowest(&[], &LayerReport::Reversed { top: layer }, 2),
    ]);
    let (levels, bytes): (Vec<u32>, Vec<Vec<u8>>) = parts.unzip();
    assert_eq!(levels, [2; 5]);
    check("meta-reversals.bin", &joined(bytes));
}

/// Builds a cluster that uses most parts of the state.
pub fn populated_cluster() -> Cluster {
    let mut cluster = Cluster::new(4);
    let volume = cluster.create_volume("second");
    cluster.ok(Command::DeleteVolume { volume });
    let volume = VolumeId(1);
    cluster.ok(fixture::attach(volume, 1, None));
    cluster.ok(fixture::attach(volume, 2, Some(1)));
    let (peer, process, generation) = (PeerId(2), Hex([5; 16]), 2);
    let (expected, basis) = (HeadEpoch(0), TakeBasis::Free);
    cluster.ok(Command::TakeHead { volume, peer, process, generation, expected, basis });
    cluster.ok(Command::SetShared { volume, shared: true });
    cluster.ok(Command::SetForwarder { volume, generation, expected: 0, is_running: true });
    cluster.ok(fixture::attach(volume, 3, None));
    let (reason, head_epoch) = (FenceReason::Ordered, None);
    cluster.ok(Command::FenceAttachment { volume, generation: 3, reason, head_epoch });
    cluster.ok(fixture::export(volume, peer.0));
    let (hash, expires_ms) = (fixture::key(7), 1_000_000);
    cluster.ok(Command::CreateToken { hash, expires_ms, witness: false, grants: None });
    let (target, reason) = (Target::Disk(DiskId(1)), RemovalReason::SessionLapsed);
    cluster.ok(Command::PgRemove { target, reason, only: None });
    let pg = PgId { policy: fixture::POLICY, index: 0 };
    let expected = cluster.state.pg(pg).unwrap().epoch;
    cluster.ok(Command::PgJoin { items: vec![JoinItem { pg, disk: DiskId(1), expected }] });
    let labels = ["fast".into()].into();
    cluster.ok(Command::SetDiskLabels { disk: DiskId(2), labels });
    cluster.ok(fixture::placed(Some(fixture::rules())));
    cluster.ok(Command::SetMovement {
        paused: None,
        per_disk: Some(3),
        per_peer: None,
        total: None,
    });
    cluster.ok(Command::SetFillFactors { factors: vec![(DiskId(1), 1100)] });
    cluster.ok(Command::SetMoveRates { disk_rate: None, peer_rate: Some(1 << 20) });
    cluster.ok(Command::SetPolicyGrowth { policy: fixture::POLICY, follows_disks: true });
    cluster.ok(Command::SetLongestLease { lease_ms: 4_000, expected: 0 });
    cluster.ok(Command::RecordFailedJoin { disk: DiskId(3) });
    cluster.ok(Command::SetCutOff { peer: PeerId(4), disk: DiskId(3), is_cut_off: true });
    cluster.ok(Command::MarkDiskFailing { disk: DiskId(3) });
    cluster.ok(Command::RequestScrub { volume });
    let ranges = BlockRange::coalesce([4, 5, 9]);
    cluster.ok(Command::RecordLostBlocks { volume, ranges, unlisted_blocks: 7 });
    for scrub in [cluster.state.integrity().newest_scrub(volume), DISK_CHECK_ID_MIN] {
        cluster.ok(Command::RecordScrubResult { scrub, disk: DiskId(2), result: SCRUB_RESULT });
    }
    let (name, hash, role) = ("ci".into(), fixture::key(8), Role::Admin);
    cluster.ok(Command::CreateApiToken { name, hash, role, ttl_ms: 9, scope: None, parent: None });
    cluster.ok(Command::SetApiCa { certificate: "ca".into() });
    cluster.ok(Command::SetApiEndpoint { peer, request: Some(fixture::certificate_request("p2")) });
    cluster.ok(Command::SetAutomaticPolicy { policy: Some(fixture::POLICY) });
    for command in alert_commands() {
        if !matches!(command, Command::RemoveAlertTarget { .. }) {
            cluster.ok(command);
        }
    }
    let image = cluster.create_volume("image");
    let snapshot = cluster.begin_snapshot(&[image], "base");
    cluster.ok(fixture::clone(image, snapshot, "copy"));
    let_expire(&mut cluster, "copy");
    cluster.ok(Command::OpenSnapshot { volume: image, snapshot, peer });
    cluster.ok(Command::SetProtected { volume: image, protected: true });
    let outcomes = [RequestOutcome::Started, RequestOutcome::Done, RequestOutcome::Refused];
    let requests = (1..).zip(outcomes).map(|(key, outcome)| fixture::request(key, outcome));
    cluster.ok(Command::RecordRequests { requests: requests.collect() });
    let recycled = cluster.create_volume("recycled");
    cluster.ok(Command::RecycleVolume { volume: recycled });
    cluster.begin_snapshot(&[volume], "pending");
    cluster.refused(Command::RemovePeer { peer });
    cluster
}

fn let_expire(cluster: &mut Cluster, name: &str) {
    if cluster.state.level() >= 6 {
        let volume = cluster.state.volumes().volume_by_name(name).unwrap().id;
        cluster.ok(Command::SetCloneExpiry { volume, keep_ms: Some(9_000) });
    }
}

#[test]
fn endpoint_for_vhost_user() {
    let endpoint = Endpoint::VhostUser { path: "/run/vhost.d/v~1.sock".into() };
    let (level, bytes) = encode_lowest(&[], &endpoint, u32::MAX);
    assert_eq!(level, 2);
    check("meta-endpoint-vhost-user.bin", &bytes);
}

#[test]
fn guard_of_a_transaction() {
    let batch = crate::transactions::guarded(&Cluster::new(1).state, &["peers"], cache_commands());
    let (level, bytes) = encode_lowest(&[], &batch, u32::MAX);
    assert_eq!(level, 5);
    check("meta-batch-guarded.bin", &bytes);
}

#[test]
fn disputed_blocks_at_level_6() {
    let disputed = vec![DisputedRange { layer: LayerId(6), first: 7, count: 2 }];
    let (volume, ranges) = (VolumeId(5), Vec::new());
    let damage = Damage { volume, ranges, unlisted_blocks: 0, unlisted_scrub: 0, disputed };
    let (level, bytes) = encode_lowest(&[], &damage, u32::MAX);
    assert_eq!(level, 6);
    check("meta-disputes-level-6.bin", &bytes);
}

#[test]
#[rustfmt::skip]
fn restores_that_serve_at_level_6() {
    let writer = FillWriter { peer: PeerId(2), transfer: Hex([3; 8]) };
    let fill = Fill { missing: vec![(4, 9)], damaged: vec![(5, 6)], wanted: vec![(7, 1)], writer: Some(writer), is_on_demand: true, is_used: false, incarnation: 8 };
    let steps = [
        RestoreStep::Serve { is_on_demand: true, skips_damage: false },
        RestoreStep::Claim { writer, restarts: true },
        RestoreStep::Fill { transfer: writer.transfer, position: (1, 2), skipped: vec![(3, 4)], present: vec![(5, 6)], damaged: vec![(7, 8)] },
        RestoreStep::Finish {},
        RestoreStep::Keep {},
    ];
    let mut parts = steps.map(|step| encode_lowest(&[], &step, u32::MAX)).to_vec();
    parts.push(encode_lowest(&[], &LayerReport::Wanted { offset: 1, length: 2 }, u32::MAX));
    assert!(parts.iter().all(|(level, _)| *level == 6));
    check("meta-fills-level-6.bin", &joined(parts.into_iter().map(|(_, bytes)| bytes).chain([encode(&fill)])));
}

#[test]
fn fields_of_level_5() {
    let chap =
        HostChap { id: Hex([1; 8]), is_mutual: false, copies: vec![], guards_discovery: true };
    let mut commands = site_commands().into_iter();
    let Some(Command::StartRestore { volume, source, .. }) =
        commands.find(|command| matches!(command, Command::StartRestore { .. }))
    else {
        panic!("there is a sample of a restore");
    };
    let origin = Some((VolumeId(5), SnapshotId(6)));
    let parts = [
        encode_lowest(&[], &chap, u32::MAX),
        encode_lowest(&[], &Command::StartRestore { volume, source, origin }, u32::MAX),
        encode_lowest(&[], &Kind::Name, u32::MAX),
        encode_lowest(&[], &Kind::Transaction, u32::MAX),
    ];
    assert!(parts.iter().all(|(level, _)| *level == 5));
    check("meta-fields-level-5.bin", &joined(parts.map(|(_, bytes)| bytes)));
}

#[test]
fn endpoint_with_tls() {
    let access = vec![HostAccess { host: "h".into(), read_only: true }];
    let (address, error) = ("10.0.0.1:10809".into(), Some("e".into()));
    check("meta-endpoint-tls.bin", &encode(&Endpoint::NbdTls { address, access, error }));
}

#[test]
#[rustfmt::skip]
fn tokens_at_level_2() {
    let token = |name: &str, hash, parent| Command::CreateApiToken { name: name.into(), hash, role: Role::Admin, ttl_ms: 9_000, scope: None, parent };
    let report = RequestReport { account: Some("token a".into()), ..fixture::request(1, RequestOutcome::Done) };
    let settings = MirrorSettings { every_ms: 1_000, limit: None, keep: vec![], is_paused: false, auto_yield: true };
    let mut cluster = Cluster::new(1);
    let child = token("b", Hex([2; 32]), Some(Hex([1; 32])));
    cluster.ok(token("a", Hex([1; 32]), None));
    cluster.ok(child.clone());
    let parts = [
        encode_lowest(&[], &child, u32::MAX),
        encode_lowest(&[], &cluster.state.view().api_tokens, u32::MAX),
        encode_lowest(&[], &report, u32::MAX),
        encode_lowest(&[], &settings, u32::MAX),
    ];
    assert!(parts.iter().all(|(level, _)| *level == 2));
    check("meta-tokens-level-2.bin", &joined(parts.map(|(_, bytes)| bytes)));
}

#[test]
fn state_snapshot() {
    for level in level::OLDEST..=level::NEWEST {
        level::act_as(level);
        check_state(&populated_cluster(), "populated");
    }
    // The JSON form belongs to the control protocol, and was recorded at this level.
    level::act_as(4);
    let cluster = populated_cluster();
    let json = serde_json::to_string_pretty(&state_json(&cluster.state)).unwrap();
    check("meta-state.json", json.as_bytes());
    let rebuilt = ClusterState::from_view(serde_json::from_str(&json).unwrap());
    assert_eq!(state_json(&rebuilt), state_json(&cluster.state));
}

/// `shoal rescue` reads such states, and so does a peer whose disk has been absent since.
#[test]
fn states_of_the_first_level_are_still_read() {
    let bytes = read_bytes("meta-state.bin");
    assert_eq!(ClusterState::decode(&bytes).unwrap().encode(), bytes);
    for name in ["inventory", "recovered", "peer-removed"] {
        let state = ClusterState::decode(&read_bytes(&format!("meta-state-{name}.bin"))).unwrap();
        assert_eq!((state.level(), state.incarnation(), state.peers().len()), (1, 2, 3), "{name}");
    }
}

/// Covers the parts of the snapshot that only a recovery or the removal of a peer fills.
#[test]
fn states_after_a_recovery() {
    level::act_as(level::OLDEST);
    let mut cluster = Cluster::new(3);
    cluster.state = cluster.state.recover_from(PeerId(1), fixture::key(77), 2_000);
    let report = |cluster: &mut Cluster, disk: u64| {
        let copy = |index| {
            let pg = PgId { policy: fixture::POLICY, index };
            HeldReplica { pg, until: PgEpoch(2), newest: PgEpoch(1), is_partial: false }
        };
        let (store, replicas) = (Hex::from_u128(disk.into()), (0..8).map(copy).collect());
        let (disk, log_position, lost_writes) = (DiskId(disk), 33, false);
        cluster.ok(Command::ReportReplicas {
            disk,
            store,
            log_position,
            lost_writes,
            replicas,
            layers: Default::default(),
        });
    };
    report(&mut cluster, 1);
    check_state(&cluster, "inventory");
    report(&mut cluster, 2);
    report(&mut cluster, 3);
    cluster.ok(Command::CloseInventory {});
    check_state(&cluster, "recovered");
    let Applied::Peer { peer } = cluster.ok(Command::AddPeer { peer: fixture::new_peer(9) }) else {
        panic!("a peer has an id");
    };
    cluster.ok(Command::RemovePeer { peer });
    check_state(&cluster, "peer-removed");
}

#[rustfmt::skip]
fn recovery_commands() -> Vec<Command> {
    let (disk, volume, pg, epoch) = (DiskId(4), VolumeId(5), PgId::new(6, 7), PgEpoch(10));
    vec![
        Command::PgAbandon { items: vec![JoinItem { pg, disk, expected: epoch }] },
        Command::PgRestart { item: JoinItem { pg, disk, expected: epoch } },
        Command::ClearLoss { volume },
    ]
}

fn document_commands() -> Vec<Command> {
    let (key, volume, body) = ("note/a".into(), Some(VolumeId(5)), Some("{}".into()));
    vec![Command::WriteDocuments { writes: vec![DocumentWrite { key, expected: 7, volume, body }] }]
}

fn adoption_commands() -> Vec<Command> {
    let (disk, store, peer) = (DiskId(4), Hex([5; 16]), PeerId(6));
    vec![Command::AdoptDisk { disk, store, peer, path: "/dev/sdb".into() }]
}

fn exclusion_commands() -> Vec<Command> {
    let (peer, others) = (PeerId(3), [PeerId(4)].into());
    let exclusions = vec![Exclusion { peer, cause: ExclusionCause::BadPort, others }];
    vec![
        Command::SetExclusions { exclusions },
        Command::SetPreferredZone { zone: Some("east".into()) },
    ]
}

fn upkeep_commands() -> Vec<Command> {
    vec![
        Command::ShrinkVolume { volume: VolumeId(5), size_bytes: 1 << 30, generation: 4 },
        Command::RenewApiToken { name: "ci".into(), expires_ms: 1_800_000_000_000 },
    ]
}

fn cache_commands() -> Vec<Command> {
    vec![
        Command::SetVolumeCache { volume: VolumeId(5), is_cached: true },
        Command::SetPolicyCache { policy: fixture::POLICY, caches: true },
    ]
}

fn tie_break_commands() -> Vec<Command> {
    let place = BackupPlace::Directory { path: "/mnt/nas".into() };
    let breaker = Some(TieBreaker::Storage { id: Hex([4; 8]), place, sealed: "s".into() });
    vec![
        Command::SetTieBreaker { breaker, expected: 5 },
        Command::ConcedeTieBreak { peer: PeerId(6) },
    ]
}

fn authority_commands() -> Vec<Command> {
    let (peer, key) = (PeerId(3), fixture::key(9));
    let request = fixture::certificate_request("h");
    let endpoints = vec![ApiEndpoint { peer, request, certificate: Some("pem".into()) }];
    let resealed = vec![Resealed { old: "old".into(), new: "new".into() }];
    vec![
        Command::AnnounceAuthority { key, ca: "ca".into() },
        Command::HoldNextAuthority { peer, key, is_held: true },
        Command::SwitchAuthority { key, resealed, endpoints },
        Command::WithdrawAuthority { key },
    ]
}

fn grant_commands() -> Vec<Command> {
    let (add, remove) = (
        vec![crate::restricted::project("web-", true)],
        vec![GrantScope::Volume { volume: VolumeId(5) }],
    );
    vec![Command::ChangeGrants { peer: PeerId(3), add, remove }]
}

fn held_name_commands() -> Vec<Command> {
    let claim = |kind| NameClaim { kind, name: "db".into(), owner: 5 };
    vec![
        Command::HoldName { claim: claim(NameKind::Nbd) },
        Command::ReuseName { claim: claim(NameKind::Share) },
    ]
}

fn check_state(cluster: &Cluster, name: &str) {
    let bytes = cluster.state.encode();
    check(&format!("meta-state-{name}-level-{}.bin", cluster.state.level()), &bytes);
    assert_eq!(ClusterState::decode(&bytes).unwrap().encode(), bytes);
}
