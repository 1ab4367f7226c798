//! Tests of the names that are held after a forced release.

use shoal_state::fixture::{Cluster, attach, export};
use shoal_state::limits::{FORMER_NAMES_MAX, HELD_NAMES_MAX, NAME_HOLD_MS};
use shoal_state::*;
use shoal_types::{PeerId, VolumeId};

const VOLUME: VolumeId = VolumeId(1);

fn held(cluster: &Cluster) -> Vec<NameClaim> {
    cluster.state.held_names().cloned().collect()
}

fn target(name: &str, owner: u64) -> NameClaim {
    NameClaim { kind: NameKind::Iscsi, name: name.into(), owner }
}

/// Returns a cluster whose volume is exported on peer 1, and the claim of that export.
fn exported() -> (Cluster, NameClaim) {
    let mut cluster = Cluster::new(3);
    cluster.ok(export(VOLUME, 1));
    let claim = cluster.state.volumes().nbd_claim(VOLUME).unwrap();
    (cluster, claim)
}

fn at_level_4() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.state = cluster.state.at_level(4);
    cluster
}

fn forced_releases() -> [Command; 3] {
    let volume = VOLUME;
    let reason = FenceReason::Ordered;
    [
        attach(volume, 2, Some(1)),
        Command::FenceAttachment { volume, generation: 1, reason, head_epoch: None },
        Command::RenameVolume { volume, name: "other".into() },
    ]
}

#[test]
fn a_takeover_a_fence_and_a_rename_hold_the_name_of_an_export() {
    for command in forced_releases() {
        let (mut cluster, claim) = exported();
        cluster.ok(command);
        assert_eq!(held(&cluster), [claim]);
        let decoded = ClusterState::decode(&cluster.state.encode()).unwrap();
        assert!(decoded.held_names().eq(cluster.state.held_names()));
    }
}

#[test]
fn a_vhost_user_export_ends_with_a_takeover() {
    let endpoint = Endpoint::VhostUser { path: "/run/vhost.d/v~1.sock".into() };
    let volume = VOLUME;
    let peer = PeerId(1);
    let owner = ExportOwner::Operator;
    let create = Command::CreateExport { volume, peer, endpoint, owner };
    let mut cluster = Cluster::new(3);
    cluster.ok(create);
    cluster.ok(attach(VOLUME, 2, Some(1)));
    assert!(cluster.state.exports().is_empty());
}

#[test]
fn nothing_is_held_without_an_export() {
    for command in forced_releases() {
        let mut cluster = Cluster::new(3);
        cluster.ok(attach(VOLUME, 1, None));
        cluster.ok(command);
        assert_eq!(held(&cluster), []);
    }
}

#[test]
fn the_rename_of_a_volume_holds_the_names_of_its_exported_snapshots() {
    let (mut cluster, _) = exported();
    let volume = cluster.create_volume("image");
    let snapshot = cluster.begin_snapshot(&[volume], "base");
    cluster.ok(Command::OpenSnapshot { volume, snapshot, peer: PeerId(1) });
    let reader = cluster.state.volumes().volume_at("image@base", PeerId(1)).unwrap().id;
    cluster.ok(export(reader, 1));
    cluster.ok(Command::RenameVolume { volume, name: "other".into() });
    let claim = NameClaim { kind: NameKind::Nbd, name: "image@base".into(), owner: snapshot.0 };
    assert_eq!(held(&cluster), [claim]);
}

#[test]
fn only_elapsed_time_ends_a_hold_and_only_below_level_5() {
    let hold_ms = NAME_HOLD_MS as i64;
    let steps = [
        (StepKind::Outage, hold_ms, 1),
        (StepKind::Correct, 2 * hold_ms, 1),
        (StepKind::Correct, -2 * hold_ms, 1),
        (StepKind::Accept, hold_ms / 2, 1),
        (StepKind::Accept, hold_ms / 2, 0),
    ];
    let (mut old, mut new) = (at_level_4(), Cluster::new(3));
    for cluster in [&mut old, &mut new] {
        cluster.ok(Command::HoldName { claim: target("a", 1) });
    }
    for (expected, (kind, by_ms, count)) in (0..).zip(steps) {
        for cluster in [&mut old, &mut new] {
            cluster.ok(Command::StepTime { kind, by_ms, expected });
        }
        assert_eq!((held(&old).len(), held(&new).len()), (count, 1), "{kind:?} by {by_ms}");
    }
}

#[test]
fn a_reuse_ends_only_the_holds_of_other_owners_of_that_name() {
    let mut cluster = Cluster::new(3);
    for claim in [target("a", 1), target("a", 2), target("b", 1), target("a", 2)] {
        cluster.ok(Command::HoldName { claim });
    }
    cluster.ok(Command::ReuseName { claim: target("a", 2) });
    assert_eq!(held(&cluster), [target("b", 1), target("a", 2)]);
}

#[test]
fn a_full_table_refuses_the_operator_but_no_takeover_and_forgets_nothing() {
    let (mut cluster, claim) = exported();
    // The fixture would check the whole state after each command.
    for owner in 0..FORMER_NAMES_MAX as u64 {
        let command = Command::HoldName { claim: target("a", owner) };
        let proposal = Proposal { id: cluster.fresh_id(), time_ms: 0, command };
        cluster.state.apply(cluster.state.index() + 1, &proposal).unwrap();
    }
    let full = Rejection::Limit { what: Kind::Name, max: FORMER_NAMES_MAX as u64 };
    let [takeover, _, rename] = forced_releases();
    assert_eq!(cluster.refused(Command::HoldName { claim: target("b", 1) }), full);
    assert_eq!(cluster.refused(rename), full);
    cluster.ok(takeover);
    let names = held(&cluster);
    assert_eq!((names.len(), &names[0]), (FORMER_NAMES_MAX + 1, &target("a", 0)));
    assert_eq!(names.last(), Some(&claim));
    cluster.ok(Command::ReuseName { claim: target("a", 0) });
    cluster.ok(Command::HoldName { claim: target("b", 1) });
}

#[test]
fn the_oldest_hold_makes_room_below_level_5() {
    let mut cluster = at_level_4();
    for owner in 0..=HELD_NAMES_MAX as u64 {
        cluster.ok(Command::HoldName { claim: target("a", owner) });
    }
    assert_eq!((held(&cluster).len(), held(&cluster)[0].owner), (HELD_NAMES_MAX, 1));
}
