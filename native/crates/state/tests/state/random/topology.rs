//! Draws the commands for the cluster itself, its peers, disks, policies and PGs, its recovery, its
//! tokens and its alerts.

use shoal_state::fixture::{self, key, new_disk, new_peer, new_policy};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::pg::HeldReplica;
use shoal_types::{DiskId, PgEpoch};

use super::Draw;

const STATES: [MemberState; 5] =
    [MemberState::In, MemberState::In, MemberState::Draining, MemberState::Out, MemberState::Down];
const DOMAINS: [FailureDomain; 4] =
    [FailureDomain::Disk, FailureDomain::Peer, FailureDomain::Rack, FailureDomain::Zone];

#[rustfmt::skip] // One line per command, so that the match reads as a table.
pub fn cluster(draw: &mut Draw<'_>) -> Command {
    let state = draw.state;
    let ms = draw.duration_ms();
    match draw.below(13) {
        0 => Command::SetClusterLevel { level: state.level() + 1 },
        12 => Command::RecordFailedCommand { failure: CommandFailure { index: 1, proposal: draw.hex(2), command: draw.name("Command", 20), reason: "r".into() } },
        1 => Command::RaiseIncarnation { expected: state.incarnation() },
        2 => Command::RecordEvent { severity: Severity::Warn, code: "c".into(), message: "m".into(), subject: "s".into() },
        3 | 4 => Command::SetSettings { settings: Settings { volume_retention_ms: ms, ..Settings::default() } },
        5 => Command::SetLongestLease { lease_ms: ms, expected: state.longest_lease_ms() },
        6 => Command::ConfirmTime {},
        7 => Command::SuspendExpiry { confirmed_ms: state.time_ms().saturating_sub(ms) },
        8 | 9 => Command::StepTime { kind: draw.one_of([StepKind::Outage, StepKind::Accept, StepKind::Correct]), by_ms: draw.one_of([-900, 900, 100_000_000]), expected: state.clock().steps },
        10 if draw.flag() => Command::SetTieBreaker { breaker: draw.maybe(80, TieBreaker::Operator), expected: state.tie_break().map_or(0, |one| one.generation.number) },
        11 if draw.percent(30) => Command::ConcedeTieBreak { peer: draw.peer() },
        11 if draw.percent(30) => Command::BeginBranch { peer: draw.peer(), wall_ms: ms },
        10 => Command::SetMoveRates { disk_rate: Some(ms), peer_rate: None },
        _ => Command::SetMovement { paused: Some(draw.flag()), per_disk: Some(ms as u32), per_peer: None, total: None },
    }
}

fn any_grant(draw: &mut Draw<'_>) -> Grant {
    let prefix = draw.one_of(["v", "v", "v1"]).into();
    let volume = draw.volume();
    let scope = draw.one_of([GrantScope::Prefix { prefix }, GrantScope::Volume { volume }]);
    Grant { scope, read_only: draw.percent(20) }
}

fn any_peer(draw: &mut Draw<'_>) -> NewPeer {
    NewPeer { witness: draw.percent(15), client: draw.percent(15), ..new_peer(1 + draw.below(7)) }
}

#[rustfmt::skip]
pub fn peers(draw: &mut Draw<'_>) -> Command {
    let peer = draw.peer();
    let hash = key(draw.below(2));
    let state = draw.one_of(STATES);
    let known = draw.any(draw.state.access().join_tokens().keys().copied());
    let hash = if draw.percent(70) { known.unwrap_or(hash) } else { hash };
    let restricted = draw.any(draw.state.peers().values().filter(|one| one.is_restricted())).map_or(peer, |one| one.id);
    let grant = any_grant(draw);
    let other = any_grant(draw);
    match draw.below(19) {
        2 | 18 if !draw.state.peers().values().any(Peer::is_restricted) => match draw.any(draw.state.access().join_tokens().iter().filter(|(_, token)| token.grants.is_some())) {
            Some((&hash, _)) => Command::UseToken { hash, peer: new_peer(8) },
            None => Command::CreateToken { hash: key(2), expires_ms: u64::MAX, witness: false, grants: Some(vec![grant]) },
        },
        2 | 18 => Command::ChangeGrants { peer: restricted, add: vec![grant], remove: vec![other.scope] },
        17 if draw.percent(30) => Command::SetPreferredZone { zone: Some(draw.name("z", 2)) },
        17 => Command::SetExclusions { exclusions: vec![Exclusion { peer, cause: ExclusionCause::Partition, others: [draw.peer()].into() }] },
        0 => Command::AddPeer { peer: any_peer(draw) },
        1 => Command::RemovePeer { peer },
        3 => Command::UpdatePeer { peer, name: None, addresses: None, domains: None, state: Some(state), maintenance_until_ms: None },
        4 => Command::UpdatePeer { peer, name: Some(draw.name("p", 9)), addresses: None, domains: Some(Domains { rack: draw.name("r", 3), zone: draw.name("z", 2) }), state: None, maintenance_until_ms: Some(draw.duration_ms()) },
        5 if draw.state.maintenance().never_vote.contains(&peer) && draw.state.level() >= 5 => Command::RestoreVote { peer },
        5 => Command::NeverVote { peer },
        6 => Command::LeavePeer { peer, process: draw.hex(2), is_idle: draw.percent(20) },
        14 | 15 => match draw.any(draw.state.disks().values()) {
            Some(disk) => Command::AdoptDisk { disk: disk.id, store: disk.store, peer, path: "/dev/moved".into() },
            None => Command::ReturnPeer { peer },
        },
        7 => Command::ReturnPeer { peer },
        8 | 11 => Command::CreateToken { hash, expires_ms: draw.state.time_ms() + draw.duration_ms(), witness: draw.percent(20), grants: draw.maybe(40, vec![grant]) },
        9 | 12 | 13 => Command::UseToken { hash, peer: any_peer(draw) },
        10 => Command::RevokeToken { hash },
        _ => Command::SetCutOff { peer, disk: draw.disk(), is_cut_off: draw.flag() },
    }
}

/// Returns the store of a disk, and its log position.
fn store_of(draw: &Draw<'_>, disk: DiskId) -> (Hex<16>, u64) {
    draw.state.disks().get(&disk).map_or((Hex([0; 16]), 0), |one| (one.store, one.log_position))
}

#[rustfmt::skip]
pub fn disks(draw: &mut Draw<'_>) -> Command {
    let peer = draw.peer();
    let disk = draw.disk();
    let state = draw.one_of(STATES);
    let (store, position) = store_of(draw, disk);
    match draw.below(15) {
        0 | 1 => Command::AddDisk { disk: NewDisk { key: draw.optional_key(), ..new_disk(peer.0, draw.below(9)) } },
        2 | 3 => Command::RemoveDisk { disk },
        4 | 5 => Command::SetDisk { disk, state: Some(state), weight: draw.maybe(20, 7), size_bytes: None, reserve_bytes: None, path: None, peer: draw.maybe(20, peer) },
        6 => Command::AnnounceStore { disk, store, log_position: position.saturating_add_signed(draw.one_of([-1, 1, 9])) },
        7 => Command::MarkStoreUnfit { disk },
        8 if draw.flag() => Command::SetDiskClass { disk, class: draw.one_of([DiskClass::Ssd, DiskClass::Hdd]) },
        8 => Command::SetDiskLabels { disk, labels: draw.maybe(50, "fast".to_owned()).into_iter().collect() },
        9 => Command::GiveUpDisks { disks: vec![disk] },
        10 => Command::TakeBackDisks { disks: vec![disk] },
        11 => Command::SetFillFactors { factors: vec![(disk, 900 + draw.below(200) as u16)] },
        12 => Command::RecordFailedJoin { disk },
        13 => Command::MarkDiskFailing { disk },
        _ => Command::SetDrive { drive: Drive { disk, model: "m".into(), serial: "s".into(), firmware: String::new() } },
    }
}

fn any_policy(draw: &mut Draw<'_>) -> NewPolicy {
    let mut policy = new_policy(&draw.name("policy", 3), 1 + draw.below(3) as u8, 2);
    policy.reads = draw.one_of([ReadMode::Lease, ReadMode::Confirmed]);
    if draw.flag() {
        policy.redundancy = Redundancy::Erasure { data: 2, parity: 1 };
        policy.min_in_sync = 2;
    }
    policy
}

#[rustfmt::skip]
pub fn policies(draw: &mut Draw<'_>) -> Command {
    let policy = draw.policy();
    let count = 1 + draw.below(3) as u8;
    let expected = draw.state.policies().get(&policy).map_or(1, |one| one.pg_count);
    match draw.below(18) {
        0..=2 => Command::CreatePolicy { policy: any_policy(draw) },
        3 => Command::DeletePolicy { policy },
        4 => Command::SetPolicy { policy, name: None, min_in_sync: Some(count), reads: draw.maybe(50, ReadMode::Confirmed) },
        5 => Command::SetPolicyPlacement { policy, redundancy: draw.maybe(50, Redundancy::Replicas { copies: count }), min_in_sync: None, failure_domain: Some(draw.one_of(DOMAINS)), class: draw.maybe(20, ClassRule::Any), rules: draw.maybe(20, fixture::rules()) },
        6 => Command::GrowPolicy { policy, expected, pg_count: (2 * expected).min(16) },
        7 => Command::SetPolicyGrowth { policy, follows_disks: draw.flag() },
        8 => Command::SetAutomaticPolicy { policy: draw.maybe(70, policy) },
        9 => Command::DeferMinInSync { policy, min_in_sync: draw.maybe(70, count) },
        10 => Command::SetPolicyLimits { policy, limits: IoLimits { iops_max: draw.maybe(50, 9), bandwidth_max: None } },
        11 if draw.flag() => Command::SetPolicyCache { policy, caches: draw.flag() },
        11 => Command::SetPolicyCompression { policy, compresses: draw.flag() },
        _ => Command::SetPgTable { policy, expected_map_epoch: draw.state.map_epoch(), algorithm_version: 1, changes: table_change(draw, policy) },
    }
}

/// Places the PGs that have no members, or else moves one PG.
fn table_change(draw: &mut Draw<'_>, policy: shoal_types::PolicyId) -> TableDelta {
    let Some(table) = draw.state.table(policy) else { return TableDelta(Vec::new()) };
    let width = usize::from(draw.state.policies()[&policy].redundancy.width());
    let mut indexes: Vec<u32> =
        (0..table.len() as u32).filter(|index| table.get(*index).is_none()).take(16).collect();
    if indexes.is_empty() {
        indexes.push(draw.below(table.len() as u64) as u32);
    }
    let row = |index| {
        let mut members: Vec<DiskId> = draw.state.disks().keys().copied().collect();
        while members.len() > width {
            members.remove(draw.below(members.len() as u64) as usize);
        }
        let in_sync = table.get(index).into_iter().flat_map(|record| &record.in_sync);
        let leaving = draw.some(80, in_sync.copied().filter(|disk| !members.contains(disk)));
        PgMembers { index, members, leaving }
    };
    TableDelta(indexes.into_iter().map(row).collect())
}

#[rustfmt::skip]
pub fn pgs(draw: &mut Draw<'_>) -> Command {
    let item @ JoinItem { pg, disk, expected } = draw.pg_member();
    let reason = draw.one_of([RemovalReason::StoreOut, RemovalReason::Ordered, RemovalReason::Leaves, RemovalReason::Unverified, RemovalReason::Damaged]);
    let records = draw.state.tables().values().flat_map(PgTable::records);
    let resync = draw.any(records.filter_map(|record| Some((record, record.joining?))));
    let restart = draw.any(&draw.state.losses().restarts);
    match (draw.below(12), resync, restart) {
        (0, ..) => Command::PgRemove { target: Target::Disk(disk), reason, only: draw.maybe(70, vec![(pg, expected)]) },
        (1, ..) => Command::PgRemove { target: Target::Peer(draw.peer()), reason, only: None },
        (2, ..) => Command::PgPromote { pg, disk, expected },
        (3, ..) => Command::PgAbandon { items: vec![item] },
        (4 | 5, _, Some((&pg, &(disk, expected)))) => Command::PgRestart { item: JoinItem { pg, disk, expected } },
        (6, Some((record, join)), _) => Command::PgCancelJoin { pg: record.pg, disk: join.disk, expected: record.epoch },
        (7..=9, Some((record, join)), _) => Command::PgInSync { items: vec![InSyncItem { pg: record.pg, disk: join.disk, join_at: join.join_at, source: record.in_sync[0] }] },
        _ => Command::PgJoin { items: vec![item] },
    }
}

/// Returns the splits that a disk may report after a recovery.
fn held_layers(draw: &mut Draw<'_>) -> HeldLayers {
    let mut held = HeldLayers::default();
    let split = draw.pg_record().map(|record| (record.pg, record.epoch.splits() + 1));
    held.splits.extend(split.filter(|(_, splits)| *splits < 3 && draw.percent(10)));
    held
}

fn held_replicas(draw: &mut Draw<'_>, disk: DiskId) -> Vec<HeldReplica> {
    let records = draw.state.tables().values().flat_map(PgTable::records);
    let mut replicas = Vec::new();
    for record in draw.some(90, records.filter(|record| record.member(disk).is_some())) {
        let until = draw.one_of([record.epoch, PgEpoch(1 + draw.state.index() as u32 % 3)]);
        let is_partial = draw.percent(10);
        replicas.push(HeldReplica { pg: record.pg, until, newest: until, is_partial });
    }
    replicas
}

#[rustfmt::skip]
pub fn recovery(draw: &mut Draw<'_>) -> Command {
    let state = draw.state;
    let peer = draw.peer();
    let awaited = state.inventory().unreported.iter().chain(&state.restored().missing);
    let disk = draw.any(awaited.copied()).unwrap_or_else(|| draw.disk());
    let ((store, log_position), replicas) = (store_of(draw, disk), held_replicas(draw, disk));
    match draw.below(10) {
        0..=2 => Command::CloseInventory {},
        3 => Command::ClearLoss { volume: draw.volume() },
        _ if state.restored().missing.contains(&disk) => Command::ReturnDisk { disk, store, peer, path: "/d".into(), epochs: vec![], layers: HeldLayers::default() },
        _ => Command::ReportReplicas { disk, store, log_position, lost_writes: draw.percent(10), replicas, layers: held_layers(draw) },
    }
}

#[rustfmt::skip]
pub fn access(draw: &mut Draw<'_>) -> Command {
    let state = draw.state;
    let peer = draw.peer();
    let name = draw.name("token", 3);
    let request = fixture::certificate_request("h");
    let id = draw.hex(250);
    let rewrapped = |id: Hex<8>, wrapper| WrappedKey { id, wrapper, sealed: Hex([4; 92]) };
    let current = state.keys().current;
    match draw.below(15) {
        12..=14 => authority(draw),
        11 => Command::RenewApiToken { name, expires_ms: state.time_ms().saturating_add(draw.duration_ms()) },
        0 => Command::CreateApiToken { name, hash: key(draw.below(9)), role: Role::Operator, ttl_ms: draw.duration_ms(), scope: draw.maybe(50, TokenScope { prefix: "v".into(), quota_bytes: Some(16 << 20) }), parent: draw.any(state.access().api().tokens.values()).map(|one| one.hash) },
        1 => Command::RevokeApiToken { name },
        2 => Command::SetApiEndpoint { peer, request: draw.maybe(80, request) },
        3 => Command::SetApiCa { certificate: "ca".into() },
        4 => Command::SetApiCertificate { peer, request, certificate: "pem".into() },
        5 => Command::RecordRequests { requests: vec![fixture::request(draw.below(4), draw.one_of([RequestOutcome::Started, RequestOutcome::Done, RequestOutcome::Refused]))] },
        6..=8 => Command::SetClusterKey { id, expected: current, previous: state.keys().in_use().map(|old| rewrapped(old, id)).collect() },
        9 => Command::HoldClusterKey { peer, id: current.unwrap_or(id), is_held: draw.flag() },
        _ => Command::RewrapKeys { keys: draw.some(80, state.wrapped_keys().map(|key| rewrapped(key.id, current.unwrap_or(id)))) },
    }
}

#[rustfmt::skip]
fn authority(draw: &mut Draw<'_>) -> Command {
    let state = draw.state;
    let Some(next) = &state.access().authority().next else {
        return Command::AnnounceAuthority { key: key(60 + draw.below(9)), ca: "ca".into() };
    };
    let key = next.key;
    let sites = state.sites();
    let sealed = sites.remotes.iter().map(|one| &one.sealed).chain(sites.targets.iter().map(|one| &one.sealed));
    let resealed = sealed.map(|old| Resealed { old: old.clone(), new: "new".into() });
    match draw.below(6) {
        0 => Command::WithdrawAuthority { key },
        1..=3 if !next.holders.is_empty() => Command::SwitchAuthority { key, resealed: draw.some(90, resealed), endpoints: draw.some(80, state.access().api().endpoints.values().cloned()) },
        _ => Command::HoldNextAuthority { peer: draw.any(state.voters().voters.iter().copied()).expect("a cluster has a voter"), key, is_held: draw.percent(90) },
    }
}

#[rustfmt::skip]
pub fn alerts(draw: &mut Draw<'_>) -> Command {
    let target = fixture::alert_target();
    let notification = fixture::alert_notification("n1");
    let key = draw.name("note/", 3);
    let volume = draw.volume();
    let expected = draw.state.view().documents.iter().find(|one| one.key == key).map_or(0, |one| one.version);
    match draw.below(8) {
        0 | 1 => Command::AddAlertTarget { target },
        6 | 7 => Command::WriteDocuments { writes: vec![DocumentWrite { key, expected, volume: draw.maybe(50, volume), body: draw.maybe(80, "{}".into()) }] },
        2 => Command::RemoveAlertTarget { name: target.name },
        3 => Command::SilenceAlerts { code: draw.maybe(50, "degraded".into()), for_ms: draw.duration_ms(), reason: "r".into() },
        4 => Command::RecordAlerts { expected: draw.state.view().alerts.revision, active: vec![notification.changes[0].alert.clone()], notification: Some(notification) },
        _ => Command::RecordAlertDelivery { target: target.name, notification: notification.id, failure: draw.maybe(50, "f".into()) },
    }
}
