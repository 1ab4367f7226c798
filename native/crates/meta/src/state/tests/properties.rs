//! Property tests over random command sequences. They check that peers agree byte for byte, that
//! rejections change nothing, that invariants hold, that encodings round-trip, and that corrupt
//! input never causes a panic.

use std::collections::BTreeSet;

use shoal_types::rng::SeededRng;
use shoal_types::{
    DiskId, HeadEpoch, MapEpoch, PeerId, PgEpoch, PgId, PolicyId, SnapshotId, VolumeId,
};

use crate::codec::encode;
use crate::hex::Hex;
use crate::state::fixture::{
    Cluster, POLICY, begin_snapshots, clone, genesis, key, new_disk, new_peer, new_policy,
};
use crate::state::*;

#[rustfmt::skip] // One line per command, so that the match reads as a table.
pub(super) fn random_command(random: &mut SeededRng, state: &ClusterState) -> Command {
    let peer = PeerId(1 + random.below(7));
    let disk = DiskId(1 + random.below(9));
    let volume = VolumeId(1 + random.below(5));
    let pg = PgId { policy: POLICY, index: random.below(9) as u32 };
    let record = state.pg(pg);
    let expected = record.map_or(PgEpoch(0), |r| r.epoch);
    let expected = if random.percent(20) { PgEpoch(expected.0 + 1) } else { expected };
    let generation = state.volumes().get(&volume).map_or(0, |v| v.generation);
    let he = state.volumes().get(&volume).map_or(HeadEpoch(0), |v| v.head.epoch);
    let process = Hex([random.below(2) as u8; 16]);
    if random.percent(15) {
        return random_maintenance(random, peer, disk, pg, expected);
    }
    if random.percent(25) {
        return random_snapshot_command(random, state, peer, disk);
    }
    if random.percent(4) {
        return random_bin_command(random, state, volume);
    }
    match random.below(30) {
        27 if random.percent(20) => random_growth(random, state),
        27 if random.percent(30) => Command::SetFillFactors { factors: vec![(disk, 500 + random.below(700) as u16)] },
        27 => random_placement(random),
        28 => Command::SetDiskLabels { disk, labels: random_labels(random) },
        29 => Command::SetMovement { paused: Some(random.percent(50)), per_disk: Some(random.below(1 << 17) as u32), per_peer: None, total: None },
        0 => Command::AddPeer { peer: new_peer(1 + random.below(9)) },
        1 => Command::RemovePeer { peer },
        2 => Command::UpdatePeer {
            peer, name: random.percent(50).then(|| format!("n{}", random.below(5))), addresses: None, domains: None,
            state: Some(*random.pick(&[MemberState::In, MemberState::Out, MemberState::Down]).unwrap()), maintenance_until_ms: None,
        },
        3 => Command::AddDisk { disk: new_disk(peer.0, random.below(20)) },
        4 => Command::RemoveDisk { disk },
        5 => Command::SetDisk { disk, weight: Some(random.below(3) as u32), state: None, size_bytes: None, reserve_bytes: None, path: None, peer: None },
        6 => Command::AnnounceStore { disk, store: Hex::from_u128(random.below(20).into()), log_position: random.below(9) },
        7 if random.percent(20) => Command::MarkStoreUnfit { disk },
        8 => Command::CreatePolicy { policy: new_policy(["a", "b", "default"][random.below(3) as usize], 1 + random.below(4) as u8, 4) },
        9 => Command::DeletePolicy { policy: shoal_types::PolicyId(1 + random.below(4) as u32) },
        10..=12 => random_table(random, state),
        13 => Command::PgRemove { target: Target::Disk(disk), reason: RemovalReason::StoreOut, only: None },
        14 => Command::PgRemove { target: Target::Peer(peer), reason: RemovalReason::Ordered, only: Some(vec![(pg, expected)]) },
        15..=17 => {
            let out = record.and_then(|r| r.members.iter().find(|m| !r.is_in_sync(m.disk)));
            Command::PgJoin { items: vec![JoinItem { pg, disk: out.map_or(disk, |m| m.disk), expected }] }
        }
        18..=20 => {
            let joining = record.and_then(|r| r.joining);
            let source = record.map_or(disk, |r| r.in_sync[0]);
            Command::PgInSync { items: vec![InSyncItem {
                pg, disk: joining.map_or(disk, |j| j.disk), join_at: joining.map_or(expected, |j| j.join_at), source,
            }] }
        }
        21 => Command::CreateVolume { name: format!("v{}", random.below(4)), size_bytes: 4096 << random.below(8), block_size: 512, policy: POLICY, labels: [].into(), shared: false, key: None },
        22 => Command::DeleteVolume { volume },
        23 => Command::PurgeDone { volume, disks: vec![disk, DiskId(1), DiskId(2)] },
        24 => Command::Attach { volume, peer, via: Via::Ublk, read_only: false, queues: 1, takeover: random.percent(30).then_some(generation), options: Default::default() },
        25 => Command::Detach { volume, peer, generation },
        26 if random.percent(30) => Command::UseToken { hash: key(random.below(3)), peer: new_peer(10 + random.below(5)) },
        26 => Command::CreateToken { hash: key(random.below(3)), expires_ms: state.time_ms() + random.below(500), witness: false },
        _ => Command::TakeHead {
            volume, peer, process, generation, expected: he,
            basis: *random.pick(&[TakeBasis::Free, TakeBasis::Own, TakeBasis::LeaseOver, TakeBasis::Confirmed]).unwrap(),
        },
    }
}

#[rustfmt::skip] // One line per command, so that the match reads as a table.
fn random_snapshot_command(random: &mut SeededRng, state: &ClusterState, peer: PeerId, disk: DiskId) -> Command {
    let all: Vec<&Volume> = state.volumes().values().collect();
    let Some(record) = random.pick(&all) else { return Command::FlattenVolume { volume: VolumeId(1) } };
    let (volume, head_epoch, tree) = (record.id, record.head.epoch, &record.tree);
    let snapshot = random.pick(&tree.snapshots).map_or(SnapshotId(0), |one| one.id);
    let group = tree.pending().map_or(snapshot, |one| one.group);
    let (upper, lower) = tree.next_merge().unwrap_or_default();
    let reports = [LayerReport::Cut { group }, LayerReport::Held { group }, LayerReport::Merged { upper, lower }, LayerReport::Flattened { root: lower }];
    let name = format!("v{}", random.below(6));
    match random.below(17) {
        0..=2 => begin_snapshots(&[volume], &name, random.percent(10).then_some(50)),
        3 => begin_snapshots(&[volume, VolumeId(1)], &name, None),
        4 => Command::AbortSnapshots { group },
        5..=7 => Command::ReportLayers { volume, head_epoch, report: *random.pick(&reports).unwrap() },
        8 => Command::DeleteSnapshots { snapshots: vec![(volume, snapshot)] },
        9 => Command::RollbackVolume { volume, snapshot },
        10 => clone(volume, snapshot, &name),
        11 => Command::FlattenVolume { volume },
        14 => Command::PauseTask { task: PausableTask::Merge { volume }, is_paused: random.percent(50) },
        15 => Command::PauseTask { task: PausableTask::Copy { volume }, is_paused: random.percent(50) },
        16 => Command::CancelTask { task: CancellableTask::Flatten { volume } },
        12 => Command::OpenSnapshot { volume, snapshot, peer },
        _ => Command::LayerPurged { volume, layer: tree.dropped.first().map_or(upper, |layer| layer.id), disks: vec![disk] },
    }
}

fn random_growth(random: &mut SeededRng, state: &ClusterState) -> Command {
    if random.percent(30) {
        return Command::SetMoveRates { disk_rate: Some(random.below(9)), peer_rate: None };
    }
    if random.percent(30) {
        let policy = PolicyId(1 + random.below(3) as u32);
        return Command::SetPolicyGrowth { policy, follows_disks: random.percent(50) };
    }
    let expected = state.policies().get(&POLICY).map_or(8, |policy| policy.pg_count);
    let pg_count = *random.pick(&[expected, (2 * expected).min(64), 12, expected / 2]).unwrap();
    Command::GrowPolicy { policy: POLICY, expected, pg_count }
}

fn random_labels(random: &mut SeededRng) -> BTreeSet<String> {
    let all = ["fast", "big", "Not a name"];
    (0..random.below(3)).map(|_| (*random.pick(&all).unwrap()).to_owned()).collect()
}

fn random_placement(random: &mut SeededRng) -> Command {
    let domains =
        [FailureDomain::Disk, FailureDomain::Peer, FailureDomain::Rack, FailureDomain::Zone];
    let localize = random.percent(30).then_some(Localize::Peer(PeerId(1)));
    let max_per = [(*random.pick(&domains).unwrap(), random.below(4) as u8)].into();
    let rules = Rules { max_per, labels: random_labels(random), localize };
    Command::SetPolicyPlacement {
        policy: POLICY,
        redundancy: Some(Redundancy::Replicas { copies: random.below(5) as u8 }),
        min_in_sync: random.percent(50).then_some(1),
        failure_domain: Some(*random.pick(&domains).unwrap()),
        class: Some(if random.percent(80) {
            ClassRule::Any
        } else {
            ClassRule::Only(DiskClass::Ssd)
        }),
        rules: random.percent(60).then_some(rules),
    }
}

#[rustfmt::skip] // One line per command, so that the match reads as a table.
fn random_maintenance(random: &mut SeededRng, peer: PeerId, disk: DiskId, pg: PgId, expected: PgEpoch) -> Command {
    match random.below(7) {
        0 => Command::SetSettings { settings: Settings { rebuild_after_ms: random.below(9), replace_voter_after_ms: random.below(9), volume_retention_ms: random.below(9), ..Settings::default() } },
        1 => Command::NeverVote { peer },
        2 => Command::LeavePeer { peer, process: Hex([random.below(2) as u8; 16]) },
        3 => Command::ReturnPeer { peer },
        4 => Command::GiveUpDisks { disks: vec![disk, DiskId(1)] },
        5 => Command::TakeBackDisks { disks: vec![disk] },
        _ => Command::PgPromote { pg, disk, expected },
    }
}

fn random_bin_command(random: &mut SeededRng, state: &ClusterState, volume: VolumeId) -> Command {
    let recycled = state.volumes().values().find_map(|v| Some((v.id, v.recycled.as_ref()?)));
    match (random.below(5), recycled) {
        (0, Some((volume, Recycled { deleted_ms, .. }))) => {
            Command::PurgeVolume { volume, expected: *deleted_ms }
        }
        (1, Some((volume, _))) => Command::ExpireVolume { volume },
        (2 | 3, Some((volume, Recycled { name, .. }))) => {
            Command::RestoreVolume { volume, name: name.clone(), labels: [].into() }
        }
        (4, _) => Command::SetProtected { volume, protected: random.percent(30) },
        _ => Command::RecycleVolume { volume },
    }
}

fn random_table(random: &mut SeededRng, state: &ClusterState) -> Command {
    let mut changes = Vec::new();
    for index in 0..9 {
        if !random.percent(40) {
            continue;
        }
        let draw = |random: &mut SeededRng, n: u64| -> Vec<DiskId> {
            (0..random.below(n + 1)).map(|_| DiskId(1 + random.below(9))).collect()
        };
        let old = state.pg(PgId { policy: POLICY, index });
        let leaving = match old {
            Some(record) if random.percent(60) => record.in_sync.clone(),
            _ => Vec::new(),
        };
        let members = draw(random, 3).into_iter().filter(|d| !leaving.contains(d)).collect();
        changes.push(PgMembers { index, members, leaving });
    }
    let lag = if random.percent(80) { 0 } else { random.below(3) };
    Command::SetPgTable {
        policy: POLICY,
        expected_map_epoch: MapEpoch(state.map_epoch().0.saturating_sub(lag)),
        algorithm_version: 1,
        changes: TableDelta(changes),
    }
}

pub(super) fn check_invariants(state: &ClusterState) {
    for policy in state.policies().values() {
        let table = state.table(policy.id).expect("a policy has a table");
        assert_eq!(table.len(), policy.pg_count as usize);
        for record in table.records() {
            assert!(!record.in_sync.is_empty());
            for member in &record.members {
                assert!(state.disks().contains_key(&member.disk), "{}: {}", record.pg, member.disk);
            }
        }
    }
    let mut names = BTreeSet::new();
    for volume in state.volumes().values() {
        let is_unique = !volume.is_active() || names.insert((&volume.name, volume.reader));
        assert!(is_unique, "{} twice", volume.name);
        assert!(volume.reader.is_some() || volume.tree.is_valid(), "{volume:?}");
        assert!(
            volume.is_tombstone() || crate::local::chain_of(state, volume).is_some(),
            "{volume:?}"
        );
        assert!(
            volume.job.is_none_or(
                |peer| state.peers().contains_key(&peer) && volume.attachments.is_empty()
            )
        );
        assert!(
            volume
                .tree
                .pending()
                .is_none_or(|one| state.snapshot_groups().contains_key(&one.group))
        );
        assert!(state.policies().contains_key(&volume.policy));
        if volume.recycled.is_some() {
            let is_unused = volume.attachments.is_empty() && volume.job.is_none();
            assert!(volume.is_active() && is_unused && !volume.protected, "{volume:?}");
        }
        assert_eq!(volume.sweeps, volume.remaining_sweeps());
        assert!(volume.job.is_none() || !volume.is_tombstone());
        assert!(volume.shared || volume.attachments.len() <= 1);
        for attachment in &volume.attachments {
            assert!(attachment.generation <= volume.generation);
            assert_eq!(volume.attachment_of(attachment.peer), Some(*attachment));
            assert!(state.peers().contains_key(&attachment.peer) && volume.is_active());
        }
        if let Some(owner) = volume.head.owner {
            assert!(owner.generation <= volume.generation);
        }
    }
    for export in state.exports().values() {
        let held = state.volumes()[&export.volume].attachment_of(export.peer);
        assert!(held.is_some(), "an export holds its volume");
    }
    let keys: BTreeSet<_> = state.peers().values().map(|p| p.public_key).collect();
    assert_eq!(keys.len(), state.peers().len());
}

/// Asserts that no epoch or generation has decreased.
fn check_monotonic(before: &ClusterState, after: &ClusterState) {
    assert!(after.map_epoch() >= before.map_epoch());
    for record in before.tables().values().flat_map(|t| t.records()) {
        assert!(after.pg(record.pg).is_none_or(|r| r.epoch >= record.epoch));
    }
    for old in before.volumes().values() {
        let newer = |v: &Volume| v.head.epoch >= old.head.epoch && v.generation >= old.generation;
        assert!(after.volumes().get(&old.id).is_none_or(newer));
    }
}

#[test]
fn peers_agree_and_rejections_change_nothing() {
    let mut applied = 0;
    for seed in 0..60 {
        let mut random = SeededRng::new(seed);
        let mut cluster = Cluster::new(4);
        for _ in 0..250 {
            let command = random_command(&mut random, &cluster.state);
            let before = cluster.state.clone();
            let outcome = cluster.run(command.clone());
            check_monotonic(&before, &cluster.state);
            check_invariants(&cluster.state);
            match outcome {
                Ok(_) => applied += 1,
                Err(_) => check_untouched(&before, &cluster.state, &command),
            }
        }
        replay(&cluster, &mut random);
    }
    assert!(applied > 4_000, "too few commands succeeded: {applied}");
}

pub(super) fn check_untouched(before: &ClusterState, after: &ClusterState, command: &Command) {
    let blank = |state: &ClusterState| {
        let mut state = state.clone();
        state.index = 0;
        state.time_ms = 0;
        state.outcomes = OutcomeCache::default();
        state.encode()
    };
    assert_eq!(blank(before), blank(after), "{command:?}");
}

/// Replays the log on three peers: directly, with a restart from a snapshot, and with every command
/// encoded and decoded.
pub(super) fn replay(cluster: &Cluster, random: &mut SeededRng) {
    let fresh = || ClusterState::genesis(genesis()).unwrap();
    let (mut plain, mut restarted, mut decoded) = (fresh(), fresh(), fresh());
    let cut = random.below(cluster.log.len() as u64) as usize;
    for (i, proposal) in cluster.log.iter().enumerate() {
        let index = i as u64 + 2;
        let outcome = plain.apply(index, proposal);
        assert_eq!(restarted.apply(index, proposal), outcome);
        let bytes = proposal.encode().unwrap();
        assert_eq!(decoded.apply(index, &Proposal::decode(&bytes).unwrap()), outcome);
        if i == cut {
            restarted = ClusterState::decode(&restarted.encode()).unwrap();
        }
    }
    let bytes = cluster.state.encode();
    assert!(bytes == plain.encode() && bytes == restarted.encode() && bytes == decoded.encode());
}

#[test]
fn commands_round_trip_through_json() {
    let mut random = SeededRng::new(77);
    let mut cluster = Cluster::new(4);
    for _ in 0..600 {
        let command = random_command(&mut random, &cluster.state);
        let json = serde_json::to_string(&command).unwrap();
        assert_eq!(serde_json::from_str::<Command>(&json).unwrap(), command, "{json}");
        let _ = cluster.run(command);
    }
    let unknown = r#"{"type":"detach","volume":1,"peer":1,"generation":1,"force":true}"#;
    assert!(serde_json::from_str::<Command>(unknown).is_err(), "unknown fields are refused");
}

#[test]
fn corrupt_input_never_panics() {
    let mut random = SeededRng::new(4);
    let mut cluster = Cluster::new(4);
    for _ in 0..300 {
        let command = random_command(&mut random, &cluster.state);
        let _ = cluster.run(command);
    }
    let body = encode(&cluster.state);
    let mut decoded = 0;
    for _ in 0..3_000 {
        let mut bytes = body.clone();
        random.corrupt(&mut bytes);
        decoded += u32::from(crate::codec::decode::<ClusterState>(&bytes).is_ok());
        let mut bytes = random.pick(&cluster.log).unwrap().encode().unwrap();
        random.corrupt(&mut bytes);
        decoded += u32::from(Proposal::decode(&bytes).is_ok());
    }
    assert!(decoded > 50, "some mutations only change values: {decoded}");
}

#[test]
fn the_outcome_cache_is_bounded() {
    let mut cluster = Cluster::new(3);
    let first = cluster.log[0].id;
    for n in 0..limits::CACHED_OUTCOMES_MAX as u32 + 10 {
        let _ = cluster.run(Command::RaiseIncarnation { expected: n + 1 });
    }
    assert_eq!(cluster.state.cached_outcome(first), None);
    let last = cluster.log.last().unwrap().id;
    assert!(cluster.state.cached_outcome(last).is_some());
    assert!(cluster.state.events().len() <= limits::EVENTS_MAX);
}
